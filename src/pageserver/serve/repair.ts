/**
 * Restores layers that are corrupt or not on disk. The object store is tried first. If it has no intact copy, a delta
 * layer is rebuilt from the WAL of its LSN range, provided that the safekeepers still have that WAL.
 *
 * A rebuild creates a *shadow* timeline that branches just below the layer's run, and ingests the same WAL again. The
 * shadow's layers then replace the whole run. The result is exactly what ingest produced originally, so a corrupt layer
 * index or a missing file is repaired in the same way as a corrupt block. Image layers come from imports and cannot be
 * rebuilt from WAL. Neither can a run if the history below it has been garbage-collected.
 *
 * A crash may leave the shadow's directory, `<timeline id>.repair`, or unreferenced layers. Startup removes both.
 */

import { rename, rm } from 'node:fs/promises';
import { basename, dirname } from 'node:path';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { hasChanged, timeLimitSignal } from '../../base/time-limit.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { WalReader } from '../../postgres/wal/reader.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { deltaRuns } from '../upkeep/compaction-plan.ts';
import type { LayerRun } from '../upkeep/compaction-plan.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import { Ingest } from '../ingest/ingest.ts';
import { LayerAbsentError, LayerCorruptError } from '../layers/block.ts';
import { checkLayer } from '../layers/check-layer.ts';
import { syncDirectory } from '../../base/disk/durable-file.ts';
import { layerPath } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { isObjectError } from '../../object-store/object-store.ts';
import { fetchWanted, fetchWhole } from '../remote/layer-fetch.ts';
import type { Remotes } from '../remote/remote.ts';
import type { OnStep } from '../step.ts';
import { noteRepairProgress } from '../timeline/repair-progress.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { Timelines } from '../store/timelines.ts';
import { isTransient } from '../transient-error.ts';

export interface RepairsOptions {
  readonly timelines: Timelines;
  /** The object store, if one is configured. */
  readonly remote?: Remotes;
  /** Streams the timeline's WAL from an LSN, from any source that has it. The stream may never end. */
  readonly walOf: (timeline: Timeline, fromLsn: Lsn, signal: AbortSignal) => AsyncIterable<WalPiece>;
  /** For a layer of at least this size, a read downloads only the byte ranges that it needs. */
  readonly piecesFromBytes?: number;
  readonly log: Logger;
  readonly onStep?: OnStep;
}

export interface WalPiece {
  readonly lsn: Lsn;
  readonly bytes: Buffer;
}

const REPAIR_TIMEOUT_MS = 30 * 60_000;
/** How long a failed repair is remembered before the layer is tried again. */
const FAILURE_CACHE_MS = 60_000;
/**
 * How long to wait before retrying a layer repair after a transient failure of the object store, a safekeeper or the
 * disk. The delay is short because the timeline's ingest might be waiting for the repair.
 */
const TRANSIENT_FAILURE_CACHE_MS = 1_000;

export class Repairs {
  readonly #options: RepairsOptions;
  /** The repairs that are running or have recently failed, by file. */
  readonly #repairs = new Map<string, Promise<void>>();
  /**
   * The total WAL bytes that all layer rebuilds have ingested. Growth of this counter shows that rebuilding is making
   * progress. All rebuilds share it, so that a rebuild that is waiting for another one does not look stalled.
   */
  #rebuiltWalBytes = 0;

  constructor(options: RepairsOptions) {
    this.#options = options;
  }

