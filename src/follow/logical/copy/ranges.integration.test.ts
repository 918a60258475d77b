/** Tests that copies and comparisons of large tables keep neither a snapshot nor WAL in the source. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { zstdDecompressSync } from 'node:zlib';
import { rounds, scaled, slow, slowIf } from '../../../../test/extent.ts';
import { EnginePair, type FollowedDatabase } from '../../../../test/harness/follow/engine-pair.ts';
import { GATE, stopAtGate } from '../../../../test/harness/follow/gate.ts';
import { seededRandom } from '../../../sharding/plan/random-statements.test-data.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const ROWS = 30_000;
/** A low fill factor gives a table many pages, and so several ranges, with few rows. */
const large = (name: string, columns: string, values: string): string =>
  `CREATE TABLE ${name} (${columns}) WITH (fillfactor = 10);
   INSERT INTO ${name} SELECT ${values} FROM generate_series(1, ${ROWS}) AS i`;
const GATED = large('big', `id int PRIMARY KEY CHECK (id < ${ROWS} OR ${GATE}), v text`, `i, repeat('v', 60)`);

let pair: EnginePair;

before(async () => {
  const [version, pgBinDir] = [
    Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17),
    process.env['STRATA_TEST_PG_BIN_DIR'],
  ];
  pair = await EnginePair.create({ version, ...(pgBinDir && { pgBinDir }) });
});
after(() => pair?.[Symbol.asyncDispose]());

async function awaitReleasedWal(followed: FollowedDatabase): Promise<void> {
  const lsn = await followed.inSource('SELECT pg_current_wal_lsn()');
  await followed.until('the slot releases the WAL', async () => {
    await followed.inSource('SELECT pg_current_xact_id(); CHECKPOINT', 'postgres');
    await sleep(200);
    return (await followed.inSource(`SELECT restart_lsn > '${lsn}' FROM pg_replication_slots`)) === 't';
  });
}

for (const when of ['first', 'later']) {
  test(
    `a stalled ${when} copy holds no snapshot and no WAL, and resumes without reading its ranges again`,
    slowIf(when === 'later'),
    async () => {
      const setup = `CREATE TABLE small (id int PRIMARY KEY, v text); CREATE TABLE private (v text)`;
      await using followed = await pair.database(when, when === 'first' ? `${setup}; ${GATED}` : setup);
      followed.exclusions = { schemas: [], tables: [{ schema: 'public', name: 'private' }], extensions: [] };
      if (when === 'later') {
        followed.start();
        await followed.settle();
      }
      const gate = await stopAtGate(followed, ROWS, () =>
        when === 'first' ? followed.start() : followed.inSource(GATED),
      );
      await followed.inSource('CREATE INDEX CONCURRENTLY ON small (v)');
      await followed.inSource(`INSERT INTO small SELECT i, repeat('it''s', 300) FROM generate_series(1, 15000) AS i;
      INSERT INTO private VALUES ('hunter2'); UPDATE big SET id = -id WHERE id IN (1, 15000); DELETE FROM big WHERE id = 2`);
      await awaitReleasedWal(followed);
      const parts = await followed.inTarget(`SELECT value FROM strata_follow.state WHERE key ~ '^scratch spool .*#'`);
      const spooled = parts
        .split('\n')
        .map((part) => zstdDecompressSync(Buffer.from(part, 'base64')))
        .join('');
      assert.deepEqual([spooled.includes(`it''s`), spooled.includes('hunter2')], [true, false]);
      await followed.stop();
      await gate.end();

      const pagesRead = async (): Promise<number> => {
        const sessions = `SELECT count(*) FROM pg_stat_activity WHERE application_name ~ 'strata'`;
        await followed.until('its sessions end', async () => (await followed.inSource(sessions)) === '0');
        return Number(await followed.inSource(`SELECT pg_stat_get_blocks_fetched('big'::regclass)`));
      };
      await followed.inSource('VACUUM ANALYZE big');
      const pagesBefore = await pagesRead();
      followed.start();
      await followed.settle();
      const scratch = `SELECT count(*) FROM strata_follow.state WHERE key ^@ 'scratch '`;
      await followed.until('the scratch rows are deleted', async () => (await followed.inTarget(scratch)) === '0');
      await followed.stop();
      const pageCount = Number(await followed.inSource(`SELECT pg_relation_size('big') / 8192`));
      // Postgres 13 has no TID range scan, and counts a fetch for each possible location of a page.
      const fetchesPerPage = (await followed.inSource('SHOW server_version')).startsWith('13') ? 292 : 1;
      assert((await pagesRead()) - pagesBefore < 0.8 * pageCount * fetchesPerPage);
      await followed.inSource('DROP TABLE private');
      await followed.assertSame();
      assert.deepEqual(followed.errors, []);
    },
  );
}

