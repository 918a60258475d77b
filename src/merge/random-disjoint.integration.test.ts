/**
 * Tests that branches whose random changes touch different objects give the same database in any merge order. The
 * results are compared in full with SQL queries.
 */
import { test } from 'node:test';
import { disjointSchema } from './testing/random-disjoint.test-data.ts';
import { scaled } from '../../test/extent.ts';
import { assertSame, assertSound, copy, inBatches, make, mergeAll, SEED } from '../../test/harness/random-merges.ts';

test(`three branches with disjoint changes merge in any order (seeds from ${SEED})`, scaled(), () =>
  inBatches(disjointSchema, async (schemas) => {
    await make(['template0', 'base'], schemas, ({ base }) => base);
    for (const [side, name] of ['a', 'b', 'c'].entries())
      await make(['base', name], schemas, ({ changes }) => changes[side]!);
    await make(['b', 'b_later'], schemas, ({ later }) => later);
    await make(['base', 'expected'], schemas, ({ all }) => all);

    const { counterparts } = await mergeAll(schemas, { base: 'base', theirs: 'b', ours: await copy('a', 'merged') });
    await mergeAll(schemas, { base: 'base', theirs: 'c', ours: 'merged' });
    // Merge branch `b` a second time. The merge base is the state of `b` that was merged the first time.
    await mergeAll(
      schemas,
      { base: 'b', theirs: 'b_later', ours: 'merged' },
      { isTargetOfBase: false, counterparts: { ours: [counterparts!] } },
    );
    await assertSame(schemas, ['merged', 'expected'], 'b, c and b again into a');
    await assertSound('merged');

    await mergeAll(schemas, { base: 'base', theirs: 'a', ours: 'c' });
    await mergeAll(schemas, { base: 'base', theirs: 'c', ours: 'b_later' });
    await assertSame(schemas, ['b_later', 'expected'], 'a into c, and that into b');
    // Merging the same changes again, from the original merge base, must not alter the result. Real merges do this if
    // an earlier merge could not advance the merge base.
    await mergeAll(schemas, { base: 'base', theirs: 'a', ours: 'merged' }, { hasPartlyCome: true, isBaseUnsure: true });
    await assertSame(schemas, ['merged', 'expected'], 'merged twice');
  }),
);
