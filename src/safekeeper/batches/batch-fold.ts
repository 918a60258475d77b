/**
 * Copies WAL that only batches have into ordinary segments, when the safekeepers that would have uploaded those are
 * lost. Folding can be interrupted and repeated.
 */
import pRetry from 'p-retry';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { historyUpTo } from '../../consensus/term-history.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import { type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import type { OffloadedWal } from '../offloaded-wal.ts';
import { type Batch, corruptBatchError, isAbandoned, type Piece } from './batch-format.ts';
import { READS_AT_A_TIME, type StoredBatches } from './stored-batches.ts';

const ATTEMPTS = 5;
const WRITES_AT_A_TIME = 8;

/**
 * Folds the timelines in `ingestedLsns`, which gives the LSN up to which each has pages. WAL after a gap is left out,
 * unless those pages bridge the gap. Returns the batches that were considered.
 */
export async function foldBatches(
  wal: OffloadedWal,
  batches: StoredBatches,
  ingestedLsns: ReadonlyMap<string, Lsn>,
): Promise<Batch[]> {
  const list = async (): Promise<Batch[]> => {
    await batches.refresh();
    const { known, damaged } = batches;
    if (damaged.length > 0) throw corruptBatchError(damaged[0]!);
    return known;
  };
  let known = await list();
  await pRetry(() => fold(wal, batches, known, ingestedLsns), {
    retries: ATTEMPTS - 1,
    minTimeout: 0,
    shouldRetry: async ({ error }) => {
      // A running safekeeper deletes a batch once its WAL is in segments or in a newer batch.
      if (!isObjectError(error, 'not-found')) return false;
      known = await list();
      return true;
    },
  });
  return known;
}

async function fold(
  wal: OffloadedWal,
  batches: StoredBatches,
  known: readonly Batch[],
  ingestedLsns: ReadonlyMap<string, Lsn>,
): Promise<void> {
  const heads = new Map(known.flatMap(({ pieces }) => pieces.map(({ head }) => [head.timelineId, head] as const)));
  const storedLsns = new Map<string, Lsn>();
  await forEachLimited(ingestedLsns, READS_AT_A_TIME, async ([timelineId, ingestedLsn]) => {
    const head = heads.get(timelineId);
    if (head === undefined) return;
    let storedLsn = 0;
    for (const { fromLsn, endLsn } of await wal.list(head))
      if (fromLsn <= Math.max(storedLsn, ingestedLsn)) storedLsn = Math.max(storedLsn, endLsn);
    storedLsns.set(timelineId, storedLsn);
  });
  const pieces: Piece[] = [];
  await forEachLimited(known, READS_AT_A_TIME, async (batch) => {
    const needed = batch.pieces.filter(({ head }) => head.endLsn > (storedLsns.get(head.timelineId) ?? Infinity));
    pieces.push(...(await batches.read(batch, needed)));
  });
  const byTimeline = Map.groupBy(pieces, ({ head }) => head.timelineId);
  await forEachLimited(byTimeline, WRITES_AT_A_TIME, async ([timelineId, own]) => {
    const storedLsn = storedLsns.get(timelineId)!;
    const last = storedLsn === 0 ? undefined : await wal.find(own[0]!.head, storedLsn - 1);
    const history = [...(last?.history ?? []), ...own.flatMap(({ head }) => head.history)];
    const valid = own.filter(({ head }) => !isAbandoned(head, history));
    // An object must begin with its segment, so the last one is extended if it is partial.
    const isPartial = last !== undefined && segmentOffset(storedLsn) !== 0;
    if (isPartial) valid.push({ head: last, bytes: last.bytes });
    const run = join(valid, isPartial ? last.fromLsn : storedLsn, ingestedLsns.get(timelineId)!);
    if (run !== undefined && run.head.endLsn > storedLsn) await putSegments(wal, run);
  });
}

/** Joins pieces into contiguous WAL that begins at `startLsn`, or after a gap that ends by `ingestedLsn`. */
function join(pieces: readonly Piece[], startLsn: Lsn, ingestedLsn: Lsn): Piece | undefined {
  let [fromLsn, endLsn] = [startLsn, startLsn];
  let parts: Buffer[] = [];
  let last: Piece | undefined;
  for (const piece of pieces.toSorted((a, b) => a.head.fromLsn - b.head.fromLsn)) {
    const { head, bytes } = piece;
    if (head.fromLsn > Math.max(endLsn, ingestedLsn)) break;
    if (head.fromLsn > endLsn) [fromLsn, endLsn, parts] = [head.fromLsn, head.fromLsn, []];
    if (head.endLsn <= endLsn) continue;
    parts.push(bytes.subarray(endLsn - head.fromLsn));
    [endLsn, last] = [head.endLsn, piece];
  }
  return last && { head: { ...last.head, fromLsn }, bytes: Buffer.concat(parts) };
}

async function putSegments(wal: OffloadedWal, { head, bytes }: Piece): Promise<void> {
  for (let fromLsn = head.fromLsn; fromLsn < head.endLsn;) {
    const endLsn = Math.min(head.endLsn, segmentStart(fromLsn) + WAL_SEGMENT_SIZE);
    const part = bytes.subarray(fromLsn - head.fromLsn, endLsn - head.fromLsn);
    await wal.add({ ...head, fromLsn, endLsn, history: historyUpTo(head.history, endLsn - 1), bytes: part });
    fromLsn = endLsn;
  }
}
