/** Runs npm's and Debian's builds of Postgres 15 side by side, and moves branches between them. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, describe, test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianPostgres } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { amcheck } from '../../harness/vanilla.ts';

interface Branch {
  readonly id: string;
  readonly name: string;
  readonly pg_build: string;
}

const HAS_LZ4 = `SELECT 'lz4' = ANY (enumvals) FROM pg_settings WHERE name = 'default_toast_compression'`;
const FILES = `SELECT relname, relfilenode FROM pg_class WHERE relname LIKE 'words\\_%' ORDER BY 1`;
/** ICU 60 sorts the characters of later Unicode versions after all others. */
const WORDS = `CREATE TABLE words (id int PRIMARY KEY, word text COLLATE "en-x-icu", plain text);
  INSERT INTO words SELECT n, chr(n), chr(n) FROM generate_series(65, 122) AS n
    UNION ALL SELECT n, chr(n), chr(n) FROM generate_series(129280, 129791) AS n;
  CREATE INDEX words_icu ON words (word); CREATE INDEX words_plain ON words (plain);
  CREATE INDEX words_partial ON words (id) WHERE word < 'a'`;
/** The row is too short for compression, but the index compresses its entry. */
const LZ4_ENTRY = `SET default_toast_compression = lz4; CREATE TABLE urls (url text PRIMARY KEY);
  INSERT INTO urls VALUES (repeat('ab', 500))`;
const HASHED = `CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
  CREATE TABLE t (word text COLLATE ci) PARTITION BY HASH (word);
  CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0);
  CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1);
  INSERT INTO t SELECT 'user' || n FROM generate_series(1, 200) AS n`;
/** An emoji that sorts after the letters in ICU 60, and before them in later versions. */
const MOVED = 'chr(129402)';
/** Valid on each build. The function fails if the superuser runs it. */
const WELL_PLACED = `CREATE FUNCTION same(word text) RETURNS text IMMUTABLE LANGUAGE plpgsql
    AS $$BEGIN ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user); RETURN word; END$$;
  CREATE TABLE placed (n int, word varchar(9) COLLATE "en-x-icu" CHECK (same(word) >= 'a'))
    PARTITION BY RANGE (same(word), n);
  CREATE TABLE placed0 PARTITION OF placed FOR VALUES FROM (MINVALUE, MINVALUE) TO ('M', 0) PARTITION BY HASH (word);
  CREATE TABLE placed00 PARTITION OF placed0 FOR VALUES WITH (MODULUS 1, REMAINDER 0);
  CREATE TABLE placed1 PARTITION OF placed DEFAULT PARTITION BY LIST (word COLLATE "de-x-icu");
  CREATE TABLE placed10 PARTITION OF placed1 FOR VALUES IN ('Z', NULL);
  CREATE TABLE placed11 PARTITION OF placed1 DEFAULT;
  INSERT INTO placed VALUES (1, 'b'), (2, 'Z'), (3, NULL), (4, 'x')`;

