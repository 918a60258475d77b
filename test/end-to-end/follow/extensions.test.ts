/**
 * Backs "Moving a database" in docs/reference/extensions.md. One source has all extensions of a build.
 * Strata follows it, masks it and takes it over, and each extension must do its job on each resulting branch.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import type { DatabaseError } from 'pg';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { CONDA_BIN_DIR, DEBIAN_BIN_DIR, noCondaPgvector, noDebianExtensions } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { FollowedProject, request } from './followed-platform.ts';

interface Extension {
  /** Runs in the source, as its superuser. */
  readonly setup: string;
  /** The tables that a masked branch keeps. */
  readonly tables?: readonly string[];
  /** Makes the extension do its job as the project's owner. */
  readonly work: (sql: (text: string) => Promise<string>, platform: TestPlatform) => Promise<void>;
}

const NAMES = ['pg_cron', 'pg_partman', 'pgaudit', 'pg_repack', 'hypopg', 'pgtap', 'postgis'];
const PARTITIONS = `SELECT count(*) FROM pg_inherits WHERE inhparent = 'events'::regclass`;
const JOBS = `SELECT string_agg(concat_ws(' ', jobname, database, username, active), ', ' ORDER BY jobid) FROM cron.job`;
const CONFIGURATION = `SELECT (SELECT count(*) FROM cron.job), (SELECT count(*) FROM partman.part_config),
  (SELECT count(*) FROM spatial_ref_sys WHERE srid = 990000)`;
const LAST_JOB = `SELECT cron.schedule('last', '0 0 1 1 *', 'SELECT 1')`;
let auditCount = 0;

const DEBIAN: Readonly<Record<string, Extension>> = {
  pg_cron: {
    setup: `CREATE EXTENSION pg_cron; CREATE TABLE runs (who text); ALTER TABLE runs REPLICA IDENTITY FULL;
      SELECT cron.schedule('start', '@reboot', 'INSERT INTO public.runs VALUES (current_user)')`,
    tables: ['public.runs', 'cron.job'],
    // Other tests check where the jobs run.
    work: async (sql) => {
      assert.equal(await sql(`SELECT count(*) FROM cron.job WHERE jobname = 'start' AND active`), '1');
      const [id, last] = (
        await sql(`SELECT cron.schedule('own', '0 0 1 1 *', ''); SELECT max(jobid) FROM cron.job`)
      ).split('\n');
      assert.equal(id, last);
      await sql(`SELECT cron.unschedule('own')`);
    },
  },
  pg_partman: {
    setup: `CREATE SCHEMA partman; CREATE EXTENSION pg_partman SCHEMA partman;
      CREATE TABLE events (at timestamptz PRIMARY KEY) PARTITION BY RANGE (at);
      SELECT partman.create_parent('public.events', 'at', 'native', 'daily', p_premake := 1);
      UPDATE partman.part_config SET infinite_time_partitions = true`,
    tables: ['public.events', 'partman.template_public_events', 'partman.part_config'],
    work: async (sql) => {
      const count = Number(await sql(PARTITIONS));
      await sql('UPDATE partman.part_config SET premake = premake + 2; SELECT partman.run_maintenance()');
      assert(Number(await sql(PARTITIONS)) > count);
    },
  },
  pgaudit: {
    setup: 'CREATE EXTENSION pgaudit',
    work: async (sql, platform) => {
      const statement = `CREATE TYPE audited_${++auditCount} AS ()`;
      await sql(statement);
      const isLogged = () =>
        readdirSync(join(platform.dataDir, 'logs'), { recursive: true, withFileTypes: true })
          .filter((file) => file.isFile())
          .flatMap((file) => readFileSync(join(file.parentPath, file.name), 'utf8').match(/AUDIT: .*/g) ?? [])
          .some((line) => line.includes(statement));
      await waitUntil(isLogged, 'the statement is in the audit log');
    },
  },
  pg_repack: {
    setup: 'CREATE EXTENSION pg_repack',
    // Before version 1.5.2, it cannot work, and Strata must say why.
    work: (sql) =>
      sql('CREATE EXTENSION IF NOT EXISTS pg_repack').then(
        async () =>
          assert.equal(
            await sql(`SELECT string_to_array(extversion, '.')::int[] >= '{1,5,2}' FROM pg_extension
          WHERE extname = 'pg_repack'`),
            't',
          ),
        (error: DatabaseError) => assert.match(error.hint ?? error.message, /requires a superuser/),
      ),
  },
  hypopg: {
    setup: 'CREATE EXTENSION hypopg; CREATE TABLE planned AS SELECT generate_series(1, 2000) AS n',
    tables: ['public.planned'],
    work: async (sql) => {
      const plan = await sql(`SELECT FROM hypopg_create_index('CREATE INDEX ON planned (n)');
        SET enable_seqscan = off; EXPLAIN SELECT * FROM planned WHERE n = 1`);
      assert.match(plan, /<\d+>btree_planned_n/);
    },
  },
  pgTAP: {
    setup: 'CREATE EXTENSION pgtap',
    work: async (sql) => assert.match(await sql(`SELECT plan(1); SELECT has_pk('places')`), /^1\.\.1\nok 1 /),
  },
  // Its script fails while pgaudit logs, so that setting comes last.
  PostGIS: {
    setup: `CREATE EXTENSION postgis;
      INSERT INTO spatial_ref_sys SELECT 990000, 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 3857;
      CREATE TABLE places (id int PRIMARY KEY, at geometry(point, 4326)); CREATE INDEX ON places USING gist (at);
      INSERT INTO places SELECT n, ST_Point(n, 0, 4326) FROM generate_series(1, 50) AS n;
      ALTER DATABASE postgres SET pgaudit.log = 'ddl'`,
    tables: ['public.places', 'public.spatial_ref_sys'],
    work: async (sql) => {
      const found = await sql(`SET enable_seqscan = off;
        SELECT ST_X(ST_Transform(at, 990000))::int FROM places WHERE at && ST_MakeEnvelope(0, -1, 1.5, 1, 4326)`);
      assert.equal(found, '111319');
    },
  },
};

