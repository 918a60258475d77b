/**
 * Tests major upgrades as users see them: a trial on a new branch, the in-place upgrade, point-in-time reads, undo,
 * rejections and crashes.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Branch, BranchCreated, BranchUpgraded, UpgradeMethod } from '../../../src/api/v2/branches.ts';
import type { Project, ProjectCreated } from '../../../src/api/v2/projects.ts';
import { PG_VERSIONS } from '../../../src/postgres/version.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { roleEffects, ROLES } from './upgrade-roles.ts';

const MAJOR = `SELECT current_setting('server_version_num')::int / 10000`;
const STARTED = 'SELECT pg_postmaster_start_time()';
const MEMBERS_WARNING = /its members \(deployer in stratadb_owner, deputy in second\)/;

const FIXTURE = `
  CREATE ROLE clerk LOGIN PASSWORD 'clerk'; CREATE ROLE guest LOGIN; GRANT clerk TO CURRENT_USER;
  ALTER ROLE clerk SET work_mem = '9MB'; ALTER DATABASE stratadb SET timezone = 'Asia/Tokyo';
  CREATE EXTENSION citext; GRANT CREATE ON DATABASE stratadb TO clerk; GRANT CREATE ON SCHEMA public TO clerk;
  SET ROLE clerk; CREATE EXTENSION tcn; RESET ROLE;
  CREATE TABLE items (id serial PRIMARY KEY, name citext UNIQUE, price money, twice int GENERATED ALWAYS
    AS (id * 2) STORED);
  INSERT INTO items (name, price) SELECT E'ä\\t' || n, n FROM generate_series(1, 1000) n;
  CREATE STATISTICS pairs ON id, twice FROM items;
  CREATE TABLE sales (id int REFERENCES items) PARTITION BY HASH (id);
  CREATE TABLE sales_0 PARTITION OF sales FOR VALUES WITH (MODULUS 1, REMAINDER 0); INSERT INTO sales VALUES (7);
  ALTER TABLE sales ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
  CREATE MATERIALIZED VIEW total AS SELECT sum(price) FROM items;
  GRANT SELECT ON items TO clerk WITH GRANT OPTION; SET ROLE clerk; GRANT SELECT ON items TO guest; RESET ROLE;
  SELECT lo_from_bytea(4711, convert_to(repeat('large', 9000), 'UTF8'));
  CREATE TABLE commits (id int PRIMARY KEY);
  CREATE UNLOGGED TABLE scratch (id serial PRIMARY KEY); INSERT INTO scratch DEFAULT VALUES;
  CREATE PUBLICATION everything FOR TABLE items;
  CREATE TABLE ddl (tag text);
  CREATE FUNCTION log_ddl() RETURNS event_trigger
    LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.ddl VALUES (tg_tag); END';
  CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl()`;

const CONTENTS = `
  SELECT md5(string_agg(items::text, '' ORDER BY id)), count(*) FILTER (WHERE name = E'Ä\\t5') FROM items;
  TABLE sales; TABLE total; TABLE ddl; SELECT md5(lo_get(4711)); SHOW timezone; SHOW random_page_cost;
  SELECT last_value >= 1000 FROM items_id_seq; SELECT pubname, tablename FROM pg_publication_tables;
  SELECT evtname, evtowner::regrole FROM pg_event_trigger;
  SELECT extname, extowner::regrole, refobjid::regrole FROM pg_extension
    LEFT JOIN pg_shdepend ON classid = pg_extension.tableoid AND objid = oid ORDER BY 1;
  SELECT rolname, rolcanlogin, rolconfig, has_table_privilege(oid, 'items', 'SELECT') FROM pg_roles
   WHERE rolname !~ '^pg_' ORDER BY 1;
  SELECT relname, relowner::regrole FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1`;

let platform: TestPlatform;
before(async () => (platform = await TestPlatform.start({ args: ['--pg-version', '17'] })));
after(() => platform?.destroy());

type TestProject = Awaited<ReturnType<typeof createProject>>;

async function createProject(pgVersion: number, settings = {}) {
  const defaults = { pg_settings: { random_page_cost: '1.5' } };
  const created = await platform.api('POST', '/projects', {
    project: { pg_version: pgVersion, settings, default_endpoint_settings: defaults },
  });
  const { project, branch, connection_uris: uris } = created.body as ProjectCreated;
  const uri = uris[0]!.connection_uri;
  const call = async <T>(method: string, path: string, body?: unknown): Promise<T> => {
    const response = await platform.api(method, `/projects/${project.id}${path}`, body);
    if (response.status >= 300) throw new Error((response.body as { message: string }).message);
    return response.body as T;
  };
  return {
    uri,
    call,
    main: `/branches/${branch.id}`,
    sql: (sql: string, other = uri) => platform.psql(sql, other),
    cli: (line: string) => platform.cli([...line.split(' '), '--project', project.id]),
    versions: async () => {
      const { branches } = await call<{ branches: Branch[] }>('GET', '/branches');
      return Object.fromEntries(branches.map((each) => [each.name, each.pg_version]));
    },
    branch: async (options: object) => {
      const child = await call<BranchCreated>('POST', '/branches', {
        branch: options,
        endpoints: [{ type: 'read_write' }],
      });
      return { ...child.branch, uri: child.connection_uris![0]!.connection_uri };
    },
  };
}

/**
 * Runs `work` while a background client keeps committing rows. That client reconnects when its session ends, and the
 * test fails if it cannot.
 */