test(
  'a first copy keeps its finished tables, and finishes, although privileges are granted meanwhile',
  slow(),
  async () => {
    await using followed = await pair.database('granting', `CREATE TABLE a (id int PRIMARY KEY); ${GATED}`);
    const gate = await stopAtGate(followed, ROWS, () => followed.start());
    const file = `SELECT pg_relation_filenode('a')`;
    const copiedFile = await followed.inTarget(file);
    await followed.inSource('INSERT INTO a VALUES (1); GRANT CREATE ON SCHEMA public TO PUBLIC');
    await gate.end();
    await followed.until('the copy ends', async () => {
      await followed.inSource(`GRANT ALL ON big TO app; UPDATE big SET v = md5(v) WHERE id = 1`);
      return followed.isCopied;
    });
    await followed.settle();
    await followed.assertSame();
    assert.deepEqual([await followed.inTarget(file), followed.log, followed.errors], [copiedFile, [], []]);
  },
);

test('a table that is truncated all the time does not hold back schema changes', slow(), async () => {
  await using followed = await pair.database('truncating', 'CREATE TABLE t (id serial PRIMARY KEY)');
  followed.start();
  await followed.settle();
  const [client, stop] = [await followed.connectSource(), new AbortController()];
  const writing = (async () => {
    for (; !stop.signal.aborted; await sleep(10)) await client.query('TRUNCATE t; INSERT INTO t DEFAULT VALUES');
  })();
  await followed.inSource('CREATE TABLE other (id int)');
  await followed.settle().finally(() => stop.abort());
  await writing;
  await followed.cutover();
  await followed.assertSame();
});

test('a stream that breaks while the target is busy is opened again', async () => {
  await using followed = await pair.database('broken', `CREATE TABLE t (id int PRIMARY KEY CHECK (${GATE}))`);
  followed.start();
  await followed.settle();
  const gate = await stopAtGate(followed, 1, () => followed.inSource('INSERT INTO t VALUES (1)'));
  await followed.inSource('SELECT pg_terminate_backend(pid) FROM pg_stat_replication; INSERT INTO t VALUES (2)');
  await awaitReleasedWal(followed);
  await gate.end();
  await followed.settle();
  await followed.assertSame();
});

test(`tables that change while their ranges are copied and compared end up equal (seed ${SEED})`, async () => {
  const random = seededRandom(SEED);
  await using followed = await pair.database(
    'moving',
    `CREATE EXTENSION citext; CREATE SEQUENCE fresh START ${2 * ROWS};
     ${large('plain', 'id int PRIMARY KEY, seat int UNIQUE, v text', `i, i, repeat('v', 60)`)};
     ${large('pairs', `id int, k citext DEFAULT 'It''s', b bool DEFAULT true, v text, PRIMARY KEY (id, k, b)`, `i, 'a"\\', i % 2 = 0, ''`)};
     ${large('keyless', 'id int, v text', `i, repeat('v', 20)`)}; CREATE INDEX ON keyless (id)`,
  );
  const long = `(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 200))`;
  const write = (): string => {
    const [table, id] = [['plain', 'pairs', 'keyless'][random(3)], 1 + random(ROWS)];
    return [
      `UPDATE ${table} SET id = nextval('fresh') WHERE id = ${id}`,
      `UPDATE ${table} SET v = left(${long}, 1900) WHERE id BETWEEN ${id} AND ${id + 5}`,
      `UPDATE ${table} SET v = ${long} WHERE id = ${id}; UPDATE ${table} SET id = -id WHERE id = ${id}`,
      `DELETE FROM ${table} WHERE id = ${id}`,
      `INSERT INTO ${table} (id) VALUES (nextval('fresh'))`,
      `UPDATE pairs SET k = upper(k) WHERE id = ${id}`,
      `WITH gone AS (DELETE FROM plain WHERE id = ${id} RETURNING seat) INSERT INTO plain SELECT nextval('fresh'), seat FROM gone`,
    ][random(7)]!;
  };
  const [client, stop] = [await followed.connectSource(), new AbortController()];
  const writing = (async () => {
    for (; !stop.signal.aborted; await sleep(10)) await client.query(write());
  })();
  try {
    for (let i = 0; i < 2; i++) {
      followed.start();
      await followed.until('it copies', () => (followed.progress?.copy?.doneBytes ?? 0) > 0 || followed.isCopied);
      await sleep(random(500));
      await followed.stop();
    }
    followed.start();
    await followed.settle();
    await followed.inSource('ALTER TABLE plain ALTER seat TYPE bigint');
    await followed.settle();
    await followed.inTarget(`INSERT INTO pairs (id) VALUES (0)`);
    await assert.rejects(followed.cutover(), /source: table public.pairs has \d+ rows instead of \d+\. /);
    await followed.cutover(undefined, async (step) => {
      if (step.startsWith('stop the application')) stop.abort();
    });
  } finally {
    stop.abort();
    await writing;
  }
  await followed.assertSame();
  const lines = [...new Set(followed.log)];
  assert.deepEqual([lines, followed.errors], [['copying table public.plain', 'copying table public.pairs'], []]);
});

