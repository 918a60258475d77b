import assert from 'node:assert/strict';
import { test } from 'node:test';
import { conflictMessage } from './conflict-messages.ts';
import { Conflicts } from './conflicts.ts';

const COLUMN = { kind: 'schema', schema: 'public', table: 't', column: 'a' } as const;
/** The ID that earlier releases gave this merge conflict, and under which they stored its resolution. */
const RELEASED_ID = '20b2c7e7c4';

test('a conflict with a reworded message keeps its id, so a stored resolution still applies', () => {
  const conflict = { ...COLUMN, ...conflictMessage('changedInBoth', 'column', 'type') };
  const conflicts = new Conflicts(new Map([[RELEASED_ID, { take: 'ours' }]]), 'theirs', undefined);
  assert.equal(conflicts.sideOf(conflict), 'ours');
  conflicts.add(conflict);
  const message = 'column: changed in both branches (type)';
  assert.deepEqual(conflicts.all, [{ id: RELEASED_ID, sides: [], ...COLUMN, message }]);
});

test("values like {0} are inserted literally into the text hashed for a conflict's ID", () => {
  const { idText } = conflictMessage('statementFailed', '{1} $&', 'SELECT {0}');
  assert(idText.startsWith('{1} $&: ') && idText.endsWith(': SELECT {0}'), idText);
});
