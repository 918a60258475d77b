/** Masks the batches of one table, in the calling thread or in a pool of threads (mask-thread.ts). */
import { createLog } from '../../base/log.ts';
import { ThreadPool } from '../../base/process/thread-pool.ts';
import { type BatchMask, batchMask, type MaskRecipe } from './batch-masks.ts';

export interface BatchJob {
  /** Identifies the recipe within this process. */
  readonly recipeId: number;
  readonly recipe: MaskRecipe;
  readonly batch: Uint8Array;
}

export type MaskThreads = ThreadPool<BatchJob, Uint8Array>;

let lastRecipeId = 0;

/** The caller must stop the pool. */
export function maskThreads(count: number): MaskThreads {
  return new ThreadPool(new URL('mask-thread.ts', import.meta.url), count, createLog({ name: 'mask worker' }));
}

export class TableMask {
  readonly #recipeId = ++lastRecipeId;
  readonly #recipe: MaskRecipe;
  readonly #mask: BatchMask | undefined;

  constructor(recipe: MaskRecipe) {
    this.#recipe = recipe;
    this.#mask = batchMask(recipe);
  }

  async apply(batch: Buffer, threads: MaskThreads | undefined): Promise<Buffer> {
    if (this.#mask === undefined) return batch;
    const masked = await threads?.any()?.run({ recipeId: this.#recipeId, recipe: this.#recipe, batch }, []);
    return masked === undefined ? this.#mask(batch) : Buffer.from(masked.buffer, masked.byteOffset, masked.length);
  }
}