test('every commit of the branch is one moment of the source, also with tables that have no key', async () => {
  await using followed = await pair.database(
    'joins',
    `CREATE TABLE posts (id serial PRIMARY KEY); CREATE TABLE tags (post int REFERENCES posts ON DELETE CASCADE, tag json);
     INSERT INTO posts VALUES (0); INSERT INTO tags VALUES (0, '1'), (0, '1'), (0, NULL)`,
  );
  followed.start();
  await followed.settle();
  const unchanged = 'SELECT xmin, ctid FROM tags WHERE post = 0';
  const [versions, stop, seen] = [await followed.inTarget(unchanged), new AbortController(), new Set<string>()];
  const writers = [0, 1, 2].map(async (own) => {
    for (const client = await followed.connectSource(); !stop.signal.aborted; await sleep(2)) {
      await client.query(`DELETE FROM posts WHERE id = (SELECT min(id) FROM posts WHERE id > 0 AND id % 3 = ${own});
        INSERT INTO posts DEFAULT VALUES; INSERT INTO tags VALUES (lastval(), '1'), (lastval(), '1'), (lastval(), NULL)`);
    }
  });
  try {
    await followed.until('the branch advances', async () => {
      const [newest, broken] = (
        await followed.inTarget(`SELECT max(id), count(*) FILTER (WHERE id IS NULL OR n IS DISTINCT FROM 3)
          FROM posts FULL JOIN (SELECT post, count(*) AS n FROM tags GROUP BY post) AS t ON post = id`)
      ).split('|');
      assert.equal(broken, '0');
      if (!seen.has(newest!) && seen.size % 3 === 2) await followed.stop().then(() => followed.start());
      return seen.add(newest!).size > 7;
    });
  } finally {
    stop.abort();
    await Promise.all(writers);
  }
  await followed.settle();
  await followed.assertSame();
  assert.deepEqual([await followed.inTarget(unchanged), followed.log, followed.errors], [versions, [], []]);
});

test(`only the changed pages of a large table without a key are read again (seed ${SEED})`, scaled(), async () => {
  const random = seededRandom(SEED);
  await using followed = await pair.database('blocks', large('t', 'n int, b bool, v text', `i / 3, true, E'a\\n'`));
  followed.start();
  await followed.settle();
  const [client, late] = [await followed.connectSource(), await followed.connectSource()];
  const sum = 'SELECT count(*), sum(hashtext(t::text)) FROM t';
  for (let round = 0; round < rounds(2, 5); round++) {
    const [a, b] = [1 + random(ROWS / 6), ROWS / 6 + 1 + random(ROWS / 6)];
    await client.query(`INSERT INTO t VALUES (${a}, true, E'a\\n'), (-1, false, NULL), (-1, false, NULL)`);
    await followed.settle();
    await late.query(`COMMIT; BEGIN; UPDATE t SET v = 'late ${round}' WHERE n = ${b}`);
    await client.query(`DELETE FROM t WHERE ctid IN (SELECT min(ctid) FROM t WHERE n IN (${a}, -1) GROUP BY n)`);
    await client.query('VACUUM FREEZE t');
    await followed.settle();
    assert.equal(await followed.inTarget(sum), await followed.inSource(sum));
  }
  await late.end();
  await followed.stop();
  const sessions = `SELECT count(*) FROM pg_stat_activity WHERE datname = 'blocks' AND backend_type = 'client backend'`;
  await followed.until('its sessions end', async () => (await followed.inTarget(sessions)) === '1');
  // The first copy and the first change each load all rows.
  const loaded = await followed.inTarget(`SELECT tup_inserted FROM pg_stat_database WHERE datname = 'blocks'`);
  assert(Number(loaded) < 3 * ROWS, loaded);
  assert.deepEqual([followed.log, followed.errors], [[], []]);
});

test("a materialized view has the source's rows, even if a refresh would give others", async () => {
  await using followed = await pair.database(
    'views',
    `CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
     CREATE MATERIALIZED VIEW m AS SELECT id, random(), now()::text FROM t; CREATE UNIQUE INDEX ON m (id); INSERT INTO t VALUES (2)`,
  );
  followed.scheduleMs = 100;
  followed.start();
  await followed.settle();
  const rows = 'SELECT md5(m::text) FROM m ORDER BY id';
  assert.equal(await followed.inTarget(rows), await followed.inSource(rows));
  for (const how of ['', 'CONCURRENTLY']) {
    await followed.inSource(`REFRESH MATERIALIZED VIEW ${how} m`);
    const expected = await followed.inSource(rows);
    await followed.until('the rows arrive', async () => (await followed.inTarget(rows)) === expected);
  }
  await followed.inSource(
    `CREATE ROLE tenant; GRANT ALL ON t TO tenant; GRANT ALL ON SCHEMA public TO tenant;
     ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t USING (id = 1);
     SET ROLE tenant; CREATE MATERIALIZED VIEW hidden AS TABLE t`,
    'postgres',
  );
  await followed.until('it is noted', () =>
    /cannot read materialized view hidden/.test(String(followed.progress!.notes)),
  );
  assert.equal(await followed.inTarget('SELECT count(*) FROM hidden'), '1');
});
