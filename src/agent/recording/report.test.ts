import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Report } from './report.ts';

const SESSION = { pid: 1, database: 1 };

/** Each statement reads the only table, and fails if it has an SQLSTATE. */
function recordingOf(statements: readonly (readonly [sql: string, code?: string])[]) {
  const report = new Report({
    1: { name: 'db', relations: { 2: { name: 't', kind: 'r', table: 2, file: 2, bytes: 8192 } } },
  });
  for (const [sql, code] of statements) {
    const result = code === undefined ? { atUs: 9000, code: '', command: 'DO' } : { atUs: 1, code, error: 'failed' };
    report.add({ ...SESSION, kind: 'usage', relation: 2, scans: 1, reads: 1, rows: 0 });
    report.add({ ...SESSION, kind: 'statement', startUs: 0, waitUs: 0, isUncommitted: false, sql, ...result });
  }
  return report.finish();
}

test('a long recording keeps its first error, and the one that aborted the last transaction', () => {
  const many = (code?: string) => Array.from({ length: 600 }, () => ['x', code] as const as [string, string]);
  const { statements } = recordingOf([['x', '42P01'], ...many('42710'), ...many(), ['x', '23505'], ...many('25P02')]);
  assert.deepEqual([...new Set(statements.flatMap(({ error }) => error?.code ?? []))], ['42P01', '42710', '23505']);
});

test("any statement but a plain index build or maintenance depends on a table's values", () => {
  const depends = (...all: string[]) => recordingOf(all.map((sql) => [sql])).read_tables![0]!.depends_on_values;
  const plain = '-- CreateIndex\nCREATE INDEX i ON t (a, b DESC)';
  assert.equal(depends(plain, 'VACUUM FULL t'), false);
  for (const sql of ['CREATE INDEX ON t ((a::int))', 'CREATE INDEX ON t (a) WHERE a::int > 0', 'CALL p()']) {
    assert.equal(depends(plain, sql, plain), true, sql);
  }
});
