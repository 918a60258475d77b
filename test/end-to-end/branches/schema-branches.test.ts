/** Tests schema-only branches on real clusters. pg_dump is the oracle for schema equality. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { isSlowRun, scaled } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

/** A marker in every row of the source branch. It must not appear in a schema-only branch's files. */
const SECRET = 'tr0ub4dor';

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
});
after(async () => {
  await platform.destroy();
});

const uriOf = async (branch: string, ...options: string[]): Promise<string> =>
  (await platform.cli(['connection-string', branch, ...options])).stdout.trim();
const schemaOf = async (branch: string, database: string): Promise<string> =>
  (await platform.cli(['dump', branch, '--database', database, '--', '--schema-only', '--restrict-key=x'])).stdout;

test('a schema-only branch has all roles, databases and objects, but starts without rows', async () => {
  await platform.cli(['databases', 'create', 'notes']);
  await platform.cli(['roles', 'create', 'ann']);
  await platform.psql(`
    CREATE ROLE team NOLOGIN; GRANT team TO ann; ALTER ROLE ann SET search_path = shop, public;
    ALTER DATABASE stratadb SET work_mem = '7MB';
    CREATE EXTENSION pg_trgm;
    CREATE SCHEMA shop; GRANT USAGE ON SCHEMA shop TO team;
    CREATE TYPE shop.mood AS ENUM ('good', 'bad');
    CREATE TABLE shop.people (id serial PRIMARY KEY, name text NOT NULL CHECK (name <> ''),
      mood shop.mood DEFAULT 'good') PARTITION BY RANGE (id);
    CREATE TABLE shop.first_people PARTITION OF shop.people FOR VALUES FROM (0) TO (1000000);
    CREATE FUNCTION shop.greet(name text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN 'hello; ' || name; END $$;
    CREATE INDEX people_name ON shop.people USING gin (name gin_trgm_ops);
    CREATE VIEW shop.names AS SELECT name, shop.greet(name) FROM shop.people;
    CREATE MATERIALIZED VIEW shop.counts AS SELECT count(*) FROM shop.people;
    ALTER TABLE shop.people ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON shop.people USING (name = current_user);
    GRANT SELECT ON ALL TABLES IN SCHEMA shop TO team;
    INSERT INTO shop.people (name) SELECT '${SECRET}' || n FROM generate_series(1, 5000) n; ANALYZE;
    SELECT lo_from_bytea(0, '${SECRET}');`);
  await platform.psql(`CREATE TABLE note AS SELECT '${SECRET}' AS text`, await uriOf('main', '--database', 'notes'));

  const { stdout } = await platform.cli(['branches', 'create', '--name', 'empty', '--schema-only']);
  assert.match(stdout, /^schema +copied from main$/m);
  for (const database of ['stratadb', 'notes']) {
    assert.equal(await schemaOf('empty', database), await schemaOf('main', database));
  }
  const empty = await uriOf('empty');
  assert.notEqual(new URL(empty).password, new URL(await uriOf('main')).password);
  assert.equal(await platform.psql('SELECT count(*) FROM shop.people', empty), '0');
  assert.equal(await platform.psql('SHOW work_mem', empty), '7MB');
  await platform.psql('BEGIN; DROP EXTENSION pg_trgm CASCADE; ROLLBACK', empty);
  const roles =
    `SELECT string_agg(format('%s %s %s', r.rolname, rolcanlogin, rolconfig), ',' ORDER BY r.rolname) ` +
    'FROM pg_roles r WHERE oid >= 16384';
  assert.equal(await platform.psql(roles, empty), await platform.psql(roles));
  assert.equal(await platform.psql("SELECT pg_has_role('ann', 'team', 'MEMBER')", empty), 't');
  const ann = await uriOf('empty', '--role', 'ann');
  await platform.psql("INSERT INTO shop.people (name) VALUES ('ann')", empty);
  assert.equal(await platform.psql('SELECT id, name FROM people', ann), '1|ann');
  await platform.cli(['roles', 'create', 'bob', '--branch', 'empty']);
  await platform.cli(['databases', 'create', 'more', '--branch', 'empty']);

  const branches = await platform.cliJson<{ name: string; timeline_id: string; parent_id?: string }[]>([
    'branches',
    'list',
  ]);
  assert.deepEqual(branches.map(({ name }) => name).toSorted(), ['empty', 'main']);
  const made = branches.find(({ name }) => name === 'empty')!;
  assert.equal(made.parent_id, undefined);
  await platform.cli(['endpoints', 'suspend', 'empty']);
  assert(!hasSecret(made.timeline_id), 'neither its pages nor its WAL have a row');
  await assert.rejects(platform.cli(['branches', 'reset', 'main']), /no parent/);
  await platform.cli(['databases', 'delete', 'notes', '--yes']);
});

