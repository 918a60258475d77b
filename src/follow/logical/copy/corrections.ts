/**
 * Makes ranges from many snapshots equal to one snapshot. A row that changed while the ranges were read may be missing,
 * outdated or present twice. The stream has the keys of all such rows, so they are read again by key, in rounds. The
 * last round covers every change that its snapshot sees.
 */
import type { Copy, SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { Probe } from '../source/probe.ts';
import { visibleIn } from '../source/visibility.ts';
import type { Backlog } from '../stream/backlog.ts';
import type { Decoder } from '../stream/decoder.ts';
import type { Blob, Scratch } from '../target/scratch.ts';
import { ChangeScan, keysOf } from './change-scan.ts';
import { keyCondition, withKeys } from './keys.ts';
import { Portion } from '../../../pg-tools/table-ranges.ts';
import {
  changingError,
  type OpenTable,
  type Projection,
  type RowSnapshot,
  type RowSnapshots,
  TooSlow,
} from './row-snapshot.ts';

export interface ReadingParts {
  readonly probe: Probe;
  readonly snapshots: RowSnapshots;
  readonly backlog: Backlog;
  readonly decoder: Decoder;
  readonly scratch: Scratch;
}

/** One round. Its rows replace all earlier rows with one of its keys. */
export interface Correction {
  /** The result of `keyCondition`. */
  readonly hasKey: string;
  /** A JSON array. */
  readonly keys: Blob;
  /** The output of COPY, with the round's index as a further column. */
  readonly rows: Blob;
}

/** Throws `SourceBusy` if the table may have changed in a way that makes its earlier ranges useless. */
export type AssertSame = (open: OpenTable) => Promise<void>;

/** Thrown if a table has changed, and the stream does not show which rows. */
export class KeysUnknown extends Error {}

const [KEYS_AT_FIRST, KEYS_MAX] = [5_000, 100_000];

export class Corrector {
  readonly corrections: Correction[] = [];
  readonly #parts: ReadingParts;
  readonly #object: SchemaObject;
  readonly #usesKeys: boolean;
  readonly #scan: ChangeScan;
  readonly #portion = new Portion(KEYS_AT_FIRST, KEYS_MAX);
  /** The keys to read, each with the last transaction that changed its row. */
  readonly #pending = new Map<string, number>();

  /** `start` is from a snapshot that precedes those of all ranges. */
  constructor(parts: ReadingParts, object: SchemaObject, start: OpenTable, usesKeys: boolean) {
    this.#usesKeys = usesKeys;
    [this.#parts, this.#object] = [parts, object];
    this.#scan = new ChangeScan(parts, [{ ...object, copy: start.copy }]);
  }

  /** Stores one round below `path`. Returns its snapshot if it was the last. */
  async round(path: string, projection: Projection, assertSame: AssertSame): Promise<Copy | undefined> {
    const [{ snapshots, backlog, probe }, object] = [this.#parts, this.#object];
    // Catch up with the stream first, so that the snapshot hardly waits for it.
    await this.#gather(await snapshots.barrier());
    await probe.fingerprint([...new Set(this.#pending.values())]); // Waits until these commits are visible.
    try {
      return await snapshots.use(object, async (snapshot) => {
        const open = await snapshot.openLocked(object);
        await assertSame(open);
        const isLast = (await backlog.reachesSoon(snapshot.barrier)) && (await this.#gather(snapshot.barrier));
        await snapshot.assertSameForm(object, open, this.#scan.hasNamesake);
        if (this.#pending.size > 0) await this.#read(snapshot, path, projection);
        return isLast ? open.copy : undefined;
      });
    } catch (error) {
      if (!(error instanceof TooSlow)) throw error;
      this.#portion.adapt(Math.min(this.#pending.size, this.#portion.size), Infinity);
      return undefined;
    }
  }

  /** Returns false if there are more keys than one round can read. */
  async #gather(lsn: Lsn): Promise<boolean> {
    if (this.#pending.size > this.#portion.size) return false;
    for await (const { change, transaction } of this.#scan.until(lsn)) {
      const keys = this.#usesKeys ? keysOf(change, this.#object.table) : undefined;
      if (keys === undefined) throw change.kind === 'truncate' ? changingError(this.#object) : new KeysUnknown();
      for (const key of keys) this.#pending.set(key, transaction.xid);
      if (this.#pending.size > this.#portion.size) return false;
    }
    return true;
  }

  async #read(snapshot: RowSnapshot, path: string, { list, format }: Projection): Promise<void> {
    const [{ scratch }, table] = [this.#parts, this.#object.table!];
    const keys = [...this.#pending.keys()].slice(0, this.#portion.size);
    const hasKey = await keyCondition(snapshot.client, table);
    const numbered = { list: `${list}, ${this.corrections.length}`, format };
    const rows = snapshot.read(this.#object, numbered, withKeys(table, hasKey, keys), {
      isLast: true,
      isTimed: keys.length > 1,
      onEnd: (...cost) => this.#portion.adapt(keys.length, ...cost),
    });
    this.corrections.push({
      hasKey,
      rows: await scratch.write(path, rows),
      keys: await scratch.write(path, [Buffer.from(`[${keys.join()}]`)]),
    });
    // The stream can deliver a commit before it is visible. A later round must read its rows again.
    const isVisible = visibleIn(snapshot.visibility);
    for (const key of keys) if (isVisible(this.#pending.get(key)!)) this.#pending.delete(key);
  }
}
