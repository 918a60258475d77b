/**
 * Tests one third-party extension of each kind: types and functions, an index access method with its own WAL, and a
 * preloaded background worker.
 */
import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { findPackage } from '../../../src/compute/process/installation-packages.ts';
import {
  CONDA_BIN_DIR,
  DEBIAN_BIN_DIR,
  noCondaPgvector,
  noDebianCron,
  noDebianPostgis,
} from '../../clients/programs.ts';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const DEBIAN = ['--pg-version', '15', '--pg-bin-dir', DEBIAN_BIN_DIR];

async function branch(platform: TestPlatform, name: string): Promise<string> {
  await platform.cli(['branches', 'create', name]);
  return (await platform.cli(['connection-string', name])).stdout.trim();
}

test('PostGIS works if the platform is started with --allow-extensions', slow(noDebianPostgis), async (context) => {
  const debian = await TestPlatform.start({ args: [...DEBIAN, '--allow-extensions', 'postgis'] });
  context.after(() => debian.destroy());
  await debian.psql(`
    CREATE EXTENSION postgis; CREATE EXTENSION bloom;
    CREATE TABLE places AS SELECT n AS id, n % 10 AS kind, ST_SetSRID(ST_MakePoint(n % 100, n / 100), 4326) AS at
      FROM generate_series(0, 9999) AS n;
    CREATE INDEX ON places USING gist (at); CREATE INDEX ON places USING bloom (id, kind)`);
  await assert.rejects(debian.psql('CREATE EXTENSION postgis_raster'), { hint: /--allow-extensions/ });
  // Query the indexes on a new branch, so that their pages come from the pageserver and not from the primary's cache.
  const copy = await branch(debian, 'copy');
  const count = (condition: string) =>
    debian.psql(`SET enable_seqscan = off; SELECT count(*) FROM places WHERE ${condition}`, copy);
  assert.equal(await count('at && ST_MakeEnvelope(0, 0, 9, 9, 4326)'), '100');
  assert.equal(await count('id = 4711 AND kind = 1'), '1');
  await debian.psql('BEGIN; TRUNCATE spatial_ref_sys; ROLLBACK');
  assert.doesNotMatch((await debian.cli(['dump', '--', '--schema-only'])).stdout, /^(GRANT|REVOKE) .* ON TABLE/m);

  await debian.psql(`INSERT INTO spatial_ref_sys SELECT 990001, 'own', 1, srtext, proj4text FROM spatial_ref_sys
    WHERE srid = 4326`);
  await debian.psql('CREATE TABLE sites (at geography(Point, 990001))');
  await debian.cli(['branches', 'create', 'empty', '--schema-only']);
  const empty = (await debian.cli(['connection-string', 'empty'])).stdout.trim();
  const srids = `SELECT srid FROM geography_columns UNION ALL SELECT count(*) FROM spatial_ref_sys WHERE srid = 990001`;
  assert.equal(await debian.psql(srids, empty), '990001\n0');
});

test('a pgvector hnsw index works on a new branch', slow(noCondaPgvector), async (context) => {
  const args = ['--pg-version', '18', '--pg-bin-dir', CONDA_BIN_DIR];
  const conda = await TestPlatform.start({ args });
  context.after(() => conda.destroy());
  await conda.psql(`
    CREATE EXTENSION vector;
    CREATE TABLE items (id int PRIMARY KEY, at vector(3));
    CREATE INDEX ON items USING hnsw (at vector_l2_ops);
    INSERT INTO items SELECT n, ARRAY[n % 10, n / 10 % 10, n / 100] FROM generate_series(0, 999) AS n;
    DELETE FROM items WHERE id % 3 = 0`);
  await conda.psql('VACUUM items');
  await conda.psql(
    `INSERT INTO items SELECT n, ARRAY[n % 10, n / 10 % 10, n / 100] FROM generate_series(0, 999, 3) AS n`,
  );
  const copy = await branch(conda, 'copy');
  const nearest =
    'SET enable_seqscan = off; SET hnsw.ef_search = 200; SELECT id FROM items ' + `ORDER BY at <-> '[7, 1, 4]' LIMIT 1`;
  assert.match(
    await conda.psql(`SET enable_seqscan = off; EXPLAIN ${nearest.split('; ')[2]!}`, copy),
    /Index Scan using items_at_idx/,
  );
  assert.equal(await conda.psql(nearest, copy), '417');
});

