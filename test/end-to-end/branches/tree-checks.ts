/**
 * Checks a database's rows against the rows that the test expects (tree-model.ts), using every kind of scan. Also
 * checks its pages with amcheck and pg_visibility.
 */
import assert from 'node:assert/strict';
import type { Client } from 'pg';
import { INDEX_CONDITIONS, PAD, type Table } from './tree-model.ts';

/**
 * SQL that installs the check functions. A superuser runs it once, so that the owner can run the checks on every
 * endpoint.
 */
export const CHECK_FUNCTIONS = `CREATE EXTENSION amcheck; CREATE EXTENSION pg_visibility;
  GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO PUBLIC`;

/** Returns the first column of the last statement's first row. */
export async function valueOf<T = string>(client: Client, sql: string): Promise<T> {
  const results = [await client.query<[T]>({ text: sql, rowMode: 'array' })].flat();
  return results.at(-1)!.rows[0]![0];
}

function only(...plans: string[]): string {
  const all = ['seqscan', 'indexscan', 'indexonlyscan', 'bitmapscan'];
  return all.map((plan) => `SET LOCAL enable_${plan} = ${plans.includes(plan)};`).join('');
}

function assertSame(actual: readonly string[], expected: readonly string[], what: string): void {
  const at = expected.findIndex((item, index) => item !== actual[index]);
  if (at === -1)
    assert.equal(actual.length, expected.length, `${what}: extra rows, from ${actual[expected.length]} on`);
  else
    assert.fail(
      `${what}: found ${actual[at]} in place of ${expected[at]}; ${actual.length} of ${expected.length} rows`,
    );
}

export async function checkRows(client: Client, { name, kind, rows }: Table): Promise<void> {
  const list = (plans: string, item: string, where = 'true'): Promise<string[]> =>
    valueOf(client, `${plans} SELECT ARRAY(SELECT (${item})::text FROM ${name} WHERE ${where} ORDER BY id + 0)`);
  const sorted = [...rows].sort(([a], [b]) => a - b);
  assertSame(
    await list(only('seqscan'), `id || ':' || v`, `pad = ${PAD}`),
    sorted.map(([id, v]) => `${id}:${v}`),
    `sequential scan of ${name}`,
  );
  assertSame(
    await list(only('indexscan', 'indexonlyscan'), 'id', 'id > 0'),
    sorted.map(([id]) => `${id}`),
    `index-only scan of ${name}`,
  );
  if (kind !== 'indexed') return;
  const value = sorted[sorted.length >> 1]?.[1] ?? 0;
  for (const condition of INDEX_CONDITIONS) {
    assertSame(
      await list(only('indexscan', 'bitmapscan'), 'id', condition.replace('$', `${value}`)),
      sorted.filter(([, v]) => v === value).map(([id]) => `${id}`),
      `${condition} on ${name}`,
    );
  }
}

export async function checkPages(client: Client, { name }: Pick<Table, 'name'>): Promise<void> {
  const { rows } = await client.query(`
    SELECT 'heap: ' || msg AS problem FROM verify_heapam('${name}', check_toast => true)
    UNION ALL SELECT 'PD_ALL_VISIBLE is missing in block ' || blkno FROM pg_visibility('${name}')
      WHERE all_visible AND NOT pd_all_visible
    UNION ALL SELECT 'not frozen: ' || t_ctid FROM pg_check_frozen('${name}') LIMIT 3`);
  assert.deepEqual(rows, [], `pages of ${name}`);
  await client.query(`SELECT bt_index_check(oid, heapallindexed => true) FROM pg_class
    WHERE relam = 403 AND oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = '${name}'::regclass)`);
}

/**
 * Returns a digest of the physical state of rows: the `ctid` and `xmin` of every row in `tables` and in three system
 * catalogs. It covers what the test's in-memory copy of the tables cannot predict.
 */
export async function physicalDigest(client: Client, tables: readonly Pick<Table, 'name'>[]): Promise<string> {
  const digests = [...tables.map(({ name }) => name), 'pg_attribute', 'pg_depend', 'pg_index'].map(
    (name) => `'${name}', (SELECT md5(string_agg(concat(ctid, xmin), ' ' ORDER BY ctid)) FROM ${name})`,
  );
  return valueOf(client, `SELECT concat_ws(' ', ${digests.join()})`);
}
