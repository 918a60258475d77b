/** A worker thread of a full copy, which masks batches of rows (table-mask.ts). */
import { LRUCache } from 'lru-cache';
import { serveJobs } from '../../base/process/thread-pool.ts';
import { type BatchMask, batchMask } from './batch-masks.ts';
import type { BatchJob } from './table-mask.ts';

/** Each lane of the copy uses one recipe at a time. */
const masks = new LRUCache<number, BatchMask>({ max: 32 });

serveJobs<BatchJob, Uint8Array>(({ recipeId, recipe, batch }) => {
  if (!masks.has(recipeId)) masks.set(recipeId, batchMask(recipe));
  const result = new Uint8Array(masks.get(recipeId)!(Buffer.from(batch.buffer, batch.byteOffset, batch.length)));
  return { result, transfer: [result.buffer] };
});