async function whileWriting<T>({ uri, sql }: TestProject, work: () => Promise<T>) {
  const acknowledged: number[] = [];
  const done = new AbortController();
  let id = Number(await sql('SELECT coalesce(max(id), 0) FROM commits'));
  let sessionCount = 0;
  const write = async (): Promise<void> => {
    while (!done.signal.aborted) {
      const client = await platform.connect(uri);
      sessionCount++;
      while (!done.signal.aborted && (await client.query(`INSERT INTO commits VALUES (${++id})`).catch(() => false))) {
        acknowledged.push(id);
        await sleep(20);
      }
      await client.end();
    }
  };
  const [result] = await Promise.all([work().finally(() => done.abort()), write()]);
  assert.equal(await sql(`SELECT unnest(ARRAY[${acknowledged.join()}]) EXCEPT TABLE commits`), '');
  return { result, sessionCount };
}

function describeUpgrade(from: number, to: number, method: UpgradeMethod, options: object): void {
  describe(`an upgrade from Postgres ${from} to ${to} by ${method} loses no data`, options, () => {
    const flag = method === 'dump' && to <= 18 ? ' --upgrade-method dump' : '';
    let project: TestProject;
    let contents: string;
    let timeBefore: string;
    let effects: string[];
    const inLatin = (uri: string) => uri.replace(/\/stratadb\b(?!_)/, '/latin');
    const roleEffectsOn = async (branch: string): Promise<string[]> => {
      const uriOf = async (role: string) =>
        (await project.cli(`connection-string ${branch} --role ${role}`)).stdout.trim();
      return roleEffects(platform, await uriOf('stratadb_owner'), await uriOf('second'));
    };

    before(async () => {
      project = await createProject(from);
      if (from === 15) {
        await project.cli('roles create second');
        await project.sql(ROLES);
      }
      await project.sql(FIXTURE);
      await project.sql(`CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE_PROVIDER libc LOCALE 'C'`);
      await project.sql('CREATE TABLE words AS SELECT chr(233) AS word', inLatin(project.uri));
      contents = await project.sql(CONTENTS);
      if (from === 15) effects = await roleEffectsOn('main');
      timeBefore = new Date().toISOString();
    });

    if (from === 15) {
      test('an upgrade preview names the roles that will lose the right to manage other roles', async () => {
        const { stderr } = await project.cli(`branches upgrade main --to ${to} --preview${flag}`);
        assert.match(stderr, new RegExp(`${MEMBERS_WARNING.source}[^]*not project owners \\(lead\\)`));
      });
    }

    test("a major upgrade into a new branch does not interrupt the parent's sessions", async () => {
      const { cli, sql } = project;
      const { result, sessionCount } = await whileWriting(project, () =>
        cli(`branches create try --pg-version ${to}${flag}`),
      );
      assert.equal(sessionCount, 1);
      assert.equal(/takes longer/.test(result.stderr), method === 'dump');
      assert.equal(MEMBERS_WARNING.test(result.stdout), from === 15);
      const uri = /postgresql:\S+/.exec(result.stdout)![0];
      assert.equal(await sql(`${MAJOR}; ${CONTENTS}`, uri), `${to}\n${contents}`);
      assert.deepEqual(await project.versions(), { main: from, try: to });
    });

    if (from === 15) {
      test('after a major upgrade, project owners can still manage roles', async () => {
        assert.deepEqual(await roleEffectsOn('try'), effects);
      });
    }

    test('an in-place upgrade keeps every commit, connection string, password and setting', async () => {
      const { cli, sql, uri, call, main } = project;
      const pooled = (await cli('connection-string main --pooled')).stdout.trim();
      const { endpoint } = await call<{ endpoint: { id: string } }>('POST', '/endpoints', {
        endpoint: { branch_id: main.split('/')[2], type: 'read_only' },
      });
      const query = `endpoint_id=${endpoint.id}&database_name=stratadb&role_name=stratadb_owner`;
      const uris = [uri, pooled, (await call<{ uri: string }>('GET', `/connection_uri?${query}`)).uri];
      for (const each of uris) assert.equal(await sql(MAJOR, each), `${from}`);
      const upgrade = `branches upgrade main --to ${to} --preserve-under-name old --yes${flag}`;
      const { result, sessionCount } = await whileWriting(project, () => cli(`${upgrade} --accept-loss`));
      assert.equal(sessionCount, 2);
      assert.match(result.stdout, /to undo +strata branches restore main old/);
      for (const each of uris) assert.equal(await sql(`${MAJOR}; ${CONTENTS}`, each), `${to}\n${contents}`);
      const scratch = 'SET enable_seqscan = off; INSERT INTO scratch DEFAULT VALUES; TABLE scratch ORDER BY id';
      assert.equal(await sql(scratch), '1\n2');
      assert.equal(await sql('SELECT ascii(word) FROM words', inLatin(uri)), '233');
      assert.equal(await sql('SHOW work_mem', uri.replace(/\/\/.*@/, '//clerk:clerk@')), '9MB');
      assert.deepEqual(await project.versions(), { main: to, try: to, old: from });
      assert.equal((await call<{ project: Project }>('GET', '')).project.pg_version, to);
    });

    test("after an upgrade, statistics, Strata's objects and owner privileges are in place", async () => {
      const { sql, uri } = project;
      const statistics = `SELECT count(*) FROM pg_stats WHERE tablename = 'items'; SELECT count(*) FROM pg_stats_ext`;
      assert.equal(await sql(statistics), '4\n1');
      await sql(`ALTER ROLE guest PASSWORD 'guest'; SET ROLE clerk`);
      const privileges = `
        SELECT rolname, rolsuper, pg_has_role(oid, 'USAGE') FROM pg_roles WHERE rolname ~ '^pg_' ORDER BY 1;
        SELECT parname FROM pg_parameter_acl WHERE has_parameter_privilege(parname, 'SET') ORDER BY 1;
        SELECT oid::regprocedure::text FROM pg_proc WHERE proacl::text ~ 'strata_owner' ORDER BY 1;
        SELECT count(*) > 0 FROM neon_local_pg.compute_nodes`;
      const expected = await (await createProject(to)).sql(privileges);
      await sql('CREATE DATABASE later');
      for (const each of [uri, inLatin(uri).replace('/latin', '/later')])
        assert.equal(await sql(privileges, each), expected);
    });

    test('a time before the upgrade is read with the old Postgres version', async () => {
      const { sql, uri, branch } = project;
      const past = `${MAJOR}; SELECT count(*) FROM commits`;
      assert.equal(await sql(past, `${uri}?options=neon_timestamp:${timeBefore}`), `${from}\n0`);
      assert.equal(await sql(past, (await branch({ parent_timestamp: timeBefore })).uri), `${from}\n0`);
      assert.equal((await branch({ parent_timestamp: new Date().toISOString() })).pg_version, to);
    });

    test('the history lists no commit as undone by the upgrade', async () => {
      assert.doesNotMatch((await project.cli('history main --limit 1000')).stdout, /undone/);
    });

    test('a merge or diff is rejected only if a major upgrade separates the two branches', async () => {
      const { sql, call, main, branch } = project;
      const merge = (id: string, options = {}) =>
        call('POST', `${main}/merge`, { merge: { source_branch_id: id, ...options } });
      const dev = await branch({ name: 'dev' });
      await sql('UPDATE commits SET id = -1 WHERE id = 1', dev.uri);
      await merge(dev.id, { db_name: 'stratadb' });
      assert.equal(await sql('SELECT id FROM commits WHERE id <= 1'), '-1');
      await call('GET', `${main}/changes`);
      const { branches } = await call<{ branches: Branch[] }>('GET', '/branches');
      const across = /across a major upgrade/;
      for (const { id } of branches.filter(({ name }) => name === 'old' || name === 'try')) {
        await assert.rejects(merge(id), across);
        await assert.rejects(merge(id, { fast_forward: true }), across);
        for (const query of ['compare_rows?base_branch_id', 'changes?compare_to']) {
          await assert.rejects(call('GET', `${main}/${query}=${id}`), across);
        }
      }
      await assert.rejects(call('GET', `${main}/compare_objects?base_timestamp=${timeBefore}`), across);
      await assert.rejects(call('GET', `${main}/compare_rows?base_timestamp=${timeBefore}`), across);
      await assert.rejects(call('GET', `${main}/changes?from_timestamp=${timeBefore}`), /major upgrade|in branch old/);
    });

    test('a restore undoes an upgrade, and keeps later writes in a backup branch', async () => {
      const { cli, sql, call, uri } = project;
      const newer =
        to >= 18 ? 'log_lock_failures' : to === 17 ? 'enable_group_by_reordering' : 'enable_presorted_aggregate';
      await cli(`endpoints update main ${newer}=on`);
      await sql('INSERT INTO commits VALUES (0)');
      const upgraded = `${uri}?options=neon_timestamp:${new Date(Date.now() + 1).toISOString()}`;
      const { stdout } = await cli('branches restore main old --preserve-under-name new');
      assert.match(stdout, new RegExp(`what was written under ${to} stays in branch new`));
      const later = `${MAJOR}; SELECT count(*) FROM commits WHERE id = 0`;
      assert.equal(await sql(`${later}; ${CONTENTS}`), `${from}\n0\n${contents}`);
      assert.equal(await sql(later, upgraded), `${to}\n1`);
      assert.equal((await call<{ project: Project }>('GET', '')).project.pg_version, from);
    });
  });
}

