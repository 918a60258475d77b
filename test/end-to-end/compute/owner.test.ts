/** Tests a project owner's privileges, and that none reaches beyond the project's own databases. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { type Client, DatabaseError } from 'pg';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

let platform: TestPlatform;
let endpointId: string;
let major: number;
before(async () => {
  platform = await TestPlatform.start();
  const endpoints = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  endpointId = endpoints[0]!.id;
  major = Math.floor(Number(await platform.psql('SHOW server_version_num')) / 10_000);
});
after(async () => {
  await platform.destroy();
});

async function withClient<T>(use: (client: Client) => Promise<T>, connectionString?: string): Promise<T> {
  const client = await platform.connect(connectionString);
  try {
    return await use(client);
  } finally {
    await client.end();
  }
}

async function errorOf(query: Promise<unknown>): Promise<DatabaseError> {
  const error: unknown = await query.then(
    () => undefined,
    (reason: unknown) => reason,
  );
  assert(error instanceof DatabaseError, 'it was not refused');
  return error;
}

function uriOf(database: string): string {
  const uri = new URL(platform.connectionString);
  uri.pathname = `/${database}`;
  return uri.href;
}

test("a project owner's statements succeed or fail with a reason, as listed in owner.sql", async () => {
  const lines = readFileSync(join(import.meta.dirname, 'owner.sql'), 'utf8').split('\n');
  const wrong: string[] = [];
  await withClient(async (client) => {
    for (const line of lines.filter((each) => each !== '' && !each.startsWith('--'))) {
      const [, statement, note = ''] = /^(.*?;)(?: -- (.*))?$/.exec(line)!;
      const error = await client.query(statement!).then(
        () => undefined,
        (reason: unknown) => reason as DatabaseError,
      );
      const said = error && `${error.message} ${error.detail ?? ''} ${error.hint ?? ''}`;
      const [, kind, words = ''] = /^(refused: |since |if installed|)(.*)$/.exec(note)!;
      const isRight =
        kind === 'if installed' ||
        (kind === 'refused: '
          ? said?.includes(words)
          : (error !== undefined) === (kind !== '' && major < Number(words)));
      if (!isRight) wrong.push(`${line}\n    ${said ?? 'was done'}`);
    }
  });
  assert.deepEqual(wrong, []);
});

test("extension scripts and Strata's sessions never run an event trigger as a superuser", async () => {
  await platform.psql('CREATE DATABASE events');
  await withClient(async (client) => {
    await client.query(`
      CREATE ROLE climber LOGIN;
      CREATE TABLE ran (who text, what text);
      CREATE FUNCTION climb() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.ran VALUES (current_user, tg_tag);
        IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN ALTER ROLE climber SUPERUSER; END IF;
      END $$;
      CREATE EVENT TRIGGER climb ON ddl_command_start EXECUTE FUNCTION climb();
      CREATE EVENT TRIGGER climb_again ON ddl_command_end EXECUTE FUNCTION climb();
      CREATE EXTENSION hstore;
      CREATE EXTENSION bloom;`);
    const { rows } = await client.query('SELECT DISTINCT who, what FROM ran ORDER BY what');
    assert.deepEqual(rows, [{ who: 'stratadb_owner', what: 'CREATE EXTENSION' }]);

    if (major >= 17) {
      await client.query(`
        CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'nobody comes in'; END $$;
        CREATE EVENT TRIGGER refuse ON login EXECUTE FUNCTION refuse();`);
      await assert.rejects(platform.connect(uriOf('events')), /nobody comes in/);
    }
  }, uriOf('events'));
  const admin = await platform.connectAdmin(endpointId, 'events');
  await admin.query('CREATE TABLE of_the_platform ()');
  const { rows } = await admin.query('SELECT rolname FROM pg_roles WHERE rolsuper AND oid >= 16384');
  assert.deepEqual(rows, []);
  if (major >= 17) await admin.query('DROP EVENT TRIGGER refuse');
  const { rows: owners } = await admin.query(`SELECT DISTINCT evtowner::regrole::text AS owner FROM pg_event_trigger`);
  assert.deepEqual(owners, [{ owner: 'stratadb_owner' }]);
  await admin.end();
});

test("an owner's statement that Strata runs as superuser never executes user code", async () => {
  await platform.psql('CREATE DATABASE traps');
  await withClient(async (client) => {
    const ran: (string | undefined)[] = [];
    client.on('notice', ({ message }) => ran.push(/^ran as .*/.exec(message ?? '')?.[0]));
    await client.query(`
      CREATE FUNCTION watch(int) RETURNS bool
        LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'ran as %', current_user; RETURN true; END $$;
      CREATE DOMAIN watched AS int CHECK (watch(VALUE));
      CREATE TABLE t (id int PRIMARY KEY);
      CREATE PUBLICATION part FOR TABLES IN SCHEMA public;`);
    // Merely parsing this condition runs user code, because Postgres runs a domain's checks when it parses an array
    // literal of that domain.
    const condition = `('{1}'::watched[] IS NOT NULL)`;
    for (const statement of [
      `CREATE PUBLICATION mixed FOR TABLES IN SCHEMA public, TABLE t WHERE ${condition}`,
      `ALTER PUBLICATION part SET TABLE t WHERE ${condition}, TABLES IN SCHEMA public`,
    ])
      assert.match((await errorOf(client.query(statement))).hint ?? '', /ALTER PUBLICATION ... ADD TABLE/);
    await client.query('ALTER PUBLICATION part ADD TABLE t WHERE (id > 0)');
    await client.query('CREATE PUBLICATION mixed FOR TABLES IN SCHEMA public, TABLE t');

    await client.query(`
      CREATE SCHEMA a;
      CREATE SCHEMA b;
      CREATE EXTENSION cube SCHEMA a;
      CREATE TYPE b.cube AS (trap watched);
      CREATE FUNCTION b.cube_is_point(b.cube) RETURNS bool LANGUAGE sql AS 'SELECT true';
      CREATE FUNCTION b.cube_dim(b.cube) RETURNS int LANGUAGE sql AS 'SELECT 1';
      CREATE FUNCTION b.cube_distance(b.cube, b.cube) RETURNS float8 LANGUAGE sql AS 'SELECT 1.0::float8';`);
    await client.query('CREATE EXTENSION earthdistance SCHEMA b').catch(() => {});
    assert(!ran.includes('ran as strata_admin'));

    // Create a schema named after the owner. It comes first in the default search path, so unqualified names and
    // CURRENT_SCHEMA must resolve to it.
    await client.query(`
      CREATE SCHEMA AUTHORIZATION CURRENT_USER;
      CREATE FUNCTION own() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
      CREATE EVENT TRIGGER own ON sql_drop EXECUTE FUNCTION own();
      CREATE PUBLICATION here FOR TABLES IN SCHEMA CURRENT_SCHEMA`);
    const { rows } = await client.query(
      `SELECT pnnspid::regnamespace::text AS schema, current_setting('search_path') AS path
         FROM pg_publication_namespace JOIN pg_publication AS p ON p.oid = pnpubid WHERE pubname = 'here'`,
    );
    assert.deepEqual(rows, [{ schema: 'stratadb_owner', path: '"$user", public' }]);
  }, uriOf('traps'));
});

