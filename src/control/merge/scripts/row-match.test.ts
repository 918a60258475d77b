import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { TableWriters } from '../../../api/merge/rowless.ts';
import type { TableDifference } from '../../../api/v2/diffs.ts';
import { matchRows, readStepColumns } from './row-match.ts';

const added = { change: 'added', kind: 'column', schema_name: 's', on: { kind: 'table', name: 't' } } as const;

/** Returns a table in which one row was updated for each of `columns`. */
function table(columns: readonly string[], deleted = 0): TableDifference[] {
  const rows = columns.map((name) => ({ change: 'update', before: { [name]: '0' }, after: { [name]: '1' } }) as const);
  const counts = { inserted_rows: 0, updated_rows: rows.length, deleted_rows: deleted };
  return [{ schema_name: 's', name: 't', key: ['id'], notes: [], rows, ...counts }];
}

test("a script is asked for the source's data steps, and not for the rows of its application", () => {
  const used = { hasOtherUpdates: true } as const;
  const cases: [TableWriters | undefined, source: TableDifference[], script: TableDifference[], RegExp][] = [
    [used, table(['old', 'new', 'new'], 1), [], /^$/],
    [{ ...used, isMigrated: true }, table(['old', 'new']), table(['new']), /^$/],
    [{ ...used, mayBackfill: true }, table(['old', 'old', 'new']), [], /^$/],
    [{ ...used, mayBackfill: true }, table(['new', 'new']), [], /has updated new in s.t/],
    [{ ...used, isMigrated: true, updated: 1 }, table(['old', 'new']), table(['old']), /has updated new in s.t/],
    [{ ...used, isMigrated: true, updated: 1 }, table(['old', 'new']), table(['new']), /has updated old in s.t/],
    [{ isMigrated: true }, table(['old', 'new']), table(['new']), /has updated old in s.t/],
    [{ isMigrated: true, deleted: 1 }, table(['new'], 1), table(['new']), /has deleted rows/],
    [{ isMigrated: true }, table(['old']), [], /the script changes none/],
    [undefined, table(['old']), [], /the script changes none/],
  ];
  for (const [its, tables, written, expected] of cases) {
    const writers = new Map(its && [['s.t', its]]);
    const source = { tables, objects: [{ ...added, name: 'new' }], writers, stepColumns: new Map() };
    const writes = new Map<string, TableWriters>(written.length === 0 ? [] : [['s.t', { updated: 1 }]]);
    assert.match(matchRows(source, { tables: written, writes }).missing.join(), expected, JSON.stringify(its));
  }
});

test("the states around a migration's commits tell its columns from the application's", async () => {
  const updateRanges = [{ table: 's.t', fromLsn: 1, toLsn: 2 }];
  const writers = new Map([['s.t', { isMigrated: true, updated: 1, hasOtherUpdates: true, updateRanges } as const]]);
  const source = { tables: table(['a', 'b', 'seen', 'new']), objects: [{ ...added, name: 'new' }], writers };
  const missingIn = async (written: string[], compare = async () => table(['a', 'b'])): Promise<string> => {
    const stepColumns = await readStepColumns(source, compare);
    const writes = new Map([['s.t', { updated: 1 } as const]]);
    return matchRows({ ...source, stepColumns }, { tables: table(written), writes }).missing.join();
  };
  assert.equal(await missingIn(['a', 'b']), '');
  assert.match(await missingIn(['a']), /has updated b in/);
  assert.match(await missingIn(['a', 'b'], () => Promise.reject(new Error('gone'))), /has updated seen, new in/);
});