describeUpgrade(15, 17, 'pg_upgrade', {});
describeUpgrade(17, 18, 'pg_upgrade', slow());
describeUpgrade(15, PG_VERSIONS.at(-1)!, 'dump', slow());

test("a branch upgraded by dump has its parent's rows, and gives no role a new ADMIN option", async () => {
  const { sql, cli } = await createProject(15);
  await cli('roles create second');
  await sql(`${ROLES}; CREATE ROLE reader; GRANT strata_owner TO reader; GRANT reader TO CURRENT_USER;
    CREATE TABLE plans (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO plans (name) VALUES ('free'), ('pro')`);
  const { stdout } = await cli('branches create try --pg-version 17 --upgrade-method dump');
  const uri = /postgresql:\S+/.exec(stdout)![0];
  await sql("INSERT INTO plans (name) VALUES ('team')", uri);
  await assert.rejects(sql("INSERT INTO plans (name) VALUES ('pro')", uri), { code: '23505' });
  const plans = `${MAJOR}; SELECT string_agg(name, ' ' ORDER BY id) FROM plans`;
  assert.deepEqual([await sql(plans, uri), await sql(plans)], ['17\nfree pro team', '15\nfree pro']);

  // The role is a member of strata_owner, but lacks CREATEROLE.
  await assert.rejects(sql('SET ROLE reader; GRANT payroll TO reader', uri), /permission denied/);
  const revoke = `REVOKE strata_owner FROM reader; REVOKE payroll FROM leaver;
    SELECT pg_has_role('reader', 'strata_owner', 'MEMBER'), pg_has_role('leaver', 'payroll', 'USAGE')`;
  assert.equal(await sql(revoke, uri), 'f|f');
});