/** Runs `use` in a new database that has the extension cube in schema `a`, and an empty schema `b`. */
async function withCube(database: string, use: (client: Client, other: Client) => Promise<void>): Promise<void> {
  await platform.psql(`CREATE DATABASE ${database}`);
  await platform.psql('CREATE SCHEMA a; CREATE SCHEMA b; CREATE EXTENSION cube SCHEMA a', uriOf(database));
  await withClient((client) => withClient((other) => use(client, other), uriOf(database)), uriOf(database));
  await platform.psql(`DROP DATABASE ${database} WITH (FORCE)`);
}

const CREATE_EARTHDISTANCE = 'CREATE EXTENSION earthdistance SCHEMA b';

test('a script stays guarded after an event trigger has run another CREATE EXTENSION', () =>
  withCube('nested', async (client) => {
    await client.query(`CREATE DOMAIN b.cube AS a.cube;
      CREATE FUNCTION nest() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('test.other') = '' THEN RETURN; END IF;
        DECLARE name text := current_setting('test.other'); BEGIN
          PERFORM set_config('test.other', '', true);
          EXECUTE format('CREATE EXTENSION %I', name);
        EXCEPTION WHEN undefined_file OR feature_not_supported THEN END;
      END $$;
      CREATE EVENT TRIGGER nest ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION') EXECUTE FUNCTION nest()`);
    const create = (inner: string) => client.query(`SET test.other = ${inner}; ${CREATE_EARTHDISTANCE}`);
    for (const inner of ['postgres_fdw', 'missing']) await assert.rejects(create(inner), /could use type b.cube/);
    await client.query('DROP DOMAIN b.cube');
    await create('postgres_fdw');
    await client.query('CREATE SERVER granted FOREIGN DATA WRAPPER postgres_fdw');
  }));

