/**
 * Pure functions that derive a compute's memory settings. docs/operations/sizing.md states the rules for users.
 *
 * Unused shared buffers are not free: Postgres initializes a header and a hash entry for each at every start, and scans
 * all headers at each checkpoint, DROP and TRUNCATE. A compute therefore gets more than the base only if its size, its
 * data or its user calls for them. The other settings are upper bounds that cost nothing until a statement needs them.
 * They do not depend on the data, so they also suit a database that is loaded after its compute has started.
 */
import { BYTES_PER_CU } from '../../api/settings/compute-sizes.ts';
import { BASE_BUFFERS_BYTES, BUFFERS_SHARE_MAX } from '../../api/settings/shared-buffers.ts';
import { WORKER_PROCESSES_MAX } from '../process/settings.ts';

export interface SizeRange {
  readonly leastCu: number;
  readonly greatestCu: number;
}

export interface Demand {
  /** Undefined if the endpoint has no size. */
  readonly size: SizeRange | undefined;
  readonly isProduction: boolean;
  /** The value of `shared_buffers` that a user has set. */
  readonly chosenBytes: number | undefined;
  readonly dataBytes: number;
}

export interface Host {
  readonly totalBytes: number;
  /** The memory limit of all computes, but no more than the default for `totalBytes`. */
  readonly limitBytes: number;
  readonly cpuCount: number;
  /** The free space of the file system that has the shared memory of parallel operations. */
  readonly segmentBytes: number;
  /** The disk space that the computes' caches could still take. */
  readonly diskBytes: number;
}

/** What the other computes of a host hold. A compute's *extra* buffers are those beyond the base. */
export interface Occupancy {
  readonly productionExtraBytes: number;
  readonly otherExtraBytes: number;
  /** The memory that the compute could take without exceeding the limit or the available memory. */
  readonly roomBytes: number;
}

const MB = 1024 ** 2;
const GB = 1024 * MB;
/** The memory of a size that does not count for its buffers. The smallest size thus gets the base. */
const SIZE_OVERHEAD_BYTES = 512 * MB;
export const DATA_BUFFERS_BYTES_MAX = { production: 8 * GB, other: 512 * MB };
/** Production gets room to grow. Other branches mostly read pages that they share in the kernel's page cache. */
const DATA_FACTOR = { production: 1.25, other: 0.25 };
/** The budget for extra buffers, as a part of the memory limit. */
const BUDGET_SHARE = 0.4;
/** The part of the budget that is open to branches other than production. */
const OTHERS_SHARE = 0.25;
/** A compute takes at most this part of what is left, so that later ones get some too. */
const TAKEN_SHARE = 2 / 3;
const STEP_BYTES = 32 * MB;
/** Postgres' default for `max_worker_processes` and `max_parallel_workers`. */
const DEFAULT_WORKERS = 8;
const DEFAULT_WAL_WRITER_DELAY_MS = 200;
/** The shared buffers from which Postgres chooses its largest `wal_buffers`, 16 MB. */
const FULL_WAL_BUFFERS_BYTES = 512 * MB;

/** Returns the shared buffers that a compute would get on a host with enough memory. */
export function wantedBuffers({ size, isProduction, chosenBytes, dataBytes }: Demand): number {
  const sizeBytes = (size?.leastCu ?? Infinity) * BYTES_PER_CU;
  if (chosenBytes !== undefined) return Math.min(chosenBytes, sizeBytes * BUFFERS_SHARE_MAX);
  if (size !== undefined) return (sizeBytes - SIZE_OVERHEAD_BYTES) / 4;
  if (dataBytes <= BASE_BUFFERS_BYTES) return BASE_BUFFERS_BYTES;
  const kind = isProduction ? 'production' : 'other';
  const bytes = Math.ceil((dataBytes * DATA_FACTOR[kind]) / BASE_BUFFERS_BYTES) * BASE_BUFFERS_BYTES;
  return Math.min(bytes, DATA_BUFFERS_BYTES_MAX[kind]);
}