test('a major upgrade lists incompatible objects and fails, while the compute keeps running', async () => {
  const { sql, call, main, branch, versions } = await createProject(16);
  const upgrade = (to: number) => call('POST', `${main}/upgrade`, { pg_version: to });
  const started = await sql(STARTED);
  await assert.rejects(upgrade(15), /branch main to Postgres 15: it has Postgres 16, and a downgrade/);
  await assert.rejects(branch({ pg_version: 15 }), /downgrade/);
  await assert.rejects(upgrade(16), /already has that version/);
  await assert.rejects(upgrade(99), /99 is not available/);
  await assert.rejects(branch({ pg_version: 17, init_source: 'schema-only' }), /schema-only/);

  const { endpoints } = await call<{ endpoints: [{ id: string }] }>('GET', '/endpoints');
  const admin = await platform.connectAdmin(endpoints[0].id);
  await admin.query('CREATE EXTENSION old_snapshot'); // Postgres 17 has removed the `old_snapshot` extension.
  await sql('CREATE DATABASE closed ALLOW_CONNECTIONS false');
  await sql(`BEGIN; CREATE TABLE orders (tenant_id int PRIMARY KEY); PREPARE TRANSACTION 'pending'`);
  const all = /extensions \(old_snapshot in database stratadb\).*transactions \(pending\).*connections \(closed\)/;
  await assert.rejects(upgrade(17), all);
  await assert.rejects(branch({ pg_version: 17 }), all);
  await admin.query('DROP EXTENSION old_snapshot').finally(() => admin.end());
  await sql(`COMMIT PREPARED 'pending'`);
  await sql('DROP DATABASE closed');

  await sql('CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter');
  await assert.rejects(upgrade(17), /checkpoints_timed/);
  await sql('DROP VIEW checkpoints');
  await sql('CREATE TABLE hooks (hook regproc)');
  await assert.rejects(upgrade(17), /hooks\.hook/);
  await sql('DROP TABLE hooks');
  assert.equal(await sql(STARTED), started);
  assert.deepEqual(await versions(), { main: 16 });

  await call('POST', `${main}/shards`, { key: 'tenant_id' });
  await assert.rejects(upgrade(17), /it is sharded/);
  await assert.rejects(branch({ pg_version: 17 }), /it is sharded/);
});

