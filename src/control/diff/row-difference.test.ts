import assert from 'node:assert/strict';
import { test } from 'node:test';
import { abbreviated, SHOWN_LENGTH_MAX } from '../../api/merge/long-values.ts';
import type { ComparedTable } from '../../api/row-comparison.ts';
import type { ComparedBranches } from './branch-rows.ts';
import { collectRows } from './row-difference.ts';
import { writePatch } from './row-patch.ts';

const TABLE: ComparedTable = {
  ...{ schema: 'public', name: 't', columns: ['id', 'body'], key: ['id'] },
  ...{ isPartitioned: false, isReferenced: false, alwaysGenerated: [], notes: [] },
};
const BODY = 'x'.repeat(200_000);

const compared: Omit<ComparedBranches, 'sides'> = {
  ...{ baseLsn: 0, lsn: 0 },
  read: async ({ abbreviates }, reader) => {
    const body = abbreviates === false ? BODY : abbreviated(BODY, SHOWN_LENGTH_MAX);
    await reader.database('d', []);
    await reader.table(TABLE);
    for (let id = 0; id < 100; id++) await reader.change({ kind: 'insert', after: [String(id), body] });
  },
};

test('a diff lists all wide rows, and shortens their values further once it has used up its room', async () => {
  const { rows, notes } = (await collectRows(compared, { shownRows: 100 })).databases[0]!.tables[0]!;
  assert.deepEqual([rows.length, notes], [100, ['long values are abbreviated']]);
  assert.match(rows[0]!.after!.body!, /^x{100000}… \(200000 bytes, hash \w+\)$/);
  assert.match(rows[99]!.after!.body!, /^x{250}… \(200000 bytes, hash \w+\)$/);
});

test('a patch has whole values, in statements of a bounded size', async () => {
  const lengths: number[] = [];
  await writePatch(compared, { database: 'd' }, async ({ length }) => void lengths.push(length));
  assert(Math.max(...lengths) < 9_000_000 && lengths.reduce((a, b) => a + b) > 100 * BODY.length);
});
