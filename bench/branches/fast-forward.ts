/**
 * Measures whether the time of a fast-forward merge depends on the size of the data, or on the size of the source
 * branch's changes.
 */
import assert from 'node:assert/strict';
import { MergedBranches } from '../../test/end-to-end/merge/merged-branches.ts';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, type Row } from '../harness/measure.ts';

export async function fastForward({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    const branches = await MergedBranches.of(platform);
    const sizes = quick ? [1000, 100_000] : [20_000, 2_000_000];
    for (const size of sizes) await createMigration(branches, size);
    let round = 0;
    const times = await inTurns(quick ? 1 : 3, ...sizes.map((size) => () => measure(branches, size, round++)));
    return sizes.map((size, at) => ({
      ...{ question: 'fast-forward', unit: 'ms', vanilla: undefined, strata: times[at]!, isRate: false },
      note: `${size} rewritten rows; ${(times[at]! / times[0]!).toFixed(2)} × the time for ${sizes[0]}`,
    }));
  } finally {
    await platform.destroy();
  }
}

/** Creates a source branch with a migration that changes the key of every row. */
async function createMigration(branches: MergedBranches, size: number): Promise<void> {
  const [base, migrated] = [`base-${size}`, `migrated-${size}`];
  await branches.create(base);
  await branches.run(
    base,
    `CREATE TABLE items WITH (autovacuum_enabled = off) AS
       SELECT id, 'item ' || id AS name FROM generate_series(1, ${size}) AS id;
     ALTER TABLE items ADD PRIMARY KEY (id)`,
  );
  await branches.create(migrated, base);
  await branches.run(migrated, 'ALTER TABLE items ALTER id TYPE bigint USING id + 1e10');
}

/** Times one fast-forward between two new branches whose computes are active. */
async function measure(branches: MergedBranches, size: number, round: number): Promise<number> {
  const [source, target] = [`source-${round}`, `target-${round}`];
  await branches.create(source, `migrated-${size}`);
  await branches.create(target, `base-${size}`);
  for (const branch of [source, target]) await branches.run(branch, 'SELECT');
  const ms = await elapsedMs(() => branches.merge(source, { into: target, fast_forward: true }));
  assert.equal(await branches.run(target, 'SELECT max(id) FROM items'), String(size + 1e10));
  return ms;
}