const CONDA: Readonly<Record<string, Extension>> = {
  pgvector: {
    setup: `CREATE EXTENSION vector; CREATE TABLE items (id int PRIMARY KEY, at vector(2));
      INSERT INTO items SELECT n, ARRAY[n % 10, n / 10] FROM generate_series(0, 99) AS n;
      CREATE INDEX ON items USING hnsw (at vector_l2_ops)`,
    tables: ['public.items'],
    work: async (sql) =>
      assert.equal(await sql(`SET enable_seqscan = off; SELECT id FROM items ORDER BY at <-> '[7, 1]' LIMIT 1`), '17'),
  },
};

/** A platform with the project `prod`, which follows the database `postgres` of a source. */
class Move {
  platform!: TestPlatform;
  source!: FollowedSource;
  prod!: FollowedProject;
  readonly #extensions: Readonly<Record<string, Extension>>;

  constructor(extensions: Readonly<Record<string, Extension>>) {
    this.#extensions = extensions;
  }

  get url(): string {
    return this.source.url('postgres', 'postgres');
  }

  async start(version: number, pgBinDir: string, args: readonly string[], settings = {}): Promise<void> {
    await Promise.all([
      TestPlatform.start({ args: ['--pg-version', String(version), '--pg-bin-dir', pgBinDir, ...args] }).then(
        (platform) => (this.platform = platform),
      ),
      FollowedSource.create({ version, pgBinDir, settings }).then((source) => (this.source = source)),
    ]);
    await this.inSource(`ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}'`);
    for (const { setup } of Object.values(this.#extensions)) await this.inSource(setup);
    const excluded = 'pg_repack' in this.#extensions ? ['--exclude-extension', 'pg_repack'] : [];
    const follow = await this.platform.cliJson<Follow>([
      'follow',
      '--yes',
      '--from',
      this.url,
      '--name',
      'prod',
      ...excluded,
    ]);
    this.prod = new FollowedProject(this.platform, follow);
  }

  async stop(): Promise<void> {
    await this.platform?.destroy();
    await this.source?.[Symbol.asyncDispose]();
  }

  inSource(sql: string): Promise<string> {
    return this.source.sql(sql, 'postgres', 'postgres');
  }

  async write(sql: string): Promise<void> {
    await this.inSource(sql);
    await this.prod.applied(await this.inSource('SELECT pg_current_wal_lsn()'));
  }

  async cli(...args: string[]): Promise<string> {
    return (await this.platform.cli([...args, '--project', 'prod'])).stdout.trim();
  }

  uriOf(branch: string): Promise<string> {
    return this.cli('connection-string', branch, '--database', 'stratadb', '--role', 'stratadb_owner');
  }

  async create(branch: string, ...args: string[]): Promise<string> {
    await this.cli('branches', 'create', branch, ...args);
    return this.uriOf(branch);
  }

  /** Writes rules that keep every column of the extensions' tables, and returns the file's path. */
  async rules(withConfiguration: boolean): Promise<string> {
    const names = Object.values(this.#extensions).flatMap(({ tables = [] }) => tables);
    const tables = await this.inSource(`SELECT json_object_agg(name, (SELECT json_object_agg(attname, 'keep')
        FROM pg_attribute WHERE attrelid = name::regclass AND attnum > 0 AND NOT attisdropped))
      FROM unnest('{${names.join()}}'::text[]) AS name
      WHERE ${withConfiguration} OR NOT EXISTS (SELECT FROM pg_extension WHERE name::regclass = ANY (extconfig))`);
    const path = join(this.platform.dataDir, 'rules.json');
    writeFileSync(path, `{"databases": {"stratadb": {"tables": ${tables}}}}`);
    return path;
  }

  async cutOver(): Promise<void> {
    const { notes } = await this.prod.status();
    const accepted = { accept_notes: notes };
    await request(this.platform, 'POST /projects/:project/follow/cutover', { project: this.prod.id, accepted });
  }

  async restartCold(): Promise<void> {
    await this.platform.stop();
    rmSync(join(this.platform.dataDir, 'computes'), { recursive: true });
    await this.platform.start();
  }

  async assertAllWork(uri: string): Promise<void> {
    const failures: string[] = [];
    for (const [name, { work }] of Object.entries(this.#extensions)) {
      await work((sql) => this.platform.psql(sql, uri), this.platform).catch((error: Error) =>
        failures.push(`${name}: ${error.message}`),
      );
    }
    assert.deepEqual(failures, []);
  }
}

function startDebian(move: Move): Promise<void> {
  const settings = { shared_preload_libraries: 'pg_cron,pgaudit', 'cron.use_background_workers': 'on' };
  return move.start(15, DEBIAN_BIN_DIR, ['--allow-extensions', NAMES.join()], settings);
}

async function changeConfiguration(move: Move): Promise<void> {
  await move.write(`CREATE ROLE strata_admin SUPERUSER LOGIN`);
  await move.write(`UPDATE partman.part_config SET retention = '9 years';
        INSERT INTO cron.job (jobname, schedule, command, database, username, nodeport) VALUES
          ('admin', '0 0 1 1 *', 'SELECT 1', 'postgres', 'strata_admin', 1), ('far', '0 0 1 1 *', '', 'shop', 'app', 1)`);
}

suite('extensions move with their database', () => {
  suite("Debian's packages", { skip: noDebianExtensions }, () => {
    const move = new Move(DEBIAN);
    const sql = (text: string, uri: string) => move.platform.psql(text, uri);
    const untilRuns = (count: number, uri: string) =>
      waitUntil(async () => (await sql('SELECT count(*) FROM runs', uri)) === String(count), `run ${count} of the job`);
    let prod: string;
    before(() => startDebian(move));
    after(() => move.stop());

    test('following copies changes of the configuration, and no job keeps a superuser as its role', async () => {
      await changeConfiguration(move);
      prod = await move.uriOf('prod');
      await waitUntil(async () => (await sql('SELECT retention FROM partman.part_config', prod)) !== '', 'the change');
      assert.equal(
        await sql(JOBS, prod),
        'start stratadb postgres t, admin stratadb source_strata_admin t, far shop app f',
      );
      await move.prod.until('the note', ({ notes }) => notes.some((note) => /jobs are inactive.*: far$/.test(note)));
      assert.equal(await sql(`SELECT count(*) FROM pg_roles WHERE rolsuper AND oid >= 16384`, prod), '0');
    });

    test('they work in a child of the followed branch, which runs jobs only on request', async () => {
      const child = await move.create('child');
      await move.assertAllWork(child);
      assert.equal(await sql('SELECT count(*) FROM runs', child), '0');
      await move.cli('endpoints', 'update', 'child', 'cron.database_name=stratadb');
      await untilRuns(1, child);
      await move.cli('endpoints', 'suspend', 'child');
    });

    test('they work after the cutover, which starts the jobs', async () => {
      assert.equal(await sql('SELECT count(*) FROM runs', prod), '0');
      await move.inSource(`DELETE FROM cron.job WHERE jobname = 'far'; ${LAST_JOB}`);
      await move.cutOver();
      prod = await move.uriOf('prod');
      await untilRuns(1, prod);
      assert.equal(await sql(`TABLE runs; ${CONFIGURATION}`, prod), 'postgres\n3|1|1');
      await move.assertAllWork(prod);
    });
  });

  suite("Debian's packages in masked branches, merges and imports", slow(noDebianExtensions), () => {
    const move = new Move(DEBIAN);
    const sql = (text: string, uri: string) => move.platform.psql(text, uri);
    let prod: string;
    before(() => startDebian(move).then(() => changeConfiguration(move)));
    after(() => move.stop());

    test('a masked branch has their configuration only while its rules name it', async () => {
      const safe = await move.create('safe', '--masked', await move.rules(true));
      assert.equal(await sql(CONFIGURATION, safe), '3|1|1');
      await move.write(`DELETE FROM cron.job WHERE jobname = 'far'`);
      await move.cli('branches', 'refresh', 'safe');
      assert.equal(await sql(CONFIGURATION, safe), '2|1|1');
      await move.assertAllWork(await move.create('masked', '--parent', 'safe'));
      await move.cli('branches', 'refresh', 'safe', '--rules', await move.rules(false));
      assert.equal(await sql(CONFIGURATION, safe), '0|0|0');
    });

    test('they work in a branch after the cutover, and a merge brings its configuration back', async () => {
      await move.inSource(LAST_JOB);
      await move.cutOver();
      prod = await move.uriOf('prod');
      const [dev, edit] = [await move.create('dev'), await move.create('edit')];
      await move.assertAllWork(dev);
      await sql(
        `UPDATE partman.part_config SET retention = '8 years'; SELECT cron.unschedule(jobid) FROM cron.job
        WHERE jobname = 'last'`,
        edit,
      );
      await move.cli('branches', 'merge', 'edit');
      assert.equal(await sql(`SELECT retention FROM partman.part_config; ${CONFIGURATION}`, prod), '8 years\n2|1|1');
    });

    test('after a cold start, a due job wakes the endpoint and finishes before it is suspended', async () => {
      await sql(
        `CREATE TABLE ticks (at timestamptz);
        SELECT cron.schedule('tick', '* * * * *', 'INSERT INTO public.ticks SELECT now() FROM pg_sleep(4)')`,
        prod,
      );
      const { endpoints } = await request(move.platform, 'GET /projects/:project/endpoints', { project: move.prod.id });
      const params = { project: move.prod.id, endpoint: endpoints.find((e) => e.branch_id === move.prod.branchId)!.id };
      const body = { endpoint: { suspend_timeout_seconds: 1 } };
      await request(move.platform, 'PATCH /projects/:project/endpoints/:endpoint', { ...params, body });
      await move.cli('endpoints', 'suspend', 'prod');
      await move.restartCold();
      const restartedAt = new Date().toISOString();
      // A start just before a minute may be followed by a suspend without any run, so repeat until there was one.
      const hasRun = async (): Promise<boolean> => {
        const { endpoint } = await request(move.platform, 'GET /projects/:project/endpoints/:endpoint', params);
        if (endpoint.current_state !== 'idle' || (endpoint.suspended_at ?? '') < restartedAt) return false;
        return (
          new Date(Date.parse(endpoint.started_at!) + 3_000).toISOString().slice(0, 16) <
          endpoint.suspended_at!.slice(0, 16)
        );
      };
      await waitUntil(hasRun, 'the endpoint was active at the start of a minute', 200_000);
      const runs = `SELECT count(*) > 0, bool_and(status = 'succeeded') FROM cron.job_run_details
        WHERE command ~ 'ticks' AND start_time > '${restartedAt}' AND status NOT IN ('starting', 'running')`;
      assert.equal(await sql(runs, prod), 't|t');
      await move.assertAllWork(prod);
    });

    test('following and imports copy SRIDs before the columns, rows and indexes that need them', async () => {
      const inSource = (text: string) => move.source.sql(text, 'postgres', 'maps');
      const srid = (id: number): string =>
        `INSERT INTO spatial_ref_sys SELECT ${id}, 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4326`;
      const table = (id: number): string => `${srid(id)};
        CREATE TABLE t${id} (id int PRIMARY KEY, g geometry, place geography(point, ${id}),
          mercator geometry GENERATED ALWAYS AS (ST_Transform(g, 3857)) STORED);
        CREATE INDEX ON t${id} USING gist (ST_Transform(g, 3857));
        INSERT INTO t${id} VALUES (1, ST_Point(1, 0, ${id}), ST_Point(1, 0, ${id}))`;
      await move.inSource('CREATE DATABASE maps');
      await inSource(`CREATE EXTENSION postgis; ${table(990001)}`);
      const from = ['--from', move.source.url('maps', 'postgres')];
      const maps = new FollowedProject(
        move.platform,
        await move.platform.cliJson<Follow>(['follow', '--yes', ...from, '--method', 'logical', '--name', 'maps']),
      );
      const { stdout } = await move.platform.cli([
        ...['connection-string', '--project', 'maps', '--database', 'maps', '--role', 'stratadb_owner'],
      ]);
      const after = async (change: string, id: number): Promise<string> => {
        await inSource(change);
        await maps.applied(await inSource('SELECT pg_current_wal_lsn()'));
        return sql(`SELECT sum(ST_X(mercator))::int FROM t${id}`, stdout.trim());
      };
      const insert = (id: number): string => `${srid(id)}; INSERT INTO t990001 VALUES (${id}, ST_Point(1, 0, ${id}))`;
      assert.equal(await after(table(990002), 990002), '111319');
      assert.equal(await after(insert(990003), 990001), '222639');
      // The stream has a row whose SRID no longer exists.
      const removal = 'DELETE FROM t990001 WHERE id = 990004; DELETE FROM spatial_ref_sys WHERE srid = 990004';
      assert.equal(await after(`${insert(990004)}; ${removal}; DELETE FROM t990001 WHERE id = 1`, 990001), '111319');
      assert.doesNotMatch((await maps.status()).notes.join('\n'), /could not/);
      const imported = await move.platform.cliJson<{ connection_uri: string }>(['import', ...from, '--name', 'atlas']);
      const contents = `SELECT ST_X(mercator)::int FROM t990002; SELECT count(*) FROM spatial_ref_sys WHERE srid > 990000`;
      assert.equal(await sql(contents, imported.connection_uri), '111319\n3');
    });

    test('an import copies their configuration, and starts no job', async () => {
      const { connection_uri: uri, notes } = await move.platform.cliJson<{ connection_uri: string; notes: string[] }>([
        ...['import', '--from', move.url, '--name', 'imported'],
      ]);
      assert.equal(
        await sql(JOBS, uri),
        'start stratadb postgres t, admin stratadb stratadb_owner t, last stratadb postgres t',
      );
      assert.match(notes.join('\n'), /cron.database_name=stratadb[^]*now belong to the project's role.*: admin$/);
      await move.assertAllWork(uri);
      assert.equal(await sql('SELECT count(*) FROM runs', uri), '0');
    });
  });

  suite("conda-forge's pgvector", slow(noCondaPgvector), () => {
    const move = new Move(CONDA);
    before(() => move.start(18, CONDA_BIN_DIR, []));
    after(() => move.stop());

    test('it works when followed and masked, after the cutover and a cold start, and in a branch', async () => {
      await move.assertAllWork(await move.uriOf('prod'));
      await move.assertAllWork(await move.create('safe', '--masked', await move.rules(false)));
      await move.cutOver();
      await move.assertAllWork(await move.uriOf('prod'));
      await move.assertAllWork(await move.create('dev'));
      await move.restartCold();
      await move.assertAllWork(await move.uriOf('prod'));
    });
  });
});
