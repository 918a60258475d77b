import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { UnsentWal } from './unsent-wal.ts';

test('a busy compute counts as delayed until it has sent its WAL, and an idle one is not asked', async () => {
  const sent = Promise.withResolvers<number>();
  const [unsent, sender] = [new UnsentWal(), { commitLsn: 1e9, headLsn: () => sent.promise }];
  const delayAfterLook = (): Promise<number> => (unsent.look(sender), sleep(2).then(() => unsent.delayMs));
  assert.deepEqual([await delayAfterLook(), await delayAfterLook()], [0, 0]);
  sender.commitLsn += 1e6;
  assert((await delayAfterLook()) > 0);
  sent.resolve(sender.commitLsn);
  assert.equal(await delayAfterLook(), 0);
});