for (const method of ['pg_upgrade', 'dump']) {
  test(`an upgrade by ${method} warns about replication slots and subscriptions`, slow(), async () => {
    const publisher = await createProject(17, { enable_logical_replication: true });
    const { sql, cli } = await createProject(17, { enable_logical_replication: true });
    await publisher.sql('CREATE TABLE feed AS SELECT 1 AS id; CREATE PUBLICATION feed FOR TABLE feed');
    await sql('CREATE TABLE feed (id int)');
    await sql(`SELECT pg_create_logical_replication_slot('reader', 'pgoutput')`);
    await sql(`CREATE SUBSCRIPTION feed CONNECTION '${publisher.uri}' PUBLICATION feed`);
    await waitUntil(
      async () => (await sql('SELECT srsubstate FROM pg_subscription_rel')) === 'r',
      'the table is copied',
    );
    const { stderr } = await cli(`branches upgrade main --to 18 --upgrade-method ${method} --yes --accept-loss`);
    assert.match(stderr, /slots are not kept \(reader\)[^]*subscriptions are disabled.*\(feed\)/);
    assert.equal(await sql(`SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'`), '');
    assert.equal(await sql('SELECT subenabled FROM pg_subscription; TABLE feed'), 'f\n1');
    await publisher.sql('INSERT INTO feed VALUES (2)');
    await sql('DROP SUBSCRIPTION feed');
    await sql('TRUNCATE feed');
    await sql(`CREATE SUBSCRIPTION feed CONNECTION '${publisher.uri}' PUBLICATION feed`);
    await waitUntil(async () => (await sql('TABLE feed ORDER BY 1')) === '1\n2', 'the table is copied again');
    await sql('DROP SUBSCRIPTION feed');
  });

  test(`branching, diffs, dumps and resets work after an upgrade by ${method}`, slow(), async () => {
    const { sql, cli, call, main, branch, versions } = await createProject(17);
    await sql('CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (1)');
    const lsn = await sql('SELECT pg_current_wal_insert_lsn()');
    const time = new Date().toISOString();
    const dev = await branch({ name: 'dev' });
    const { snapshot } = await call<{ snapshot: { id: string } }>('POST', `${main}/snapshot`, {});
    await sql('INSERT INTO notes VALUES (2)');
    const { backup } = await call<BranchUpgraded>('POST', `${main}/upgrade`, {
      pg_version: 18,
      upgrade_method: method,
    });
    const state = `${MAJOR}; SELECT count(*) FROM notes`;

    const past = await branch({ name: 'past', parent_timestamp: time, pg_version: 18, upgrade_method: method });
    assert.equal(await sql(`${state}; INSERT INTO notes VALUES (3)`, past.uri), '18\n1');
    assert.match(JSON.stringify(await call('GET', `/branches/${past.id}/compare_rows`)), /"inserted_rows":1,/);
    assert.equal(await sql(state, (await branch({ name: 'empty', init_source: 'schema-only' })).uri), '18\n0');
    await sql('CREATE TABLE added ()');
    assert.match((await cli('branches schema-diff main dev')).stdout, /^\+CREATE TABLE public.added/m);
    for (const other of ['empty', 'past']) {
      const { stdout } = await cli(`branches schema-diff main ${other} --by-object`);
      assert.match(stdout, /public.added/);
      assert.doesNotMatch(stdout, /notes/);
    }
    assert.match((await cli('dump dev')).stdout, /database version 17/);
    assert.match((await cli('dump main')).stdout, /database version 18/);
    await cli('branches reset dev');
    assert.equal(await sql(state, dev.uri), '18\n2');

    await call('DELETE', `/branches/${backup.id}?hard_delete=true`);
    for (const point of [{ parent_timestamp: time }, { parent_lsn: lsn }]) {
      if (method === 'dump') await assert.rejects(branch(point), /was deleted|before the beginning/);
      else assert.equal(await sql(state, (await branch(point)).uri), '17\n1');
    }
    await call('POST', `/snapshots/${snapshot.id}/restore`, { finalize_restore: true });
    assert.equal(await sql(state), '17\n1');
    assert.partialDeepStrictEqual(await versions(), { main: 17, dev: 18 });
    assert.equal((await call<{ project: Project }>('GET', '')).project.pg_version, 17);
  });

  test(`a crash in a ${method} upgrade leaves the branch upgraded or unchanged`, slow(), async () => {
    const { sql, call, main, versions, cli } = await createProject(17);
    await sql(FIXTURE);
    const contents = await sql(CONTENTS);
    const log = join(platform.dataDir, 'logs', 'platform.log');
    const countOf = (step: string): number => readFileSync(log, 'utf8').split(`"step":"${step}"`).length - 1;
    const steps = [
      ['rehearse', 500],
      ['copy', 0],
      ['copy', 1500],
      ['finish', 0],
      ['finish', 400],
      ['switch', 0],
      ['switch', 1000],
    ] as const;
    const seen = new Set<number>();
    for (const [round, [step, delayMs]] of steps.entries()) {
      await sql(`INSERT INTO commits VALUES (${round})`);
      const [count, known, backup] = [countOf(step), await versions(), `old-${round}`];
      const body = { pg_version: 18, upgrade_method: method, preserve_under_name: backup };
      const request = call('POST', `${main}/upgrade`, body).catch(() => {});
      await waitUntil(() => countOf(step) > count, `the upgrade reaches the step ${step}`, 180_000);
      await sleep(delayMs);
      await platform.killEverything();
      await request;
      await platform.start();
      const version = Number(await sql(MAJOR));
      seen.add(version);
      assert.deepEqual(await versions(), version === 17 ? known : { ...known, main: 18, [backup]: 17 });
      assert.equal(await sql(`SELECT count(*) FROM commits; ${CONTENTS}`), `${round + 1}\n${contents}`);
      await sql('TABLE neon_local_pg.compute_nodes');
      if (version === 18) await cli(`branches restore main ${backup}`);
    }
    assert.deepEqual(seen, new Set([17, 18]));
    assert.match((await platform.cli(['doctor'])).stdout, /no problems found/);
  });
}
