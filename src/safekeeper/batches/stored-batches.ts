/** The batches of one owner epoch in the object store. Batches never change, so each head is read only once. */
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { type CallOptions, isObjectError, listAll, type ObjectStore } from '../../object-store/object-store.ts';
import {
  type Batch,
  BATCH_PREFIX,
  type BatchName,
  type Completeness,
  decodeBatchHead,
  decodePiece,
  encodeBatch,
  parseBatchName,
  type Piece,
  type PieceEntry,
} from './batch-format.ts';

export const READS_AT_A_TIME = 16;

export class StoredBatches {
  readonly #store: ObjectStore;
  readonly #epoch: number;
  readonly #known = new Map<string, Batch>();
  readonly #damaged = new Set<string>();
  readonly #obsolete = new Set<string>();

  constructor(store: ObjectStore, epoch = store.ownerEpoch ?? 0) {
    this.#store = store;
    this.#epoch = epoch;
  }

  /** The batches that the last `refresh` found, and those that were put since. */
  get known(): Batch[] {
    return [...this.#known.values()];
  }

  /** The names of the batches whose head is corrupt. */
  get damaged(): string[] {
    return [...this.#damaged];
  }

  /** The names of the batches of earlier epochs. A recovery has copied all that counts of them into segments. */
  get obsolete(): string[] {
    return [...this.#obsolete];
  }

  async refresh(options: CallOptions = {}): Promise<void> {
    // A batch that disappears after the listing may have been merged into one that the listing lacks.
    for (let isComplete = false; !isComplete;) {
      isComplete = true;
      const gone = new Set([...this.#known.keys(), ...this.#damaged, ...this.#obsolete]);
      const added: BatchName[] = [];
      for await (const { name } of listAll(this.#store, BATCH_PREFIX, options)) {
        gone.delete(name);
        const parsed = this.#known.has(name) ? undefined : parseBatchName(name);
        if (parsed?.epoch === this.#epoch) added.push(parsed);
        else if (parsed !== undefined && parsed.epoch < this.#epoch) this.#obsolete.add(name);
      }
      await forEachLimited(added, READS_AT_A_TIME, async (parsed) => {
        const { name, headBytes } = parsed;
        try {
          const head = decodeBatchHead(name, await this.#store.getRange(name, 0, headBytes, options));
          this.#known.set(name, { ...parsed, ...head });
          this.#damaged.delete(name);
        } catch (error) {
          if (isObjectError(error, 'not-found')) isComplete = false;
          else if (isObjectError(error, 'damaged')) this.#damaged.add(name);
          else throw error;
        }
      });
      this.#forget(gone);
    }
  }

  async put(pieces: readonly Piece[], completeness: Completeness, options: CallOptions = {}): Promise<Batch> {
    const { batch, object } = await encodeBatch(this.#epoch, pieces, completeness);
    await this.#store.put(batch.name, object, options);
    this.#known.set(batch.name, batch);
    return batch;
  }

  /** Reads some pieces of a batch with one request. `entries` must be in the batch's order. */
  async read({ name, headBytes }: Batch, entries: readonly PieceEntry[]): Promise<Piece[]> {
    if (entries.length === 0) return [];
    const [start, last] = [entries[0]!.offset, entries.at(-1)!];
    const bytes = await this.#store.getRange(name, headBytes + start, headBytes + last.offset + last.sizeBytes);
    return entries.map((entry) => {
      const at = entry.offset - start;
      return decodePiece(name, entry, bytes.subarray(at, at + entry.sizeBytes));
    });
  }

  async delete(names: readonly string[], options: CallOptions = {}): Promise<void> {
    if (names.length > 0) await this.#store.deleteMany(names, options);
    this.#forget(names);
  }

  #forget(names: Iterable<string>): void {
    for (const name of names) for (const set of [this.#known, this.#damaged, this.#obsolete]) set.delete(name);
  }
}
