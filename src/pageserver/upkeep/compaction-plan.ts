/**
 * Decides which layers to compact and when, from their sizes alone.
 *
 * Delta layers with the same LSN range form a *run*, and each flush creates one. A timeline's runs are consecutive in
 * LSN. A merge combines the newest `n` runs into one, starting at the oldest run that is no larger than all newer runs
 * together. Every remaining run is thus larger than all newer runs together. Sizes at least double from run to run, and
 * a value is rewritten about once per doubling of the history.
 *
 * Writes alone do not justify a merge of large runs. It would take CPU from the writers, and one merge of many runs is
 * cheaper than several merges of few. Under heavy ingest, a merge therefore waits for the first of these events:
 * - Reads have spent a good part of its cost on replaying records.
 * - Ingest has paused for as long as the merge will take.
 * - There are RUNS_TO_HURRY runs to merge.
 *
 * Invariant: when no merge is pending, there are at most RUNS_TO_MERGE - 1 + log2(total delta bytes / RUN_BYTES_MIN)
 * runs.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { LayerDescription, LayerKind } from '../layers/layer-format.ts';

/** The fewest sorted runs of layers that are worth compacting. */
export const RUNS_TO_MERGE = 4;
/** A compaction of this many sorted runs of layers starts without waiting for a pause in ingest. */
export const RUNS_TO_HURRY = 32;
/** From this many sorted runs of layers on, a compaction no longer yields the CPU to other processes. */
export const RUNS_TO_INSIST = 48;
/** If the newest sorted run of layers covers at least this much WAL, ingest counts as heavy. */
export const BUSY_RUN_BYTES = 16 * 1024 * 1024;
/** When a compaction is planned, a sorted run of layers that is smaller than this counts as having this size. */
export const RUN_BYTES_MIN = 1024 * 1024;

/** Runs that were never compacted are worth a merge if they cover this much WAL, however few they are. */
export const UNMERGED_WAL_BYTES_MAX = 192 * 1024 * 1024;
/** The approximate rate at which a merge consumes layer files. */
const MERGED_BYTES_PER_MS = 40_000;
/**
 * Each record that a read has replayed justifies the merge of this many bytes of layer files. That merge costs about
 * three times as much as the replay, but no query waits for it.
 */
export const MERGED_BYTES_PER_RECORD = 128;

export interface LayerRun {
  readonly lsnStart: Lsn;
  readonly lsnEnd: Lsn;
  readonly sizeBytes: number;
  readonly layers: readonly LayerDescription[];
}

/** Groups the delta layers into sorted runs (layers with the same LSN range), oldest first. */
export function deltaRuns(layers: readonly LayerDescription[]): LayerRun[] {
  return runsOf(layers, 'delta');
}

/**
 * Groups the image layers, which imports create, into sorted runs. Compaction can treat an image layer as a delta layer
 * whose changes all have one LSN.
 */
export function imageRuns(layers: readonly LayerDescription[]): LayerRun[] {
  return runsOf(layers, 'image');
}

function runsOf(layers: readonly LayerDescription[], kind: LayerKind): LayerRun[] {
  const runs = new Map<Lsn, LayerDescription[]>();
  for (const layer of layers) {
    if (layer.kind !== kind) continue;
    const run = runs.get(layer.lsnStart);
    if (run === undefined) runs.set(layer.lsnStart, [layer]);
    else run.push(layer);
  }
  return [...runs.values()]
    .map((run) => ({
      lsnStart: run[0]!.lsnStart,
      lsnEnd: run[0]!.lsnEnd,
      sizeBytes: run.reduce((sum, layer) => sum + layer.sizeBytes, 0),
      layers: run,
    }))
    .sort((a, b) => a.lsnStart - b.lsnStart);
}

/** Returns the sorted runs of layers to compact, oldest first, or undefined if there are too few to be worth it. */
export function planMerge(runs: readonly LayerRun[]): readonly LayerRun[] | undefined {
  let newerBytes = 0;
  let first = runs.length;
  for (let i = runs.length - 1; i >= 0; i--) {
    const sizeBytes = Math.max(runs[i]!.sizeBytes, RUN_BYTES_MIN);
    if (sizeBytes <= newerBytes) first = i;
    newerBytes += sizeBytes;
  }
  return runs.length - first >= RUNS_TO_MERGE ? runs.slice(first) : undefined;
}

/**
 * Returns the consecutive sorted runs of layers to compact so that reads at `lsn` find page images: from the first to
 * the last run that starts at or before `lsn` and was never compacted.
 */
export function planImages(runs: readonly LayerRun[], lsn: Lsn): readonly LayerRun[] | undefined {
  const isWanted = (run: LayerRun): boolean => run.lsnStart <= lsn && lacksImages(run);
  const first = runs.findIndex(isWanted);
  return first < 0 ? undefined : runs.slice(first, runs.findLastIndex(isWanted) + 1);
}

/** Returns the runs whose merge is due: those of `planMerge`, or else large ones that lack page images. */
export function planUpkeep(runs: readonly LayerRun[]): readonly LayerRun[] | undefined {
  const unmerged = runs.slice(runs.findLastIndex((run) => !lacksImages(run)) + 1);
  const walBytes = unmerged.reduce((sum, { lsnStart, lsnEnd }) => sum + lsnEnd - lsnStart, 0);
  return planMerge(runs) ?? (walBytes >= UNMERGED_WAL_BYTES_MAX ? unmerged : undefined);
}

function lacksImages({ layers }: LayerRun): boolean {
  return layers.every(({ revision = 0 }) => revision === 0);
}

/** Returns true if compacting these sorted runs of layers should wait until the timeline's ingest slows down. */
export function mayWait(runs: readonly LayerRun[]): boolean {
  const { lsnStart, lsnEnd } = runs.at(-1)!;
  return runs.length < RUNS_TO_HURRY && lsnEnd - lsnStart >= BUSY_RUN_BYTES;
}

export function bytesOf(runs: readonly LayerRun[]): number {
  return runs.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
}

/** Estimates how long a merge of these runs takes. */
export function mergeMsOf(runs: readonly LayerRun[]): number {
  return bytesOf(runs) / MERGED_BYTES_PER_MS;
}

/** Returns true if reads that have replayed `recordCount` records justify a merge of these runs. */
export function isPaidByReads(runs: readonly LayerRun[], recordCount: number): boolean {
  return recordCount * MERGED_BYTES_PER_RECORD >= bytesOf(runs);
}

/** Returns the most sorted runs of layers that can exist when no compaction is pending. */
export function runCountMax(deltaBytes: number): number {
  return RUNS_TO_MERGE + Math.ceil(Math.log2(Math.max(1, deltaBytes / RUN_BYTES_MIN)));
}
