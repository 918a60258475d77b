/** Verifies the WAL that a recovery has to replay, which is what the layers lack. It only reads the store. */
import { forEachLimited } from '../base/concurrency/all-done.ts';
import { isObjectError, ObjectStoreError } from '../object-store/object-store.ts';
import { epochToHex } from '../object-store/ownership.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { Batch, Piece, PieceEntry } from '../safekeeper/batches/batch-format.ts';
import { READS_AT_A_TIME, StoredBatches } from '../safekeeper/batches/stored-batches.ts';
import { INHERITANCE_PREFIX, readInheritance } from '../safekeeper/inherited/inheritance.ts';
import { decodeOffloaded, type OffloadedName } from '../safekeeper/offloaded-segment.ts';
import type { OffloadedWal } from '../safekeeper/offloaded-wal.ts';

export interface CheckedTimeline {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The LSN up to which the layers of the timeline's index are complete. */
  readonly layersLsn: Lsn;
}

export interface WalDamage {
  /** The corrupt objects. Without `timelineId`, it is unknown whose WAL is affected. */
  readonly corrupt: readonly { readonly name: string; readonly timelineId?: string }[];
  /** By timeline ID, where the intact WAL ends, and how far the WAL went. */
  readonly gaps: ReadonlyMap<string, { readonly endLsn: Lsn; readonly lostLsn: Lsn }>;
}

type Range = Pick<OffloadedName, 'fromLsn' | 'endLsn'>;

const LISTINGS_AT_A_TIME = 32;
const SEGMENTS_AT_A_TIME = 8;

export async function checkWal(wal: OffloadedWal, timelines: readonly CheckedTimeline[]): Promise<WalDamage> {
  const { store, epoch } = wal;
  if (await isCorrupt(readInheritance(store, epoch))) {
    return { corrupt: [{ name: INHERITANCE_PREFIX + epochToHex(epoch) }], gaps: new Map() };
  }
  // Batches come first, because a running owner moves WAL from them to segments.
  const batches = new IntactBatches(store, epoch);
  await batches.refresh();
  const heads = batches.known.flatMap(({ pieces }) => pieces.map(({ head }) => head));
  const batched = Map.groupBy(heads, ({ timelineId }) => timelineId);
  const written = await wal.timelineIds();
  const storedLsns = new Map<string, Lsn>();
  const needed: (OffloadedName & { readonly timelineId: string })[] = [];
  await forEachLimited(timelines, LISTINGS_AT_A_TIME, async (timeline) => {
    const { timelineId, layersLsn } = timeline;
    const segments = written.has(timelineId) ? await wal.list(timeline) : [];
    const reachedLsn = contiguousEnd(segments, layersLsn);
    const storedLsn = highestEnd(segments.filter(({ endLsn }) => endLsn <= reachedLsn));
    storedLsns.set(timelineId, storedLsn);
    const firstLsn = Math.min(storedLsn, layersLsn);
    if (highestEnd([...segments, ...(batched.get(timelineId) ?? [])]) <= firstLsn) return;
    for (const segment of segments) if (segment.endLsn >= firstLsn) needed.push({ ...segment, timelineId });
  });

  const corrupt = new Map<Range, WalDamage['corrupt'][number]>();
  await forEachLimited(needed, SEGMENTS_AT_A_TIME, async (segment) => {
    const { name } = segment;
    if (await isCorrupt(store.get(name).then((bytes) => decodeOffloaded(name, bytes)))) corrupt.set(segment, segment);
  });
  // What a corrupt segment has lost may still be in batches.
  for (const { timelineId } of corrupt.values()) storedLsns.set(timelineId!, 0);
  await forEachLimited(batches.known, READS_AT_A_TIME, async (batch) => {
    const pieces = batch.pieces.filter(({ head }) => head.endLsn > (storedLsns.get(head.timelineId) ?? Infinity));
    await batches.read(batch, pieces).catch((error: unknown) => {
      if (!isObjectError(error, 'not-found')) throw error;
    });
  });
  for (const [head, name] of batches.corruptPieces) corrupt.set(head, { name, timelineId: head.timelineId });

  const ranges = Map.groupBy([...needed, ...heads], ({ timelineId }) => timelineId);
  const gaps = timelines.flatMap(({ timelineId, layersLsn }) => {
    const all = ranges.get(timelineId) ?? [];
    const intact = all.filter((range) => !corrupt.has(range));
    const gap = { endLsn: contiguousEnd(intact, layersLsn), lostLsn: highestEnd(all) };
    return gap.lostLsn > gap.endLsn ? [[timelineId, gap] as const] : [];
  });
  return { corrupt: [...batches.corruptHeads.map((name) => ({ name })), ...corrupt.values()], gaps: new Map(gaps) };
}

/** Leaves out what is corrupt, so that the other pieces of a batch, and the other batches, can be used. */
export class IntactBatches extends StoredBatches {
  /** The pieces that `read` has left out, with the names of their batches. */
  readonly corruptPieces = new Map<Piece['head'], string>();

  get corruptHeads(): string[] {
    return super.damaged;
  }

  override get damaged(): string[] {
    return [];
  }

  override async read(batch: Batch, entries: readonly PieceEntry[]): Promise<Piece[]> {
    try {
      return await super.read(batch, entries);
    } catch (error) {
      if (!isObjectError(error, 'damaged')) throw error;
    }
    const pieces: Piece[] = [];
    if (entries.length === 1) this.corruptPieces.set(entries[0]!.head, batch.name);
    else for (const entry of entries) pieces.push(...(await this.read(batch, [entry])));
    return pieces;
  }
}

/** Returns the end of the WAL that follows `startLsn` without a gap. */
export function contiguousEnd(ranges: readonly Range[], startLsn: Lsn): Lsn {
  return ranges
    .toSorted((a, b) => a.fromLsn - b.fromLsn)
    .reduce((lsn, { fromLsn, endLsn }) => (fromLsn <= lsn ? Math.max(lsn, endLsn) : lsn), startLsn);
}

export function highestEnd(ranges: readonly Range[]): Lsn {
  return ranges.reduce((lsn, { endLsn }) => Math.max(lsn, endLsn), 0);
}

/** Rethrows the error of a segment's read, unless the segment is corrupt. The decoder's errors begin with its name. */
export function ignoreCorruption(error: unknown): undefined {
  if (error instanceof ObjectStoreError ? error.kind !== 'damaged' : !String(error).startsWith('Error: wal/'))
    throw error;
}

/** An object that has disappeared was superseded by a running owner. */
async function isCorrupt(read: Promise<unknown>): Promise<boolean> {
  try {
    await read;
    return false;
  } catch (error) {
    if (isObjectError(error, 'not-found')) return false;
    ignoreCorruption(error);
    return true;
  }
}