/**
 * Returns true if any file of the timeline contains `SECRET`. Layers are compressed, so in practice this finds it only
 * in WAL files.
 */
function hasSecret(timelineId: string): boolean {
  return readdirSync(platform.dataDir, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && join(entry.parentPath, entry.name).includes(timelineId))
    .some((entry) => readIfPresent(join(entry.parentPath, entry.name))?.includes(SECRET));
}

/**
 * Reads a file, or returns undefined if it is gone. The pageserver may delete a timeline's index file at any time,
 * after writing a newer one.
 */
function readIfPresent(path: string): Buffer | undefined {
  try {
    return readFileSync(path);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}

test('a schema-only copy never runs user code as superuser, and keeps object ownership', async () => {
  await platform.cli(['databases', 'create', 'watched']);
  const watched = await uriOf('main', '--database', 'watched');
  await platform.psql(
    `CREATE ROLE maker NOLOGIN; CREATE SCHEMA workshop; GRANT CREATE, USAGE ON SCHEMA workshop TO maker;
      CREATE TABLE workshop.made (id int); ALTER TABLE workshop.made OWNER TO maker;
     REVOKE ALL ON SCHEMA workshop FROM maker; CREATE VIEW workshop." OWNER TO ""x" AS SELECT 1 AS one;
     CREATE FUNCTION watch(value int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
       IF (SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user) THEN RAISE 'it runs as a superuser';
         END IF;
       PERFORM set_config('role', 'none', false);
       RETURN true; END $$;
     CREATE DOMAIN watched AS int CHECK (public.watch(VALUE));
     CREATE TABLE parts (id watched) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parts FOR VALUES IN (1);`,
    watched,
  );
  const created = platform.cli(['branches', 'create', '--name', 'unwatched', '--schema-only']);
  await assert.rejects(created, /TABLE ATTACH part .* cannot set parameter "role"/);
  await platform.psql(
    (await platform.psql(`SELECT pg_get_functiondef('watch'::regproc)`, watched)).replace(/PERFORM .*/, ''),
    watched,
  );
  await platform.cli(['branches', 'create', '--name', 'unwatched', '--schema-only']);
  assert.equal(await schemaOf('unwatched', 'watched'), await schemaOf('main', 'watched'));
  await platform.cli(['databases', 'delete', 'watched', '--yes']);
});

test('a schema-only branch has the schema of its LSN, even if a crash interrupts the copy', scaled(), async () => {
  await platform.psql('CREATE TABLE earlier (n serial PRIMARY KEY)');
  const expected = await schemaOf('main', 'stratadb');
  const { lsn } = await platform.cliJson<{ lsn: string }>(['branches', 'at']);
  await platform.psql('CREATE TABLE later (n int)');
  for (const delayMs of isSlowRun ? [0, 300, 800, 1500] : [300]) {
    const name = `killed-${delayMs}`;
    const options = ['--schema-only', '--at', lsn, '--expires-in', '1h'];
    const creating = platform.cli(['branches', 'create', '--name', name, ...options]).catch(() => {});
    const isBegun = async () =>
      (await platform.cliJson<{ name: string }[]>(['branches', 'list'])).some((branch) => branch.name === name);
    await waitUntil(isBegun, 'it has begun');
    await new Promise((resolve) => setTimeout(resolve, delayMs));
    await platform.killEverything();
    await creating;
    await platform.start();
    const isReady = async () =>
      (await platform.cliJson<{ name: string; current_state: string }[]>(['branches', 'list'])).some(
        (branch) => branch.name === name && branch.current_state === 'ready',
      );
    await waitUntil(isReady, 'it is ready', 120_000);
    assert.equal(await schemaOf(name, 'stratadb'), expected);
  }
  const { stdout } = await platform.cli(['doctor']);
  assert.doesNotMatch(stdout, /timeline/);
});
