/**
 * Runs a seeded concurrent workload, and compares the history of commits and rows with Postgres' logical decoding of
 * the same WAL. STRATA_TEST_SEED repeats the statements, though not their interleaving.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import { type Client, DatabaseError } from 'pg';
import { branchParams } from '../../../src/api/v2/client-helpers.ts';
import type { NamedCells } from '../../../src/api/v2/diffs.ts';
import type { ListedCommit } from '../../../src/api/v2/history/commits.ts';
import { readTime } from '../../../src/base/time-parser.ts';
import { formatLsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { rounds, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { request } from '../follow/followed-platform.ts';
import { type History, historyOf } from './history-api.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const WORKERS = 3;
const TRANSACTIONS = rounds(0, 60);
const SHOWN_COMMITS = rounds(0, 100);
const FOLLOWED_ROWS = rounds(0, 24);
const KEYS = 12;
const SCHEMA = `CREATE TABLE items (body text, id int PRIMARY KEY, n int);
  ALTER TABLE items ALTER body SET STORAGE EXTERNAL, REPLICA IDENTITY FULL;
  CREATE TABLE events (id text PRIMARY KEY, n int, body text) PARTITION BY HASH (id);
  CREATE TABLE events_0 PARTITION OF events FOR VALUES WITH (MODULUS 2, REMAINDER 0);
  CREATE TABLE events_1 (spare int8, body text, n int, id text NOT NULL);
  ALTER TABLE events_1 DROP spare;
  ALTER TABLE events ATTACH PARTITION events_1 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
  ALTER TABLE events_0 REPLICA IDENTITY FULL; ALTER TABLE events_1 REPLICA IDENTITY FULL`;
/**
 * A deadlock, a lock timeout, a duplicate key, and a row that has moved to another partition. Stock Postgres reports a
 * lock timeout as a cancel (57014) if it expires between the two lock waits for one row.
 */
const EXPECTED_FAILURES = ['40P01', '55P03', '57014', '23505', '40001'];

/** A row's columns `n` and `body`, by `table id`. */
type Rows = Map<string, string>;

interface Decoded {
  readonly lsn: string;
  readonly xid: number;
  /** By table, the numbers of inserts, updates and deletes. */
  readonly counts: Map<string, [number, number, number]>;
  /** The rows that the commit has touched, before and after it. */
  readonly rows: Map<string, { before: string | undefined; after: string | undefined }>;
  truncates: boolean;
}

let platform: TestPlatform;
let history: History;
let decoded: Decoded[];
let listed: ListedCommit[];
let counter = 0;

before(async () => {
  console.log(`STRATA_TEST_SEED=${SEED}`);
  platform = await TestPlatform.start();
  const body = { project: { settings: { enable_logical_replication: true } } };
  const created = await request(platform, 'POST /projects', { body });
  const uri = created.connection_uris[0]!.connection_uri;
  history = historyOf(platform, branchParams(created.branch));
  const asSuperuser = async (sql: string) => {
    await platform.psql('SELECT', uri);
    const admin = await platform.connectAdmin(created.endpoints[0]!.id);
    return (await admin.query<{ lsn: string; data: string }>(sql).finally(() => admin.end())).rows;
  };
  await platform.psql(SCHEMA, uri);
  await asSuperuser(`SELECT pg_create_logical_replication_slot('oracle', 'test_decoding')`);
  for (const half of [0, 1]) {
    // The restart moves the first half from memory to layer files.
    if (half === 1) await platform.stop().then(() => platform.start());
    const workers = Array.from({ length: WORKERS }, (_, i) => work(uri, seededRandom(SEED + 100 * half + i)));
    await Promise.all(workers);
  }
  decoded = decode(await asSuperuser(`SELECT lsn, data FROM pg_logical_slot_get_changes('oracle', NULL, NULL)`));
  listed = [];
  for (let page = await history.page({ limit: 25 }); ; page = await history.page({ limit: 25, ...page.pagination })) {
    listed.push(...page.commits);
    if (page.pagination === undefined) break;
  }
});
after(() => platform?.destroy());

test('the list has the commits and row counts of logical decoding, in order', slow(), () => {
  assert(decoded.length > TRANSACTIONS, `${decoded.length} commits were decoded`);
  const expected = decoded.map(({ lsn, xid, counts, truncates }) => [lsn, xid, truncates || sorted(counts)]);
  const actual = listed.toReversed().flatMap(({ lsn, xid, tables, schema_changes: objects }) => {
    const truncates = objects.some(({ action }) => action === 'truncate');
    const counts = tables.map((each) => [each.name, [each.inserted_rows, each.updated_rows, each.deleted_rows]]);
    return truncates || counts.length > 0 ? [[lsn, xid, truncates || sorted(counts)]] : [];
  });
  assert.deepEqual(actual, expected);
});

