/**
 * Page reads are synchronous, so they cannot wait for a download, and throw if a layer is missing or corrupt. This
 * module catches the error, restores the layer and retries the read.
 */

import { whenCached } from '../disk/kernel-cache.ts';
import { LayerAbsentError, LayerCorruptError } from '../layers/block.ts';

/** Restores a layer. Rejects with the reason if that is impossible. */
export type Repair = (damage: LayerCorruptError) => Promise<void>;

/** The most corrupt layers that one read may repair. */
const REPAIRS_MAX = 16;
/**
 * The most layer downloads for one read. The limit is high because a downloaded layer may be evicted, and need another
 * download, before all layers of the read have arrived.
 */
const FETCHES_MAX = 100_000;

/**
 * Runs `read`, loading layer data from the disk and restoring layers as needed. Throws the errors of `read`, the
 * corruption error if a repair fails, or the store's error if a download fails.
 */
export async function readWithRepair<T>(read: () => T | Promise<T>, repair: Repair): Promise<T> {
  const bound = new RepairBound(repair);
  for (;;) {
    try {
      return await whenCached(read);
    } catch (error) {
      if (!(error instanceof LayerCorruptError)) throw error;
      await bound.repair(error);
    }
  }
}

/** Counts and limits the repairs and downloads of one read. */
export class RepairBound {
  readonly #repair: Repair;
  #repairCount = 0;
  #fetchCount = 0;

  constructor(repair: Repair) {
    this.#repair = repair;
  }

  async repair(damage: LayerCorruptError): Promise<void> {
    const isAbsent = damage instanceof LayerAbsentError;
    if (isAbsent ? ++this.#fetchCount > FETCHES_MAX : ++this.#repairCount > REPAIRS_MAX) throw damage;
    await this.#repair(damage).catch((error: unknown) => {
      throw isAbsent ? error : damage;
    });
  }
}