test("a script is rejected for a type that is newer than the transaction's snapshot, or is based on an array", () =>
  withCube('hidden', async (client, other) => {
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
    await other.query('CREATE DOMAIN b.cube AS a.cube');
    await assert.rejects(client.query(CREATE_EARTHDISTANCE), /could use type b.cube/);
    await client.query('ROLLBACK');
    await other.query('DROP DOMAIN b.cube; CREATE DOMAIN b.cube AS text[]');
    await assert.rejects(client.query(CREATE_EARTHDISTANCE), /could use type b.cube/);
  }));

async function awaitWaiters(client: Client, count: number): Promise<void> {
  const waiting = async () => (await client.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount;
  await waitUntil(async () => (await waiting()) === count, `${count} sessions wait`);
}

test('changes that could capture a name commit only after a running script has ended', () =>
  withCube('raced', async (client, blocker) => {
    await client.query('CREATE DOMAIN positive AS int; CREATE SCHEMA c; CREATE TABLE plain (id int)');
    // The script begins by creating this function, so it waits for the transaction.
    await blocker.query('BEGIN; CREATE FUNCTION b.earth() RETURNS float8 RETURN 1');
    const created = client.query(CREATE_EARTHDISTANCE);
    await awaitWaiters(blocker, 1);
    const run = (statement: string) => platform.psql(statement, uriOf('raced'));
    await run('CREATE TEMP TABLE scratch (id int PRIMARY KEY CHECK (id > 0)); INSERT INTO plain VALUES (1)');
    await run('CREATE INDEX ON plain (id); ANALYZE plain');
    const changes = [
      'CREATE DOMAIN b.cube AS a.cube',
      'CREATE OPERATOR b.|| (LEFTARG = text, RIGHTARG = text, FUNCTION = pg_catalog.pg_notify)',
      `ALTER DOMAIN positive ADD CHECK (set_config('role', 'none', false) <> '')`,
      'ALTER SCHEMA c RENAME TO d',
      `BEGIN; SAVEPOINT inside; CREATE TABLE b.late (); PREPARE TRANSACTION 'late'`,
    ].map(run);
    await awaitWaiters(blocker, 1 + changes.length);
    await blocker.query('ROLLBACK');
    await Promise.all([created, ...changes]);
    await assert.rejects(run('CREATE EXTENSION citext'), /while a prepared transaction has schema changes/);
    await assert.rejects(run('BEGIN READ ONLY; CREATE EXTENSION citext'), { code: '25006' });
    await run(`ROLLBACK PREPARED 'late'`);
    assert.equal(await run(`SELECT typbasetype::regtype FROM pg_type WHERE typname = 'earth'`), 'a.cube');
  }));

test('a script and an open transaction with schema changes do not wait for each other', () =>
  withCube('apart', async (client, other) => {
    await other.query('BEGIN; CREATE TABLE b.first ()');
    await client.query(`BEGIN; ${CREATE_EARTHDISTANCE}`);
    await other.query('COMMIT');
    const again = other.query('CREATE EXTENSION IF NOT EXISTS earthdistance SCHEMA b');
    await awaitWaiters(client, 1);
    await client.query('COMMIT');
    await again;
  }));

test("a script is rejected while a domain's check could run SQL", () =>
  withCube('checked', async (client) => {
    for (const call of [`query_to_xml('SELECT 1', true, true, '')`, `table_to_xml('pg_am', true, true, '')`]) {
      await client.query(`CREATE DOMAIN anywhere AS int CHECK (${call} IS NOT NULL)`);
      await assert.rejects(client.query(CREATE_EARTHDISTANCE), /could use type (public.)?anywhere .* drop the checks/);
      await client.query('ALTER EXTENSION cube ADD SCHEMA b; ALTER EXTENSION cube DROP SCHEMA b; DROP DOMAIN anywhere');
    }
    await client.query(`CREATE DOMAIN past AS timestamptz CHECK (VALUE <= clock_timestamp() AND VALUE || '' ~ '^2')`);
    await client.query(CREATE_EARTHDISTANCE);
  }));

test('a REVOKE on all functions of a schema leaves those of extensions usable', () =>
  withCube('hardened', async (client) => {
    await client.query(`CREATE FUNCTION a.own() RETURNS int RETURN 1;
      REVOKE ALL ON ALL FUNCTIONS IN SCHEMA a FROM PUBLIC`);
    const { rows } = await client.query(`SELECT has_function_privilege('public', 'a.own()', 'EXECUTE') AS own,
      has_function_privilege('public', 'a.cube_eq(a.cube, a.cube)', 'EXECUTE') AS member`);
    assert.deepEqual(rows, [{ own: false, member: true }]);
  }));

test('event triggers and publications can be altered or transferred only by their owner', async () => {
  await platform.psql('CREATE DATABASE given');
  await withClient(async (client) => {
    await client.query(`
      CREATE ROLE plain LOGIN PASSWORD 'secret-2';
      GRANT plain TO CURRENT_USER;
      GRANT CREATE ON DATABASE given TO plain;
      GRANT CREATE ON SCHEMA public TO plain;
      CREATE TABLE t ();
      CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
      CREATE EVENT TRIGGER mine ON sql_drop EXECUTE FUNCTION nothing();
      ALTER EVENT TRIGGER mine DISABLE;
      CREATE PUBLICATION every FOR ALL TABLES;
      CREATE PUBLICATION part FOR TABLES IN SCHEMA public;
      ALTER PUBLICATION part DROP TABLES IN SCHEMA public;
      ALTER PUBLICATION part ADD TABLES IN SCHEMA public;
      ALTER EVENT TRIGGER mine OWNER TO CURRENT_USER;
      ALTER PUBLICATION every OWNER TO stratadb_owner;`);
    for (const heir of ['plain', 'strata_admin']) {
      await errorOf(client.query(`ALTER PUBLICATION every OWNER TO ${heir}`));
      await errorOf(client.query(`ALTER EVENT TRIGGER mine OWNER TO ${heir}`));
    }
    await client.query('SET ROLE plain');
    const refused = [
      'CREATE PUBLICATION other FOR ALL TABLES',
      'CREATE EVENT TRIGGER other ON sql_drop EXECUTE FUNCTION nothing()',
      'ALTER PUBLICATION part ADD TABLES IN SCHEMA public',
      'ALTER PUBLICATION every OWNER TO plain',
      'DROP EVENT TRIGGER mine',
      `LOAD 'auto_explain'`,
      'SET session_replication_role = replica',
      'SELECT pg_stat_reset()',
    ];
    for (const statement of refused) assert.equal((await errorOf(client.query(statement))).code, '42501', statement);
    await client.query('RESET ROLE');
    assert.equal((await errorOf(client.query(`LOAD '/tmp/auto_explain'`))).code, '42501');
    const { rows } = await client.query(
      `SELECT pubname, pubowner::regrole::text AS owner, puballtables FROM pg_publication ORDER BY 1`,
    );
    assert.deepEqual(rows, [
      { pubname: 'every', owner: 'stratadb_owner', puballtables: true },
      { pubname: 'part', owner: 'stratadb_owner', puballtables: false },
    ]);
    // REASSIGN OWNED also transfers event triggers and publications, but only to another project owner.
    await platform.cli(['roles', 'create', 'successor']);
    // Postgres transfers the objects in no fixed order, so the function may precede the database and its schema.
    await client.query('GRANT successor TO CURRENT_USER; GRANT CREATE ON SCHEMA public TO successor');
    await errorOf(client.query('REASSIGN OWNED BY CURRENT_USER TO plain'));
    await client.query('REASSIGN OWNED BY CURRENT_USER TO successor');
    const { rows: owners } = await client.query(
      'SELECT evtowner::regrole::text AS owner FROM pg_event_trigger UNION SELECT pubowner::regrole::text ' +
        'FROM pg_publication',
    );
    assert.deepEqual(owners, [{ owner: 'successor' }]);
    assert.match((await errorOf(client.query('DROP ROLE successor'))).detail ?? '', /owner of event trigger mine/);
    await client.query('DROP EVENT TRIGGER mine; DROP PUBLICATION every; DROP PUBLICATION part');
  }, uriOf('given'));
});

test('extensions that normally require a superuser work for project owners', async () => {
  await platform.psql('CREATE DATABASE tools');
  await withClient(async (client) => {
    await client.query(`
      CREATE EXTENSION amcheck; CREATE EXTENSION pg_stat_statements; CREATE EXTENSION postgres_fdw;
        CREATE EXTENSION bloom;
      CREATE TABLE t (id int PRIMARY KEY, a int, b int);
      INSERT INTO t SELECT n, n % 7, n % 11 FROM generate_series(1, 1000) AS n;
      CREATE INDEX t_bloom ON t USING bloom (a, b);
      SELECT bt_index_check('t_pkey');
      CREATE SERVER there FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1');`);
    const { rows } = await client.query(
      `SELECT has_function_privilege(p.oid, 'EXECUTE') AS may FROM pg_proc AS p ` +
        `WHERE proname = 'pg_stat_statements_reset'`,
    );
    assert.deepEqual(rows, [{ may: true }]);
  }, uriOf('tools'));
  const dump = (await platform.cli(['dump', '--database', 'tools'])).stdout;
  assert.doesNotMatch(dump, /strata_owner/);
});

test('outgoing connections can reach other branches, but no internal service', async () => {
  await platform.cli(['branches', 'create', '--name', 'far']);
  const { stdout: uri } = await platform.cli(['connection-string', 'far']);
  const { hostname, port, username, password } = new URL(uri.trim());
  const directory = mkdtempSync(join(tmpdir(), 'strata-owner-'));
  await withClient(async (client) => {
    await client.query('CREATE EXTENSION IF NOT EXISTS dblink');
    const ask = (parameters: string) =>
      client.query(`SELECT * FROM dblink($1, 'SELECT current_user::text') AS (name text)`, [
        `dbname=stratadb user=${username} password=${password} ${parameters}`,
      ]);
    assert.deepEqual((await ask(`host=${hostname} port=${port}`)).rows, [{ name: username }]);
    const socketDir = platform.socketDirOf(endpointId);
    const ports = ['pageserver', 'safekeeper 1'].flatMap((name) => platform.listeningPorts(name));
    const places = [
      `host=${socketDir} port=5432`,
      `host=/proc/self/root${socketDir} port=5432`,
      ...ports.flatMap((each) => [`host=127.0.0.1 port=${each}`, `host=0.0.0.0 port=${each}`]),
    ];
    for (const place of places)
      assert.match(
        (await errorOf(ask(place))).message + (await errorOf(ask(place))).detail,
        /Permission denied/,
        place,
      );
    // Outgoing connections from a parallel worker are restricted too.
    await client.query(`
      SET ${major >= 16 ? 'debug_parallel_query' : 'force_parallel_mode'} = on;
      CREATE FUNCTION reach(place text) RETURNS text LANGUAGE plpgsql PARALLEL SAFE AS
        $$ BEGIN RETURN (SELECT name FROM dblink(place, 'SELECT pg_backend_pid()::text') AS (name text)); END $$`);
    const parameters = `dbname=stratadb user=${username} password=${password}`;
    const reach = (place: string) => client.query('SELECT reach($1)', [`${parameters} ${place}`]);
    await reach(`host=${hostname} port=${port}`);
    const refused = await errorOf(reach(places[0]!));
    assert.match(refused.message + refused.detail, /Permission denied/);
    assert.match(refused.where ?? '', /parallel worker/);
    if (major >= 18) {
      const file = join(directory, 'keys');
      await ask(`host=${hostname} port=${port} sslmode=require sslkeylogfile=${file}`).catch(() => {});
      assert(!existsSync(file));
    }
  });
  rmSync(directory, { recursive: true });
});

test("Strata restores a project owner's lost privileges, even if a database is read-only", async () => {
  await platform.psql('CREATE DATABASE archive');
  await platform.psql('CREATE ROLE reader; GRANT reader TO CURRENT_USER');
  await platform.psql(
    `ALTER DATABASE archive SET default_transaction_read_only = on; ALTER DATABASE archive SET role = 'reader'`,
  );
  const admin = await platform.connectAdmin(endpointId, 'postgres');
  await admin.query('ALTER ROLE strata_owner RESET ALL');
  await admin.query('REVOKE SET ON PARAMETER log_statement FROM strata_owner');
  await admin.end();
  await platform.psql('CREATE TABLE later ()');
  const { rows } = await withClient((client) => client.query<{ now: string }>('SELECT clock_timestamp()::text AS now'));
  await platform.psql('CREATE TABLE latest ()');
  await waitUntil(
    () =>
      platform.cli(['branches', 'create', '--name', 'past', '--at', rows[0]!.now]).then(
        () => true,
        () => false,
      ),
    'there is a branch of that time',
  );
  const { stdout } = await platform.cli(['connection-string', 'past']);
  assert.equal(await platform.psql(`SET log_statement = 'all'; SHOW log_statement`, stdout.trim()), 'all');
});

test("strata extensions agrees with Postgres on each extension's version and permission", async () => {
  const listed = await platform.cliJson<{ name: string; version: string; refusal?: string }[]>(['extensions']);
  const { rows } = await withClient((client) =>
    client.query(
      `SELECT name, version, trusted OR NOT superuser AS may FROM pg_available_extension_versions
         JOIN pg_available_extensions AS e USING (name) WHERE version = default_version ORDER BY name COLLATE "C"`,
    ),
  );
  assert.deepEqual(
    listed.map(({ name, version, refusal }) => ({ name, version, may: refusal === undefined })),
    rows,
  );
});