test('the filters by table and size select what the whole list has', slow(), async () => {
  const sizeOf = ({ tables }: ListedCommit): number => {
    const events = tables.find(({ name }) => name === 'events');
    return events === undefined ? 0 : events.inserted_rows + events.updated_rows + events.deleted_rows;
  };
  const expected = listed.filter((each) => sizeOf(each) >= 2).map((each) => ({ ...each, rows: sizeOf(each) }));
  assert.deepEqual(await history.list({ table: 'events', min_rows: 2, limit: 1000 }), expected);
  const largest = await history.list({ table: 'public.events', min_rows: 2, order: 'largest', limit: 3 });
  assert.deepEqual(largest, expected.toSorted((a, b) => b.rows - a.rows).slice(0, 3));
});

test('the counts over time are the sums of the list', slow(), async () => {
  const [since, until] = [listed.at(-1)!.committed_at, listed[0]!.committed_at];
  const timeUsOf = (time: string): number => readTime(time).timeUs;
  const intervals = await history.writes({ since, until });
  const expected = intervals.map(({ since, until }) => {
    const within = listed.filter(
      ({ committed_at: at }) => timeUsOf(at) >= timeUsOf(since) && timeUsOf(at) <= timeUsOf(until),
    );
    return { since, until, commits: within.length, rows: within.reduce((sum, { rows }) => sum + rows, 0) };
  });
  assert.deepEqual(intervals, expected);
});

test('each commit shows exactly its own rows', slow(), async () => {
  const random = seededRandom(SEED);
  for (const { lsn, rows } of sample(decoded, SHOWN_COMMITS, random)) {
    const { databases } = (await history.show(listed.find((each) => each.lsn === lsn)!.id)).rows;
    const actual = databases
      .flatMap(({ tables }) => tables)
      .flatMap(({ name, rows }) =>
        rows.map(({ before, after }) => [`${name} ${(before ?? after)!['id']}`, valueOf(before), valueOf(after)]),
      );
    const expected = [...rows].flatMap(([key, { before, after }]) => (before === after ? [] : [[key, before, after]]));
    assert.deepEqual(sorted(actual), sorted(expected), `the commit at ${lsn}`);
  }
});

test('each row has the versions of logical decoding', slow(), async () => {
  const keys = [...new Set(decoded.flatMap(({ rows }) => [...rows.keys()]))].sort();
  for (const key of sample(keys, FOLLOWED_ROWS, seededRandom(SEED))) {
    const expected = decoded.toReversed().flatMap(({ lsn, rows }) => {
      const { before, after } = rows.get(key) ?? {};
      if (before === after) return [];
      return [[lsn, before === undefined ? 'insert' : after === undefined ? 'delete' : 'update', after]];
    });
    const [table, id] = key.split(' ') as [string, string];
    const { versions, notes } = await history.row(table, id, { limit: 100 });
    assert.deepEqual(notes, []);
    const actual = versions.map(({ commit, change, row }) => [commit?.lsn, change, valueOf(row)]);
    assert.deepEqual(actual, expected.slice(0, 100), key);
  }
});

async function work(uri: string, random: (count: number) => number): Promise<void> {
  const client = await platform.connect(uri);
  await client.query(`SET lock_timeout = '500ms'`);
  for (let i = 0; i < TRANSACTIONS; i++) {
    try {
      await (random(6) === 0 ? client.query(maintenance(random)) : transaction(client, random));
    } catch (error) {
      if (!(error instanceof DatabaseError) || !EXPECTED_FAILURES.includes(error.code!)) throw error;
      await client.query('ROLLBACK');
    }
  }
  await client.end();
}

async function transaction(client: Client, random: (count: number) => number): Promise<void> {
  await client.query('BEGIN');
  for (let count = 1 + random(5); count > 0; count--) {
    const savepoint = random(4);
    if (savepoint < 2) await client.query('SAVEPOINT part');
    await client.query(write(random));
    if (savepoint < 2) await client.query(savepoint === 0 ? 'ROLLBACK TO part' : 'RELEASE part');
  }
  const [ending, name] = [random(8), `'t${++counter}'`];
  if (ending > 2) return void (await client.query(ending === 3 ? 'ROLLBACK' : 'COMMIT'));
  await client.query(`PREPARE TRANSACTION ${name}`);
  await client.query(`${ending === 0 ? 'ROLLBACK' : 'COMMIT'} PREPARED ${name}`);
}

