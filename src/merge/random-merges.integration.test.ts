/**
 * Tests that random changes to random schemas give the same database whichever branch is merged into the other. The
 * results are compared in full with SQL queries.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { randomSchema } from './testing/random-schemas.test-data.ts';
import { scaled } from '../../test/extent.ts';
import {
  assertSame,
  assertSound,
  copy,
  inBatches,
  make,
  mergeAll,
  mergeResolved,
  SEED,
} from '../../test/harness/random-merges.ts';

test(`random changes merge the same way in both directions and can be undone (seed ${SEED})`, scaled(), (t) =>
  inBatches(randomSchema, async (all) => {
    await make(['template0', 'base'], all, ({ base }) => base, true);
    for (const [side, name] of ['a', 'b'].entries())
      await make(['base', name], all, ({ changes }) => changes[side]!, true);

    // Check two trivial merges. Merging into an unchanged target must make it equal to the source. Merging an unchanged
    // source must have no effect.
    await mergeAll(all, { base: 'base', theirs: 'a', ours: await copy('base', 'merged') });
    const { statements, tables } = await mergeAll(all, {
      base: 'base',
      theirs: await copy('base', 'same'),
      ours: 'merged',
    });
    assert.deepEqual([statements, tables], [[], []]);
    await assertSame(all, ['merged', 'a'], 'only theirs has changed');

    // Merge `a` into `b` and `b` into `a`, resolving every conflict in favour of branch `b`. Both must give the same
    // result.
    await copy('b', 'merged');
    await copy('a', 'mirrored');
    const first = await mergeResolved(all, { base: 'base', theirs: 'a', ours: 'merged' }, 'ours');
    const { schemas } = await mergeResolved(first.schemas, { base: 'base', theirs: 'b', ours: 'mirrored' }, 'theirs');
    t.diagnostic(`${all.length - schemas.length} of ${all.length} have conflicts that b’s side does not settle`);
    assert(schemas.length >= Math.floor(all.length / 2), 'most conflicts can be settled');
    await assertSame(schemas, ['merged', 'mirrored'], 'the other way round');
    await assertSound('merged');

    // Check that merging the target back into the source makes the two branches equal.
    const back = {
      comparison: { changed: 'nobody knows', isBase: false },
      counterparts: { theirs: [first.outcome.counterparts!] },
    };
    await mergeAll(schemas, { base: 'a', theirs: 'merged', ours: await copy('a', 'same') }, back);
    await assertSame(schemas, ['same', 'merged'], 'merged back');
    await mergeAll(schemas, { base: 'merged', theirs: 'b', ours: await copy('merged', 'same') });
    await assertSame(schemas, ['same', 'b'], 'taken back');
  }),
);
