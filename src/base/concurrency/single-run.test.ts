import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as laterTurn } from 'node:timers/promises';
import { SingleRun } from './single-run.ts';

test('SingleRun processes all work, even work that arrives just as its background task ends', async () => {
  // Submit the second work item before, during and after the end of the background task. To do so, vary `turns`, the
  // number of microtask turns between the first and the second item.
  for (let turns = 0; turns < 12; turns++) {
    const waiting: string[] = [];
    const done: string[] = [];
    let running = 0;
    const runs = new SingleRun(
      async () => {
        assert.equal(++running, 1);
        for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
          await Promise.resolve();
          done.push(next);
        }
        running--;
      },
      () => waiting.length > 0,
    );
    waiting.push('first');
    runs.start();
    for (let turn = 0; turn < turns; turn++) await Promise.resolve();
    waiting.push('second');
    runs.start();
    await laterTurn();
    assert.deepEqual(done, ['first', 'second'], `${turns} turns later`);
    assert.equal(runs.current, undefined);
  }
});