  /** Resolves when the layer has been restored. Rejects with the reason if it cannot be. */
  repair(damage: LayerCorruptError): Promise<void> {
    const { file } = damage;
    let repair = this.#repairs.get(file);
    if (repair === undefined) {
      repair = this.#repair(damage);
      this.#repairs.set(file, repair);
      repair.then(
        () => this.#repairs.delete(file),
        (error: unknown) => {
          const retainedMs = isTransient(error) ? TRANSIENT_FAILURE_CACHE_MS : FAILURE_CACHE_MS;
          setTimeout(() => this.#repairs.delete(file), retainedMs).unref();
        },
      );
    }
    return repair;
  }

  /** Starts to download missing layer data. Failures are left to the `repair` of a read that needs the data. */
  prefetch(absent: LayerAbsentError): void {
    const { timelines, remote, piecesFromBytes } = this.#options;
    const timeline = timelines.find(basename(dirname(absent.file)));
    const layer = timeline?.isStopped === false ? timeline.findLayer(absent.file) : undefined;
    if (remote === undefined || timeline === undefined || layer === undefined) return;
    const fetch = async (): Promise<boolean> =>
      fetchWanted(remote.of(timeline), timeline, layer, absent, piecesFromBytes);
    fetch().catch(() => {});
  }

  /**
   * Forgets a timeline's failed layer repairs when it is loaded again, because they date from the last time that this
   * pageserver served it.
   */
  forget({ directory }: Timeline): void {
    for (const file of this.#repairs.keys()) if (dirname(file) === directory) this.#repairs.delete(file);
  }

  /**
   * Restores a corrupt or missing layer by downloading the whole layer from the object store. Unlike `repair`, it never
   * rebuilds the layer from WAL.
   */
  async fetch(damage: LayerCorruptError): Promise<void> {
    const timeline = this.#options.timelines.get(basename(dirname(damage.file)));
    if (!(await this.#fetch(timeline, damage, fetchWhole))) throw damage;
  }

  /**
   * Downloads a corrupt or missing layer. Returns true if the object store supplied it, and false if it must be rebuilt
   * from WAL. Rejects instead if the layer is merely missing locally and the download fails transiently, because a
   * retry will make a rebuild unnecessary.
   */
  async #fetch(timeline: Timeline, damage: LayerCorruptError, how: typeof fetchWanted): Promise<boolean> {
    const layer = timeline.findLayer(damage.file);
    if (layer === undefined) return true; // The timeline no longer has this layer, so there is nothing to download.
    const { log } = this.#options;
    const remote = this.#options.remote?.of(timeline);
    const { timelineId } = timeline;
    const isAbsent = damage instanceof LayerAbsentError;
    try {
      if (remote === undefined || !(await how(remote, timeline, layer, damage, this.#options.piecesFromBytes)))
        return false;
      // If the local layer was corrupt, verify the downloaded copy too. The layer may already have been corrupt when it
      // was uploaded.
      if (!isAbsent) await checkLayer(damage.file);
    } catch (error) {
      if (timeline.isDetached || (isAbsent && isObjectError(error, 'transient'))) throw error;
      log.error({ timelineId, file: damage.file, err: error }, 'could not fetch the layer from the object store');
      return false;
    }
    if (!isAbsent) log.info({ timelineId, file: damage.file }, 'the layer was fetched from the object store');
    return true;
  }

  async #repair(damage: LayerCorruptError): Promise<void> {
    const { timelines, log } = this.#options;
    const { file } = damage;
    const timeline = timelines.get(basename(dirname(file)));
    const { timelineId } = timeline;
    const isAbsent = damage instanceof LayerAbsentError;
    if (!isAbsent) log.error({ timelineId, file, offset: damage.offset, reason: damage.message }, 'a layer is corrupt');
    if (await this.#fetch(timeline, damage, fetchWanted)) return;
    if (isAbsent) log.error({ timelineId, file }, 'a layer is missing from both the local disk and the object store');
    try {
      const stopped = timeLimitSignal({
        step: `rebuilding layer ${file}`,
        limitMs: REPAIR_TIMEOUT_MS,
        isProgressing: hasChanged(() => this.#rebuiltWalBytes),
        outcome: 'it was cancelled; try again',
      });
      await timelines.compaction.exclusively(async () => {
        const giveUp = new AbortController();
        const signal = AbortSignal.any([stopped, giveUp.signal]);
        await timeline.inBackground(
          () => this.#rebuildWithOlder(file, signal),
          () => giveUp.abort(),
        );
      });
      log.info({ timelineId, file }, 'the layer was rebuilt from WAL');
    } catch (error) {
      log.error({ timelineId, file, err: error }, 'could not repair the layer');
      if (!isAbsent) throw error;
      const reason = error instanceof Error ? error.message : String(error);
      const message =
        `${damage.message}; the object store does not have it either, ` + `and it could not be rebuilt: ${reason}`;
      throw new StrataError(isTransient(error) ? 'unavailable' : 'internal', message, { cause: error });
    }
  }

  /**
   * Rebuilds a layer. Re-ingesting WAL reads older layers, so any of those that are corrupt or missing are restored
   * first.
   */
  async #rebuildWithOlder(file: string, signal: AbortSignal): Promise<void> {
    const files = [file];
    const fetched = new Set(files);
    const fetchOnce: FetchOnce = async (damage) => {
      if (fetched.has(damage.file)) return false;
      fetched.add(damage.file);
      const timeline = this.#options.timelines.get(basename(dirname(damage.file)));
      return this.#fetch(timeline, damage, fetchWhole);
    };
    for (let last = files.at(-1); last !== undefined; last = files.at(-1)) {
      try {
        await this.#rebuild(last, fetchOnce, signal);
        files.pop();
      } catch (error) {
        if (!(error instanceof LayerCorruptError)) throw error;
        if (await fetchOnce(error)) continue;
        if (files.includes(error.file)) throw error;
        files.push(error.file);
      }
    }
  }

  async #rebuild(file: string, fetchOnce: FetchOnce, signal: AbortSignal): Promise<void> {
    const timeline = this.#options.timelines.get(basename(dirname(file)));
    const damaged = timeline.index.layers.find((layer) => layerPath(timeline.directory, layer) === file);
    if (damaged === undefined) return; // The timeline no longer has this layer, so there is nothing to rebuild.
    const run = deltaRuns(timeline.index.layers).find((each) => each.layers.includes(damaged));
    if (run === undefined)
      throw new StrataError('internal', `${file} is an image layer, which cannot be rebuilt from WAL`);
    const fromLsn = run.lsnStart - 1;
    if (fromLsn < timeline.index.startLsn && timeline.ancestor !== undefined) {
      throw new StrataError(
        'internal',
        `${file} has the catalogs of a major upgrade, which cannot be rebuilt from WAL`,
      );
    }
    timeline.assertReadable(fromLsn);
    const { timelines, onStep } = this.#options;
    const shadow = await timelines.makeShadow(timeline, fromLsn);
    try {
      onStep?.('shadow made');
      await this.#ingest(timeline, shadow, run.lsnEnd - 1, fetchOnce, signal);
      await shadow.flush();
      onStep?.('shadow flushed');
      const made = await takeOver(shadow, timeline, run, onStep);
      onStep?.('layers taken over');
      await timeline.replaceLayers(run.layers, made);
    } finally {
      await shadow.close();
      await rm(shadow.directory, { recursive: true, force: true });
      onStep?.('shadow removed');
    }
  }

  /**
   * Ingests the timeline's WAL again, into the temporary timeline that rebuilds its layers, up to `endLsn`, which is
   * the end of a record.
   */
  async #ingest(
    timeline: Timeline,
    shadow: Timeline,
    endLsn: Lsn,
    fetchOnce: FetchOnce,
    signal: AbortSignal,
  ): Promise<void> {
    const repair = async (damage: LayerCorruptError): Promise<void> => {
      if (!(await fetchOnce(damage))) throw damage;
    };
    const reader = new WalReader(shadow.lastRecordLsn, timeline.pgVersion);
    let ingest: Ingest | undefined;
    const ingestRecord = async (record: WalRecord): Promise<void> => {
      // Do not store `unseenXid` in the checkpoint state. The layers after the repaired range may not update it,
      // which would leave it stale.
      const current = ingest ?? new Ingest(shadow, undefined, false);
      // An `Ingest` is unusable after an aborted record, so keep it only if this record succeeds.
      ingest = undefined;
      const preparing = current.prepare(record, { signal, repair });
      if (preparing !== undefined) await preparing;
      current.ingest(record);
      ingest = current;
    };
    for await (const { lsn, bytes } of this.#options.walOf(timeline, shadow.lastRecordLsn, signal)) {
      reader.push(lsn, bytes);
      this.#rebuiltWalBytes += bytes.length;
      noteRepairProgress();
      while (shadow.lastRecordLsn < endLsn) {
        const record = reader.next();
        if (record === undefined) break;
        await whenCached(() => ingestRecord(record));
        shadow.freezeIfFull();
      }
      if (shadow.lastRecordLsn >= endLsn) break;
      await shadow.writable();
    }
    if (shadow.lastRecordLsn === endLsn) return;
    const where = `WAL was found up to ${formatLsn(shadow.lastRecordLsn)}, but is needed up to ${formatLsn(endLsn)}`;
    throw new StrataError('unavailable', `could not rebuild the layer: ${where}`);
  }
}

/**
 * A function that downloads a layer from the object store, at most once per layer file. It returns true if the object
 * store had the layer.
 */
type FetchOnce = (damage: LayerCorruptError) => Promise<boolean>;

/**
 * Durably moves the rebuilt layers from the repair's temporary timeline into the real timeline's directory, with a new
 * revision number in their names.
 */
async function takeOver(
  shadow: Timeline,
  timeline: Timeline,
  run: LayerRun,
  onStep: OnStep | undefined,
): Promise<LayerDescription[]> {
  const revision = 1 + Math.max(...run.layers.map((layer) => layer.revision ?? 0));
  const made: LayerDescription[] = [];
  for (const layer of shadow.index.layers) {
    const description = { ...layer, revision };
    await rename(layerPath(shadow.directory, layer), layerPath(timeline.directory, description));
    made.push(description);
    onStep?.('layer taken over');
  }
  await syncDirectory(timeline.directory);
  return made;
}