/** Each statement writes a new `n`, so that every written version differs from its predecessor. */
function write(random: (count: number) => number): string {
  const [table, n] = [random(2) === 0 ? 'items' : 'events', ++counter];
  const key = (): string => `'${random(KEYS)}'`;
  const body = table === 'items' && random(3) === 0 ? `repeat('${n}x', 2000)` : random(4) === 0 ? 'NULL' : `'b${n}'`;
  const insert = (...keys: string[]): string =>
    `INSERT INTO ${table} (id, n, body) VALUES ${keys.map((id) => `(${id}, ${n}, ${body})`).join()} ON CONFLICT`;
  return [
    `${insert(key(), key(), key())} DO NOTHING`,
    `${insert(key())} (id) DO UPDATE SET n = excluded.n`,
    `UPDATE ${table} SET n = ${n} WHERE id IN (${key()}, ${key()}, ${key()})`,
    `UPDATE ${table} SET n = ${n}, body = ${body} WHERE id = ${key()}`,
    `UPDATE ${table} SET n = ${n}, id = ${key()} WHERE id = ${key()}`,
    `DELETE FROM ${table} WHERE id = ${key()}`,
  ][random(6)]!;
}

function maintenance(random: (count: number) => number): string {
  return [
    'VACUUM (FREEZE, ANALYZE) items, events',
    'VACUUM FULL items',
    'VACUUM FULL events',
    `ALTER TABLE items ALTER n TYPE ${random(2) === 0 ? 'int' : 'bigint'} USING n + 0`,
    `ALTER TABLE events ADD c${++counter} int`,
    'CREATE INDEX ON items (n)',
    'TRUNCATE events',
    'CREATE TEMPORARY TABLE scrap ON COMMIT DROP AS SELECT 1 AS id',
  ][random(8)]!;
}

/** Returns the commits that have changed rows. The tables log their whole old rows. */
function decode(lines: readonly { lsn: string; data: string }[]): Decoded[] {
  const [state, commits] = [new Map() as Rows, [] as Decoded[]];
  let open!: Omit<Decoded, 'lsn' | 'xid'>;
  const set = (key: string, after: string | undefined): void => {
    open.rows.set(key, { before: open.rows.has(key) ? open.rows.get(key)!.before : state.get(key), after });
    if (after === undefined) state.delete(key);
    else state.set(key, after);
  };
  for (const { lsn, data } of lines) {
    const [, table = '', action, rest = ''] = /^table public\.(items|events)[^:]*: (\w+): (.*)$/s.exec(data) ?? [];
    if (data.startsWith('BEGIN')) open = { counts: new Map(), rows: new Map(), truncates: false };
    if (data.startsWith('COMMIT') && (open.truncates || open.counts.size > 0)) {
      // Postgres 19 pads an LSN with zeros.
      commits.push({ ...open, lsn: formatLsn(parseLsn(lsn)), xid: Number(data.split(' ')[1]) });
    }
    if (action === 'TRUNCATE') {
      open.truncates = true;
      for (const key of state.keys()) if (key.startsWith(table)) set(key, undefined);
    } else if (action !== undefined) {
      const [first, second] = rest.split(' new-tuple: ').map(cellsOf);
      const [old, row] = action === 'INSERT' ? [undefined, first] : [first, second];
      if (old !== undefined) set(`${table} ${old['id']}`, undefined);
      const unchanged = row?.['body'] === 'unchanged-toast-datum' && { body: old!['body']! };
      if (row !== undefined) set(`${table} ${row['id']}`, valueOf({ ...row, ...unchanged }));
      const counts = open.counts.get(table) ?? [0, 0, 0];
      counts[['INSERT', 'UPDATE', 'DELETE'].indexOf(action)]!++;
      open.counts.set(table, counts);
    }
  }
  return commits;
}

function cellsOf(text: string): NamedCells {
  const cells = [...text.matchAll(/(\w+)\[\w+\]:(?:'([^']*)'|(\S+))/g)];
  return Object.fromEntries(
    cells.map(([, name, quoted, plain]) => [name!, quoted ?? (plain === 'null' ? null : plain!)]),
  );
}

function valueOf(row: NamedCells | undefined): string | undefined {
  return row && `${row['n']} ${row['body'] ?? 'NULL'}`;
}

function sorted<T>(items: Iterable<T>): T[] {
  return [...items].sort((a, b) => JSON.stringify(a).localeCompare(JSON.stringify(b)));
}

function sample<T>(items: readonly T[], count: number, random: (count: number) => number): T[] {
  const rest = [...items];
  return Array.from({ length: Math.min(count, rest.length) }, () => rest.splice(random(rest.length), 1)[0]!);
}

/** Returns a generator of integers below `count`. */
function seededRandom(seed: number): (count: number) => number {
  let state = Math.imul(seed + 1, 0x9e3779b1);
  return (count) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * count);
  };
}
