/** Reads the outcome of a merge into a sharded branch. */
import assert from 'node:assert/strict';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import type { ShardSummary } from '../../../src/api/v2/shards.ts';
import type { TestPlatform } from '../../harness/platform.ts';

export const COLUMNS = `SELECT string_agg(attname, ',' ORDER BY attnum) FROM pg_attribute
  WHERE attrelid = 'public.orders'::regclass AND attnum > 0 AND NOT attisdropped`;

export function conflictsOf(answer: MergeAnswer): string {
  assert(answer.conflicts !== undefined, JSON.stringify(answer));
  return answer.conflicts.map(({ message }) => message).join('\n');
}

/** Runs a query on each shard, asserts that the results are equal, and returns the first value. */
export async function valueOnAll(
  platform: TestPlatform,
  shards: readonly ShardSummary[],
  text: string,
): Promise<unknown> {
  const values = new Set<unknown>();
  for (const shard of shards) {
    const admin = await platform.connectAdmin(shard.endpoint_id!);
    values.add((await admin.query({ text, rowMode: 'array' }).finally(() => admin.end())).rows[0]![0]);
  }
  assert.equal(values.size, 1, [...values].join(' and '));
  return [...values][0];
}