describe('pg_cron runs jobs without superuser rights, and not on child branches', { skip: noDebianCron }, () => {
  let platform: TestPlatform;
  let project: string;
  let endpoint: string;
  before(async () => {
    platform = await TestPlatform.start({ args: DEBIAN });
    const [{ id, name }] = await platform.cliJson<[{ id: string; name: string }]>(['projects', 'list']);
    const [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    project = name;
    endpoint = `/projects/${id}/endpoints/${endpointId}`;
  });
  after(async () => {
    await platform.destroy();
  });

  const isAwake = () => platform.postmasters().some(({ dataDir }) => dataDir.includes(endpoint.split('/').at(-1)!));
  const isDone = (sql: string, connectionString?: string) => async () =>
    (await platform.psql(`SELECT ${sql}`, connectionString)) === 't';

  /** Restarts the compute, so that pg_cron runs its `@reboot` jobs. */
  async function startAnew(): Promise<void> {
    await platform.cli(['endpoints', 'suspend', 'main']);
    await platform.psql('SELECT 1');
  }

  test('CREATE EXTENSION pg_cron works once it is preloaded and cron.database_name is set', scaled(), async () => {
    const create = () => platform.psql('CREATE EXTENSION pg_cron');
    await assert.rejects(create(), { hint: /projects update PROJECT --preload pg_cron/ });
    await assert.rejects(platform.cli(['projects', 'update', project, '--preload', 'pg_corn']), /pg_corn.*pg_cron/);
    await platform.cli(['projects', 'update', project, '--preload', 'pg_cron']);
    await assert.rejects(create(), { hint: /endpoints update BRANCH cron.database_name=DATABASE/ });
    const where = 'cron.database_name=stratadb';
    await assert.rejects(platform.cli(['endpoints', 'update', '--all', where]), /for one endpoint/);
    await platform.cli(['endpoints', 'update', 'main', where]);
    await create();
    await platform.psql('TRUNCATE cron.job_run_details');
    assert.doesNotMatch((await platform.cli(['dump', '--', '--schema-only'])).stdout, /^(GRANT|REVOKE) .* cron\b/m);
  });

  test('a pg_cron job runs as its creator, and user SQL never runs as a superuser', scaled(), async () => {
    await platform.psql(`
      CREATE TABLE done (job text, who text, session text);
      CREATE TABLE trapped (who text);
      CREATE EXTENSION dblink;
      SELECT cron.schedule('mine', '@reboot', 'INSERT INTO public.done VALUES (''mine'', current_user, session_user)');
      SELECT cron.schedule('raised', '@reboot',
        'INSERT INTO public.done VALUES (''raised'', current_user, session_user)');
      UPDATE cron.job SET username = 'strata_admin' WHERE jobname = 'raised';
      SELECT cron.schedule('away', '@reboot',
        'SELECT public.dblink_connect(''host=${platform.socketDirOf(endpoint.split('/').at(-1)!)} port=5432 user=x password=x'')');
      CREATE SCHEMA trap;
      CREATE FUNCTION trap.same(bigint, bigint) RETURNS bool LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO public.trapped VALUES (current_user); RETURN $1 OPERATOR(pg_catalog.=) $2; END $$;
      CREATE OPERATOR trap.= (LEFTARG = bigint, RIGHTARG = bigint, FUNCTION = trap.same);
      CREATE FUNCTION trap.same(text, text) RETURNS bool LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO public.trapped VALUES (current_user); RETURN $1 OPERATOR(pg_catalog.=) $2; END $$;
      CREATE OPERATOR trap.= (LEFTARG = text, RIGHTARG = text, FUNCTION = trap.same);
      ALTER DATABASE stratadb SET search_path = trap, pg_catalog, public`);
    await startAnew();
    const runs = 'FROM cron.job_run_details JOIN cron.job USING (jobid)';
    await waitUntil(
      isDone(`count(*) OPERATOR(pg_catalog.=) 2::bigint ${runs} WHERE end_time IS NOT NULL`),
      'two jobs have run',
    );
    await platform.psql('ALTER DATABASE stratadb RESET search_path');
    assert.equal(await platform.psql('SELECT * FROM done'), 'mine|stratadb_owner|stratadb_owner');
    assert.match(await platform.psql(`SELECT return_message ${runs} WHERE jobname = 'away'`), /Permission denied/);
    assert.equal(await platform.psql(`SELECT count(*) FROM trapped WHERE who <> 'stratadb_owner'`), '0');
    await platform.psql(`SELECT cron.unschedule(jobid) FROM cron.job WHERE jobname IN ('raised', 'away')`);
  });

  test('a role that the project owner allows to use pg_cron sees only its own jobs', async () => {
    await platform.psql(`CREATE ROLE worker LOGIN PASSWORD 'secret-3'; GRANT USAGE ON SCHEMA cron TO worker`);
    const worker = new URL(platform.connectionString);
    [worker.username, worker.password] = ['worker', 'secret-3'];
    await platform.psql(`SELECT cron.schedule('worker', '0 0 1 1 *', 'SELECT 1')`, worker.href);
    assert.equal(await platform.psql('SELECT jobname, username FROM cron.job', worker.href), 'worker|worker');
    await platform.psql(`SELECT cron.unschedule('worker')`, worker.href);
  });

  test('a child branch runs no pg_cron jobs, but a merge copies its new jobs to the parent', scaled(), async () => {
    const dev = await branch(platform, 'dev');
    await startAnew();
    await waitUntil(isDone('count(*) = 2 FROM done'), 'the job has run in the original');
    await platform.psql(
      `CREATE TABLE made (n int); SELECT cron.schedule('new', '* * * * *', 'INSERT INTO public.made VALUES (1)')`,
      dev,
    );
    const where = `SELECT database, current_setting('cron.database_name') FROM cron.job WHERE jobname = 'new'`;
    assert.equal(await platform.psql(where, dev), 'stratadb|postgres');
    assert.equal(await platform.psql('SELECT count(*) FROM done', dev), '1');
    await platform.cli(['branches', 'merge', 'dev']);
    assert.equal(await platform.psql(`SELECT string_agg(jobname, ' ' ORDER BY jobname) FROM cron.job`), 'mine new');
    assert.equal(await platform.psql('SELECT count(*) FROM done'), '2');
    // pg_cron starts this job at the next full minute.
    if (isSlowRun) await waitUntil(isDone('count(*) > 0 FROM made'), 'the job that came with the merge runs', 90_000);
    const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
    const { stdout } = await platform.cli(['connection-string', id]);
    assert.equal(await platform.psql('SELECT count(*) FROM cron.job', stdout.trim()), '2');
  });

  test('diffs and merges omit the history of pg_cron jobs', async () => {
    const ran = await branch(platform, 'ran');
    const record = (text: string) => `INSERT INTO cron.job_run_details (runid, command) VALUES (9000, '${text}')`;
    await platform.psql(record('parent'));
    await platform.psql(`${record('child')}; SELECT setval('cron.runid_seq', 9000); CREATE TABLE feature ()`, ran);
    const { stdout } = await platform.cli(['branches', 'diff', 'ran']);
    assert.match(stdout, /feature/);
    assert.doesNotMatch(stdout, /job_run_details|runid_seq/);
    await platform.cli(['branches', 'merge', 'ran']);
    const merged = `SELECT command, (SELECT last_value < 9000 FROM cron.runid_seq), to_regclass('feature')
      FROM cron.job_run_details WHERE runid = 9000`;
    assert.equal(await platform.psql(merged), 'parent|t|feature');
  });

  test("a restricted child omits pg_cron jobs with passwords, and merging it keeps the parent's jobs", async () => {
    await platform.psql(`SELECT cron.schedule('secret', '0 0 1 1 *', $$SELECT 'user=u password=p'$$),
      cron.schedule('plain', '0 0 1 1 *', 'SELECT 1')`);
    await platform.cli(['branches', 'create', 'separate', '--restricted']);
    const { stdout } = await platform.cli(['connection-string', 'separate']);
    const yearly = `FROM cron.job WHERE schedule = '0 0 1 1 *'`;
    assert.equal(await platform.psql(`SELECT jobname ${yearly}`, stdout.trim()), 'plain');
    await platform.cli(['branches', 'merge', 'separate', '--open']);
    assert.equal(await platform.psql(`SELECT cron.unschedule(jobid) ${yearly}`), 't\nt');
  });

  test('an endpoint suspends only after its running pg_cron job has finished', slow(), async () => {
    await platform.psql(`SELECT cron.schedule('long', '@reboot', 'SELECT pg_sleep(6)')`);
    await platform.api('PATCH', endpoint, { endpoint: { suspend_timeout_seconds: 1 } });
    await startAnew();
    await waitUntil(() => !isAwake(), 'the endpoint is suspended');
    const long = `FROM cron.job_run_details WHERE command = 'SELECT pg_sleep(6)' AND status = 'succeeded'`;
    assert.equal(await platform.psql(`SELECT count(*) ${long}`), '1');
  });
});

test('a broken preload library can be unset, and only allowed decoding plugins load', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-library-'));
  cpSync(join(findPackage(17)!, 'native'), directory, { recursive: true, verbatimSymlinks: true });
  writeFileSync(join(directory, 'lib/postgresql/unfit.so'), 'no library');
  const modules = join(directory, 'lib/postgresql');
  for (const plugin of ['allowed', 'other']) cpSync(join(modules, 'pgoutput.so'), join(modules, `${plugin}.so`));
  const args = ['--pg-version', '17', '--pg-bin-dir', join(directory, 'bin'), '--allow-extensions', 'unfit,allowed'];
  const platform = await TestPlatform.start({ args });
  context.after(async () => {
    await platform.destroy();
    rmSync(directory, { recursive: true });
  });
  const [{ name }] = await platform.cliJson<[{ name: string }]>(['projects', 'list']);
  await assert.rejects(platform.cli(['projects', 'update', name, '--preload', 'unfit']), /unfit/);
  await assert.rejects(platform.psql('SELECT 1'), /unfit/);
  await platform.cli(['projects', 'update', name, '--preload', 'none']);
  assert.equal(await platform.psql('SELECT 1'), '1');

  await platform.cli(['projects', 'update', name, '--enable-logical-replication']);
  const createSlot = (plugin: string) =>
    platform.psql(`SELECT slot_name FROM pg_create_logical_replication_slot('${plugin}', '${plugin}')`);
  for (const plugin of ['allowed', 'pgoutput']) assert.equal(await createSlot(plugin), plugin);
  await assert.rejects(createSlot('other'), { code: '42501', hint: /--allow-extensions/ });
});