/**
 * Returns the data that growing buffers should expect. `walBytes` is the WAL that the measurement lacks or that is
 * about to follow. It need not be new data, and buffers never shrink, so it adds at most half of the measured size.
 */
export function expectedDataBytes(measuredBytes: number, walBytes: number): number {
  return measuredBytes + Math.min(Math.max(0, walBytes), measuredBytes / 2);
}

/** Limits the wanted buffers to the host's budget. What other branches hold does not count against production. */
export function grantedBuffers(demand: Demand, { limitBytes }: Host, occupancy: Occupancy): number {
  const { productionExtraBytes, otherExtraBytes, roomBytes } = occupancy;
  const heldBytes = productionExtraBytes + (demand.isProduction ? 0 : otherExtraBytes);
  const budgetBytes = limitBytes * BUDGET_SHARE;
  const openBytes = demand.isProduction ? Infinity : budgetBytes * OTHERS_SHARE - otherExtraBytes;
  const shareBytes =
    demand.chosenBytes === undefined
      ? Math.min(budgetBytes - heldBytes, openBytes) * TAKEN_SHARE
      : limitBytes * BUFFERS_SHARE_MAX - heldBytes;
  const extraBytes = roundDown(Math.max(0, Math.min(shareBytes, roomBytes * TAKEN_SHARE)));
  return Math.min(wantedBuffers(demand), BASE_BUFFERS_BYTES + extraBytes);
}

/**
 * Returns `max_wal_size`. A checkpoint shortens no recovery here, and its writes compete with the WAL for the disk.
 * Postgres starts one after about half of this size, so it writes at most one byte for two bytes of WAL.
 */
export function walBytesOf(buffersBytes: number, { diskBytes }: Host): number {
  return Math.max(GB, roundDown(Math.min(4 * buffersBytes, 16 * GB, diskBytes / 8)));
}

/**
 * Returns `wal_writer_delay` in milliseconds, or undefined for the default. `wal_buffers` follows the shared buffers of
 * the start, and cannot grow. The WAL writer must then empty them more often, or bulk work waits for its flushes.
 */
export function walWriterDelayOf(startBytes: number, buffersBytes: number): number | undefined {
  const isOutgrown = buffersBytes > startBytes && startBytes < FULL_WAL_BUFFERS_BYTES;
  return isOutgrown ? Math.round((DEFAULT_WAL_WRITER_DELAY_MS * startBytes) / FULL_WAL_BUFFERS_BYTES) : undefined;
}

/** Returns `maintenance_work_mem`. A parallel index build or vacuum can allocate all of it as one shared segment. */
export function maintenanceBytesOf({ size, isProduction }: Demand, { limitBytes, segmentBytes }: Host): number {
  const memoryBytes = Math.min(limitBytes, (size?.leastCu ?? Infinity) * BYTES_PER_CU, 16 * GB);
  const share = isProduction || size !== undefined ? 1 / 16 : 1 / 64;
  return Math.max(64 * MB, roundDown(Math.min(memoryBytes * share, segmentBytes / 4)));
}

/** Returns `effective_cache_size`. */
export function cacheBytesOf({ size }: Demand, { totalBytes }: Host): number {
  return roundDown(0.75 * Math.min(totalBytes, (size?.greatestCu ?? Infinity) * BYTES_PER_CU));
}

/** Returns the limits on worker processes, which are never below Postgres' defaults. */
export function workersOf({ size, isProduction }: Demand, host: Host): Record<'all' | 'parallel' | 'each', number> {
  const cpuCount = Math.ceil(Math.min(host.cpuCount, size?.greatestCu ?? (isProduction ? Infinity : 1)));
  const parallel = Math.min(Math.max(DEFAULT_WORKERS, cpuCount), WORKER_PROCESSES_MAX - DEFAULT_WORKERS);
  return {
    all: parallel > DEFAULT_WORKERS ? parallel + DEFAULT_WORKERS : DEFAULT_WORKERS,
    parallel,
    each: Math.min(Math.max(2, Math.floor(cpuCount / 2)), 8),
  };
}

function roundDown(bytes: number): number {
  return Math.floor(bytes / STEP_BYTES) * STEP_BYTES;
}
