/**
 * Keeps disk space for production, by stopping the writes of the other branches that consume it. It applies the
 * decision of stop-decision.ts to the counts of branch-usage.ts, and the shim enforces the result (write-limit.ts).
 *
 * While the disks have plenty of room, this only reads their free space. Otherwise, every non-production compute has a
 * limit that applies at the floor, so that the floor holds even if this process is too busy to react.
 */
import { statSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ComputeSpec } from '../../api/control.ts';
import { addressesOf, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import type { StoppedBranch } from '../../api/settings/host-resources.ts';
import { type DiskSpace, readDiskSpace, SHORT_FACTOR } from '../../base/disk/disk-space.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { Logger } from '../../base/log.ts';
import { counters } from '../../base/metrics.ts';
import type { BaseCompute } from '../../compute/base-compute.ts';
import type { WriteLimit } from '../../compute/process/write-limit.ts';
import { BranchUsage, type MeasuredCompute, type Usage } from './branch-usage.ts';
import type { CacheSizes } from './cache-sizes.ts';
import { decideStops, hasPlenty, isBelow } from './stop-decision.ts';

type GuardedCompute = BaseCompute & MeasuredCompute;

export interface DiskGuardOptions {
  readonly dataDirectory: string;
  readonly computesDir: string;
  readonly computes: ReadonlyMap<string, GuardedCompute>;
  readonly sizes: CacheSizes;
  /** How many copies of WAL storage keeps on the disk of the data directory. 0 if storage is on other hosts. */
  readonly walCopies: () => number;
  /** Resolves to whether storage has WAL of the timeline, so that a start creates no files there. */
  readonly hasWal: (timelineId: string) => Promise<boolean>;
  readonly log: Logger;
}

interface Disk {
  readonly path: string;
  readonly hasCaches: boolean;
  readonly hasData: boolean;
}

interface Stop {
  readonly usage: Usage;
  /** False if the branch has consumed little, and is stopped only because the disk has reached the floor. */
  isCause: boolean;
  /** The branch's lowest use since it was stopped, or since its sessions were last terminated. */
  lowestBytes: number;
  /** The branch's lowest use since it was stopped and a disk has been below the floor. */
  floorBytes: number;
  wasKilled: boolean;
}

const INTERVAL_MS = 200;
/** The interval while the disks have plenty of room, and more than a branch can fill in a few seconds. */
const SLOW_INTERVAL_MS = 1_000;
const SLOW_FREE_BYTES = 8 * 1024 ** 3;
/** Computes are measured when the free space has changed by this much, and otherwise every `MEASURE_AGAIN_MS`. */
const STEP_BYTES = 4 * 1024 ** 2;
const MEASURE_AGAIN_MS = 30_000;
/** A branch that has consumed less than this is not the cause of a shortage. One WAL segment is half of it. */
const CAUSE_BYTES_MIN = 32 * 1024 ** 2;
/**
 * Some statements use space without passing a check of the shim: they write only WAL, notifications or small files.
 * All stopped branches together may grow by this much, before the sessions of the one that grew most are terminated.
 */
const OVERRUN_BYTES = 96 * 1024 ** 2;
/**
 * Below the floor, they may grow only by this share of the required space, before the computes of the one that grew
 * most are stopped. Terminating sessions is not enough there, because a writer can reconnect or be restarted.
 */
const FLOOR_OVERRUN_SHARE = 0.25;
/** Below this multiple of the required space, even the WAL of a first start is too much. */
const LAST_FACTOR = 1.5;

const RESUMES = 'Writes resume automatically when the disk has space.';
const AS_CAUSE: WriteLimit = {
  when: 'always',
  message: 'cannot write because this branch is filling the disk, and the remaining space is reserved for production',
  hint:
    'Write less data, drop unlogged tables and replication slots, or delete this branch with ' +
    `"strata branches delete --now". ${RESUMES}`,
};
const AT_FLOOR: WriteLimit = {
  when: 'short',
  message: 'cannot write because the disk is nearly full, and the remaining space is reserved for production',
  hint: `Free some space, or delete unused branches with "strata branches delete --now". ${RESUMES}`,
};

const stopCount = counters('strata_disk_stops_total', 'Times that a branch was stopped to keep disk space free').of();

export class DiskGuard {
  readonly #options: DiskGuardOptions;
  readonly #disks: readonly Disk[];
  readonly #usage: BranchUsage;
  /** By timeline ID. */
  readonly #stops = new Map<string, Stop>();
  readonly #closing = new AbortController();
  readonly #guarding: Promise<void>;
  #isWatching = false;
  #intervalMs = INTERVAL_MS;
  #measuredFreeBytes: readonly number[] = [];

  constructor(options: DiskGuardOptions) {
    const { dataDirectory, computesDir } = options;
    const deviceOf = (path: string) => statSync(path, { throwIfNoEntry: false })?.dev;
    const isOneDisk = deviceOf(dataDirectory) === deviceOf(computesDir);
    this.#options = options;
    this.#disks = [
      { path: dataDirectory, hasData: true, hasCaches: isOneDisk },
      ...(isOneDisk ? [] : [{ path: computesDir, hasData: false, hasCaches: true }]),
    ];
    this.#usage = new BranchUsage(options.sizes);
    this.#guarding = this.#keepGuarding();
  }

  get stopped(): StoppedBranch[] {
    return Array.from(this.#stops.values(), ({ usage, isCause }) => this.#describe(usage, isCause));
  }

  /** Throws `disk-full` if the compute's start alone would use space that production needs. */
  async admit({ isProduction, hasNoClients, timelineId }: ComputeSpec): Promise<void> {
    if (!this.#isWatching || isProduction !== false || hasNoClients) return;
    const wasKilled = this.#stops.get(timelineId)?.wasKilled === true;
    if (!this.#disks.some(({ path }) => isBelow(wasKilled ? SHORT_FACTOR : LAST_FACTOR, readDiskSpace(path)))) return;
    if (!wasKilled && (await this.#options.hasWal(timelineId))) return;
    throw new StrataError(
      'disk-full',
      'cannot start the branch because the remaining disk space is reserved for production: ' +
        'free some space, or delete unused branches with "strata branches delete --now"',
    );
  }

  /** Call when the endpoint's compute has started, or its `isProduction` has changed. */
  noteChange(endpointId: string): void {
    const compute = this.#options.computes.get(endpointId);
    if (compute === undefined || !this.#isWatching) return;
    if (compute.isProduction) this.forget(compute.timelineId);
    this.#limit(compute);
  }

  /** Call when the timeline's data is deleted. */
  forget(timelineId: string): void {
    this.#usage.forget(timelineId);
    this.#stops.delete(timelineId);
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await this.#guarding;
  }

  async #keepGuarding(): Promise<void> {
    const timer = { signal: this.#closing.signal, ref: false };
    do {
      await this.#check().catch((err: unknown) => this.#options.log.warn({ err }, 'could not check the disk usage'));
    } while (await sleep(this.#intervalMs, true, timer).catch(() => false));
  }

  async #check(): Promise<void> {
    const read = (): DiskSpace[] => this.#disks.map(({ path }) => readDiskSpace(path));
    const spaces = read();
    const wasWatching = this.#isWatching;
    this.#isWatching = !spaces.every(hasPlenty);
    const isSlow = !this.#isWatching && spaces.every(({ freeBytes }) => freeBytes > SLOW_FREE_BYTES);
    this.#intervalMs = isSlow ? SLOW_INTERVAL_MS : INTERVAL_MS;
    if (!this.#isWatching && !wasWatching) return;
    if (this.#isWatching) await this.#measure(spaces.map(({ freeBytes }) => freeBytes));
    this.#decide(read());
    if (!this.#isWatching) this.#usage.clear();
    for (const compute of this.#options.computes.values()) this.#limit(compute);
  }

  #yielding(): GuardedCompute[] {
    return [...this.#options.computes.values()].filter(({ isProduction }) => !isProduction);
  }

  async #measure(freeBytes: readonly number[]): Promise<void> {
    const hasChanged = freeBytes.some((bytes, at) => Math.abs(bytes - (this.#measuredFreeBytes[at] ?? 0)) > STEP_BYTES);
    if (hasChanged) this.#measuredFreeBytes = freeBytes;
    this.#usage.follow(this.#yielding());
    this.#usage.age(this.#stops);
    await this.#usage.measure(hasChanged ? 0 : MEASURE_AGAIN_MS);
  }

  #decide(spaces: readonly DiskSpace[]): void {
    const { log } = this.#options;
    const running = Map.groupBy(this.#yielding(), ({ timelineId }) => timelineId);
    /** For each branch that must stop, whether it is a cause. */
    const decided = new Map<Usage, boolean>();
    for (const [at, disk] of this.#isWatching ? this.#disks.entries() : []) {
      const consumers = this.#usage.all.map((usage) => ({
        ...{ usage, usedBytes: this.#bytesOn(disk, usage) },
        ...{ isRunning: running.has(usage.timelineId), isStopped: this.#stops.has(usage.timelineId) },
      }));
      for (const { usage, usedBytes, isRunning } of decideStops(consumers, spaces[at]!)) {
        if (usedBytes >= CAUSE_BYTES_MIN) decided.set(usage, true);
        else if (isRunning && !decided.has(usage) && isBelow(SHORT_FACTOR, spaces[at]!)) decided.set(usage, false);
      }
    }
    for (const [timelineId, { usage }] of this.#stops) {
      if (decided.has(usage)) continue;
      this.#stops.delete(timelineId);
      if (running.has(timelineId)) log.info({ branchId: usage.branchId }, 'the branch can write again');
    }
    const short = spaces.find((space) => isBelow(SHORT_FACTOR, space));
    for (const [usage, isCause] of decided) {
      const stop = this.#stops.get(usage.timelineId) ?? this.#stop(usage, isCause, spaces);
      stop.isCause = isCause;
      stop.lowestBytes = Math.min(stop.lowestBytes, this.#usedBytes(usage));
      stop.floorBytes = Math.min(short ? stop.floorBytes : Infinity, this.#usedBytes(usage));
    }
    const allowedBytes = short ? Math.max(CAUSE_BYTES_MIN, FLOOR_OVERRUN_SHARE * short.requiredBytes) : OVERRUN_BYTES;
    const overruns = [...this.#stops.values()]
      .filter(({ usage }) => running.has(usage.timelineId))
      .map((stop) => ({ stop, bytes: this.#usedBytes(stop.usage) - (short ? stop.floorBytes : stop.lowestBytes) }))
      .sort((a, b) => b.bytes - a.bytes);
    if (overruns.reduce((sum, { bytes }) => sum + bytes, 0) <= allowedBytes) return;
    const { stop } = overruns[0]!;
    this.#endOverrun(stop, running.get(stop.usage.timelineId)!, short !== undefined);
  }

  #stop(usage: Usage, isCause: boolean, spaces: readonly DiskSpace[]): Stop {
    const stop = { usage, isCause, lowestBytes: Infinity, floorBytes: Infinity, wasKilled: false };
    this.#stops.set(usage.timelineId, stop);
    stopCount.value++;
    const { branchId, usedBytes } = this.#describe(usage, isCause);
    const free = formatBytes(Math.min(...spaces.map(({ freeBytes }) => freeBytes)));
    const message = 'stopped the writes of a branch to keep disk space for production';
    this.#options.log.warn({ branchId, used: formatBytes(usedBytes), free }, message);
    return stop;
  }

  #endOverrun(stop: Stop, computes: readonly GuardedCompute[], isBelowFloor: boolean): void {
    const { log } = this.#options;
    const { branchId } = stop.usage;
    stop.lowestBytes = stop.floorBytes = this.#usedBytes(stop.usage);
    if (isBelowFloor) {
      stop.wasKilled = true;
      for (const compute of computes) compute.die('the branch kept writing to a nearly full disk');
      return;
    }
    log.warn({ branchId }, 'terminating the active sessions of a stopped branch that keeps writing');
    for (const compute of computes) {
      compute.endActiveSessions().catch((err: unknown) => log.warn({ branchId, err }, 'could not terminate sessions'));
    }
  }

  #limit(compute: GuardedCompute): void {
    const isCause = this.#stops.get(compute.timelineId)?.isCause === true;
    compute.writeLimits.setDisk(
      this.#isWatching && !compute.isProduction ? (isCause ? AS_CAUSE : AT_FLOOR) : undefined,
    );
  }

  #bytesOn({ hasCaches, hasData }: Omit<Disk, 'path'>, { walBytes, cacheBytes, logBytes }: Usage): number {
    return (hasCaches ? cacheBytes : 0) + (hasData ? walBytes * this.#options.walCopies() + logBytes : 0);
  }

  #usedBytes(usage: Usage): number {
    return Math.round(this.#bytesOn({ hasCaches: true, hasData: true }, usage));
  }

  #describe(usage: Usage, isCause: boolean): StoppedBranch {
    const usedBytes = this.#usedBytes(usage);
    const storedBytes = Math.round(this.#bytesOn({ hasCaches: false, hasData: true }, usage));
    return { branchId: usage.branchId, timelineId: usage.timelineId, isCause, usedBytes, storedBytes };
  }
}

/** How often a host with all storage services stores WAL: each safekeeper, the object store and the layers. */
export function walCopiesOf(safekeepers: SafekeeperDirectory): number {
  return addressesOf(safekeepers.current).length + 2;
}