void describe('builds of one Postgres major run side by side', { skip: noDebianPostgres }, () => {
  let platform: TestPlatform;

  const sql = async (project: string, text: string, ...branch: string[]): Promise<string> =>
    platform.psql(text, (await platform.cli(['connection-string', ...branch, '--project', project])).stdout.trim());
  const buildsOf = async (project: string): Promise<Record<string, string>> => {
    const branches = await platform.cliJson<Branch[]>(['branches', 'list', '--project', project]);
    return Object.fromEntries(branches.map(({ name, pg_build: build }) => [name, build]));
  };
  const create = (name: string, ...args: string[]) => platform.cliJson(['projects', 'create', name, ...args]);
  const change = (project: string, build: string, ...args: string[]) =>
    platform.cli(['builds', 'change', build, '--project', project, '--yes', ...args]);

  before(async () => {
    platform = await TestPlatform.start({ args: ['--pg-version', '15'] });
    await create('debian', '--pg-build', 'distribution');
  });
  after(() => platform.destroy());

  test('each project runs on its build, and the list describes both', async () => {
    assert.deepEqual([await sql('first', HAS_LZ4), await sql('debian', HAS_LZ4)], ['f', 't']);
    const builds = await platform.cliJson<{ name: string; features: string[] }[]>(['builds', '--pg-version', '15']);
    const named = (name: string) => builds.find((build) => build.name === name)!;
    assert.partialDeepStrictEqual(named('npm'), { is_default: true, project_count: 1, libraries: { icu: '60' } });
    assert.partialDeepStrictEqual(named('distribution'), { project_count: 1, features: ['icu', 'lz4'] });
  });

  test('a request cannot name a directory that the operator has not given', async () => {
    const { status, body } = await platform.api('POST', '/projects', { project: { pg_build: DEBIAN_BIN_DIR } });
    assert.equal(status, 400);
    assert.match(JSON.stringify(body), /has no build .*available: distribution/);
  });

  test('a change of build rebuilds the indexes whose collation changes, and history keeps its build', async () => {
    await sql('first', `${WORDS}; ${WELL_PLACED}`);
    const [files, lsn] = [await sql('first', FILES), await sql('first', 'SELECT pg_current_wal_flush_lsn()')];
    await platform.cliJson(['branches', 'create', 'sibling', '--project', 'first']);
    const changed = await change('first', 'distribution', '--preserve-under-name', 'before');
    assert.match(changed.stdout, /rebuilt in database stratadb: public.words_icu, public.words_partial\n/);
    assert.doesNotMatch(changed.stdout, /could not validate/);
    const kept = (await sql('first', FILES)).split('\n').filter((line) => files.split('\n').includes(line));
    assert.deepEqual(
      kept.map((line) => line.split('|')[0]),
      ['words_pkey', 'words_plain'],
    );
    const stale = 'SELECT count(*) FROM pg_collation WHERE collversion <> pg_collation_actual_version(oid)';
    await sql('first', 'CREATE DATABASE fresh TEMPLATE template0');
    const endpoints = await platform.cliJson<{ id: string; current_state: string }[]>([
      ...['endpoints', 'list', '--project', 'first'],
    ]);
    const { id } = endpoints.find(({ current_state: state }) => state === 'active')!;
    for (const database of ['stratadb', 'fresh']) {
      const admin = await platform.connectAdmin(id, database);
      assert.deepEqual([await amcheck(admin), (await admin.query(stale)).rows], [[], [{ count: '0' }]]);
      await admin.end();
    }
    await platform.cliJson(['branches', 'create', 'past', '--project', 'first', '--at', lsn]);
    await platform.cliJson(['branches', 'create', 'child', '--project', 'first']);
    const [npm, debian] = ['npm', 'distribution'];
    assert.deepEqual(await buildsOf('first'), { main: debian, child: debian, before: npm, sibling: npm, past: npm });
    assert.deepEqual([await sql('first', HAS_LZ4, 'past'), await sql('first', HAS_LZ4, 'child')], ['f', 't']);
    await platform.cliJson(['branches', 'restore', 'main', 'before', '--project', 'first']);
    assert.equal(await sql('first', HAS_LZ4), 'f');
  });

  test('a build that cannot read the data is rejected, and the branch stays unchanged', async () => {
    await sql('debian', `SET default_toast_compression = lz4; CREATE TABLE pages AS SELECT repeat('long ', 5000) AS v`);
    await sql(
      'debian',
      `CREATE TABLE nested AS SELECT ARRAY[pages] AS v FROM pages;
      CREATE MATERIALIZED VIEW kept AS SELECT pages FROM pages; SET default_toast_compression = lz4;
      CREATE VIEW wide AS SELECT '${'long '.repeat(5000)}' AS v`,
    );
    await assert.rejects(change('debian', 'npm'), {
      stderr: /npm: it lacks LZ4 for rows of pg_rewrite, rows of public.kept, rows of public.nested, .* public.pages/,
    });
    assert.deepEqual(await buildsOf('debian'), { main: 'distribution' });
    assert.equal(await sql('debian', 'SELECT length(v) FROM pages'), '25000');
  });

  test('a build without LZ4 gets new indexes in place of those that can have LZ4 entries', async () => {
    await sql('debian', `DROP VIEW wide; DROP TABLE nested, pages CASCADE; ${LZ4_ENTRY}`);
    await change('debian', 'npm');
    assert.equal(await sql('debian', `INSERT INTO urls VALUES ('x'); SELECT count(*) FROM urls WHERE url > 'a'`), '2');
  });

  test('a change of build fails if its collations invalidate a partition or a constraint', async () => {
    const ranges = `CREATE TABLE t (word text) PARTITION BY RANGE (word COLLATE "en-x-icu");
      CREATE TABLE t0 PARTITION OF t FOR VALUES FROM ('a') TO`;
    const cases = [
      [HASHED, /table public.t in database stratadb has rows in public.t0 that belong in another .*: copy its rows/],
      [
        `${ranges} (MAXVALUE); INSERT INTO t VALUES (${MOVED});
        ALTER TABLE t0 ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
        /table public.t .* has rows in public.t0/,
      ],
      [`${ranges} (${MOVED})`, /table public.t .*empty range bound/],
      [
        `CREATE TABLE t (word text COLLATE "en-x-icu" CHECK (word > 'a')); INSERT INTO t VALUES (${MOVED})`,
        /constraint t_word_check of table public.t in database stratadb is violated/,
      ],
      [
        `CREATE DOMAIN late AS text CHECK (VALUE COLLATE "en-x-icu" > 'a'); CREATE TABLE t AS SELECT ${MOVED}::late AS w`,
        /constraint late_check of domain public.late in database stratadb is violated/,
      ],
    ] as const;
    for (const [setup, stderr] of cases) {
      await sql('debian', `DROP TABLE IF EXISTS t; ${setup}`);
      await assert.rejects(change('debian', 'distribution'), { stderr });
    }
    assert.equal((await buildsOf('debian'))['main'], 'npm');
  });

  test('a change of build checks foreign keys, and names outdated generated columns and views', slow(), async () => {
    await create('cased', '--pg-build', 'distribution');
    // U+10D0 and U+1C90 are a Georgian letter and its capital, which npm's ICU 60 lacks.
    await sql(
      'cased',
      `CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
      CREATE TABLE parent (x text COLLATE ci PRIMARY KEY) PARTITION BY RANGE (x);
      CREATE TABLE parent0 PARTITION OF parent FOR VALUES FROM (MINVALUE) TO ('m');
      CREATE TABLE parent1 PARTITION OF parent DEFAULT;
      CREATE TABLE child (x text COLLATE ci REFERENCES parent) PARTITION BY RANGE (length(x));
      CREATE TABLE child0 PARTITION OF child DEFAULT;
      CREATE TABLE logins (x text COLLATE "und-x-icu", folded varchar(9) GENERATED ALWAYS AS (lower(x)) STORED,
        same text GENERATED ALWAYS AS (x || '.') STORED);
      INSERT INTO parent VALUES (chr(4304)), ('a'); INSERT INTO child VALUES (chr(7312)), ('A');
      INSERT INTO logins VALUES (chr(7312)); CREATE MATERIALIZED VIEW folded AS SELECT lower(x) FROM logins;
      ALTER TABLE parent ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
    );
    await assert.rejects(change('cased', 'npm'), { stderr: /child_x_fkey of table public.child0 .* is violated/ });
    await sql('cased', `DELETE FROM child WHERE x <> 'a'`);
    const { stdout, stderr } = await change('cased', 'npm');
    assert.match(stdout + stderr, /has outdated values: run UPDATE public.logins SET folded = DEFAULT/);
    assert.match(stdout + stderr, /refresh public.folded/);
    assert.doesNotMatch(stdout + stderr, /same|could not/);
    assert.equal(await sql('cased', `SELECT bool_and(convalidated) FROM pg_constraint`), 't');
  });

  test("a change of build runs users' functions as their owner, with the owner's search path", async () => {
    await create('paths', '--pg-build', 'distribution');
    await sql(
      'paths',
      `CREATE EXTENSION earthdistance CASCADE; CREATE TABLE places AS SELECT 1.0::float8 AS a, 'x' AS name;
      CREATE INDEX ON places USING gist (ll_to_earth(a, a));
      CREATE FUNCTION norm(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
      CREATE FUNCTION bucket(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
        ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user); RETURN left(norm($1), 1); END$$;
      CREATE INDEX ON places ((name || bucket('A')));
      CREATE ROLE bob; GRANT bob TO current_user; GRANT CREATE ON SCHEMA public TO bob;
      CREATE SCHEMA util; CREATE TYPE util.region AS ENUM ('eu');
      CREATE TABLE t (r util.region, x text) PARTITION BY RANGE (r, bucket(x));
      CREATE TABLE t1 PARTITION OF t FOR VALUES FROM ('eu', 'a') TO ('eu', 'z'); INSERT INTO t VALUES ('eu', 'Bc');
      ALTER TABLE t OWNER TO bob; ALTER TABLE t1 OWNER TO bob`,
    );
    const { stdout, stderr } = await change('paths', 'npm');
    assert.doesNotMatch(stdout + stderr, /could not/);
    assert.equal((await buildsOf('paths'))['main'], 'npm');
  });

  test(
    'a major upgrade to a build with another ICU and no LZ4 checks partitions and rebuilds indexes',
    slow(),
    async () => {
      await create('upgraded', '--pg-build', 'distribution');
      await sql('upgraded', `${WORDS}; ${HASHED}; ${LZ4_ENTRY}`);
      const upgrade = () =>
        platform.cli([
          'branches',
          'upgrade',
          'main',
          '--to',
          '17',
          '--pg-build',
          'npm',
          '--project',
          'upgraded',
          '--yes',
        ]);
      await assert.rejects(upgrade(), { stderr: /table public.t in database stratadb has rows in public.t0/ });
      await sql('upgraded', 'DROP TABLE t');
      assert.match((await upgrade()).stdout, /stratadb: .*public.urls_pkey, public.words_icu, public.words_partial/);
    },
  );

  test('--pg-bin-dir gives its build to new projects and to unrecorded ones, but moves no other', slow(), async () => {
    await create('earlier', '--pg-build', 'distribution');
    await platform.stop();
    {
      using database = new DatabaseSync(join(platform.dataDir, 'state.db'));
      database.exec(`UPDATE branches SET pg_build = NULL WHERE project_id IN (SELECT id FROM projects
        WHERE name = 'earlier'); UPDATE projects SET pg_build = NULL WHERE name = 'earlier';
        UPDATE branches SET pg_build = '/gone/bin' WHERE project_id IN (SELECT id FROM projects WHERE name = 'debian')`);
    }
    await platform.start(['--pg-bin-dir', DEBIAN_BIN_DIR]);
    await assert.rejects(platform.cli(['doctor']), {
      stdout: /main of project debian: its endpoints cannot start[^]*build \/gone\/bin of Postgres 15 is not installed/,
    });
    assert.match(platform.output, /have the build npm, and not that of --pg-bin-dir/);
    await create('later');
    assert.deepEqual([await sql('first', HAS_LZ4), await sql('later', HAS_LZ4)], ['f', 't']);
    await platform.stop();
    await platform.start();
    assert.deepEqual([await sql('earlier', HAS_LZ4), await sql('later', HAS_LZ4)], ['t', 't']);
  });
});

test('unrecorded branches get the build of the start that uploaded last', slow(noDebianPostgres), async (context) => {
  const args = ['--upload-interval', '10s'];
  const platform = await TestPlatform.start({ args: ['--pg-version', '15', ...args] });
  context.after(() => platform.destroy());
  await platform.stop();
  {
    using database = new DatabaseSync(join(platform.dataDir, 'state.db'));
    database.exec('UPDATE branches SET pg_build = NULL; UPDATE projects SET pg_build = NULL');
  }
  await platform.start(['--pg-bin-dir', DEBIAN_BIN_DIR, ...args]);
  assert.match(platform.output, /have the build npm, and not that of --pg-bin-dir/);
});
