/** Full copies in parallel ranges, and their resumption. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { rulesOf, Servers } from '../../../test/harness/masks/masked-copies.ts';
import { PoolThread } from '../../base/process/thread-pool.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

/** With this fill factor, few rows take three ranges. */
const SPARSE = 'WITH (fillfactor = 10)';
const PEOPLE = `SELECT id, 'zqxj' || id || '@shop.test', repeat('x', 400) FROM generate_series(1, 2500) AS id`;
const COLUMNS = { id: 'keep', email: 'email', note: 'keep' } as const;

test('a full copy that is interrupted again and again keeps its finished ranges, and ends like any other', async () => {
  const copy = await servers.create(`
    CREATE TABLE people (id serial PRIMARY KEY, email text UNIQUE, note text) ${SPARSE}; INSERT INTO people ${PEOPLE};
    CREATE TABLE visits (email text REFERENCES people (email)) PARTITION BY HASH (email);
    CREATE TABLE even PARTITION OF visits FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE odd PARTITION OF visits FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    INSERT INTO visits SELECT email FROM people, generate_series(1, 2) WHERE id <= 50;
    CREATE MATERIALIZED VIEW emails AS SELECT email FROM visits; GRANT SELECT ON emails TO "the reader";
    SELECT lo_from_bytea(4242, 'large'), setval('people_id_seq', 2500)`);
  const rules = rulesOf({ people: COLUMNS, visits: { email: 'email' } }, { largeObjects: 'keep' });
  const versions = async () => (await copy.inCopy('SELECT concat(id, ctid, xmin) FROM people')).flat();
  const counts: number[] = [];
  let result = await copy.fillUntil(rules, 3, false);
  for (let commitCount = 2; result === undefined; commitCount += counts.length) {
    const finished = await versions();
    counts.push(finished.length);
    result = await copy.fillUntil(rules, commitCount, true);
    const kept = new Set(await versions());
    assert(
      finished.every((each) => kept.has(each)),
      'no finished row is written again',
    );
  }
  assert(counts.some((count) => count > 0 && count < 2500) && counts.includes(2500), String(counts));
  assert.equal(result.writtenRowCount, 2600);
  const left = `SELECT provider FROM pg_shseclabel UNION ALL SELECT rolname FROM pg_roles WHERE rolname ~ 'merge'`;
  assert.deepEqual(await copy.inCopy(left), []);
  assert.deepEqual(await copy.inCopy('SELECT count(*)::int FROM emails JOIN people USING (email)'), [[100]]);
  await copy.assertFresh();
});

test('all ranges of a table agree on its filter', async () => {
  const copy = await servers.create(`
    CREATE TABLE people (id int, email text, note text) ${SPARSE}; INSERT INTO people ${PEOPLE}`);
  for (const varying of ['extract(microseconds FROM now())::int', 'pg_backend_pid()']) {
    const filters = [{ schema: 'public', name: 'people', condition: `id % 100 = ${varying} % 100` }];
    await copy.fill(rulesOf({ people: COLUMNS }, { filters }));
    assert.deepEqual(await copy.inCopy('SELECT count(*)::int FROM people GROUP BY id % 100'), [[25]]);
  }
});

test('a full copy does not resume with other rules', async () => {
  const copy = await servers.create(`CREATE TABLE people AS SELECT 'zqxj' AS name`);
  assert.equal(await copy.fillUntil(rulesOf({ people: { name: 'keep' } }), 3, false), undefined);
  await assert.rejects(copy.fillUntil(rulesOf({ people: { name: 'name' } }), Infinity, true), /cannot resume/);
});

test('a check that reads an earlier table passes, although tables are copied in parallel', async () => {
  const copy = await servers.create(`
    CREATE TABLE people (id int, email text, note text) ${SPARSE}; INSERT INTO people ${PEOPLE} LIMIT 1000;
    CREATE FUNCTION is_complete() RETURNS bool LANGUAGE sql AS 'SELECT count(*) = 1000 FROM people';
    CREATE TABLE totals (n int CHECK (is_complete())); INSERT INTO totals VALUES (1);
    ALTER TABLE people ADD CHECK (pg_sleep(0.0001) IS NOT NULL)`);
  const { writtenRowCount } = await copy.fill(rulesOf({ people: COLUMNS, totals: { n: 'keep' } }));
  assert.equal(writtenRowCount, 1001);
  assert.deepEqual(await copy.inCopy('SELECT count(*)::int FROM people, totals'), [[1000]]);
});

test('threads mask the rows of many lanes as one thread does', async (context) => {
  const copy = await servers.create(`
    CREATE TABLE people (id int, email text, note text) ${SPARSE}; INSERT INTO people ${PEOPLE};
    CREATE TABLE names AS SELECT E'Zoë\\tzqxj' || n AS name FROM generate_series(1, 50) AS n`);
  const rules = rulesOf({ people: COLUMNS, names: { name: 'text' } });
  const rows = async () => {
    await copy.fill(rules);
    return copy.inCopy('SELECT people::text FROM people UNION ALL SELECT name FROM names ORDER BY 1');
  };
  const expected = await rows();
  process.env['STRATA_TEST_MASK_LANE_COUNT'] = '6';
  context.after(() => delete process.env['STRATA_TEST_MASK_LANE_COUNT']);
  const run = context.mock.method(PoolThread.prototype, 'run');
  assert.deepEqual(await rows(), expected);
  const results = await Promise.all(run.mock.calls.map(({ result }) => result!));
  assert(results.length > 3 && !results.includes(undefined), 'the threads have masked the batches');
});
