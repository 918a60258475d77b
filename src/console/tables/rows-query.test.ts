import assert from 'node:assert/strict';
import { test } from 'node:test';
import { selectRows, updateRow, updateRowText } from './rows-query.ts';

const table = { schema: 'public', name: 'my "orders"' };

test('selectRows quotes names, passes values as parameters, and breaks ties by the key', () => {
  const filter = { column: 'note', comparison: 'contains', value: "'; DROP TABLE x" } as const;
  assert.deepEqual(selectRows(table, ['id'], { filter, order: { column: 'at', isDescending: true }, limit: 100 }), {
    query:
      'SELECT * FROM "public"."my ""orders""" WHERE position(lower($1) IN lower("note"::text)) > 0 ' +
      'ORDER BY "at" DESC, "id" LIMIT 100',
    params: ["'; DROP TABLE x"],
  });
  assert.deepEqual(selectRows(table, [], { filter: { column: 'a', comparison: 'is null', value: 'x' }, limit: 1 }), {
    query: `SELECT * FROM "public"."my ""orders""" WHERE "a" IS NULL LIMIT 1`,
    params: [],
  });
});

test('updateRow matches the row by its key and by the old values of the changed columns', () => {
  assert.deepEqual(updateRow(table, { id: '1' }, { id: '1', note: null, other: 'o' }, { note: 'new' }), {
    query:
      'UPDATE "public"."my ""orders""" SET "note" = $1 WHERE "id" = $2 ' +
      `AND format('%L', "note") = format('%L', $3::text)`,
    params: ['new', '1', null],
  });
  assert.equal(
    updateRowText({ schema: 's', name: 't' }, { id: '1' }, { a: null }, { a: "it's $1" }),
    `UPDATE "s"."t" SET "a" = 'it''s $1' WHERE "id" = '1' AND format('%L', "a") = format('%L', NULL::text)`,
  );
});
