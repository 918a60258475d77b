/**
 * Enforcement of compute sizes, and measurement of compute load. Sizes are in compute units
 * (control/endpoints/compute-size.ts).
 */

/** The memory of one compute unit. */
export const BYTES_PER_CU = 4 * 2 ** 30;
/** The smallest compute size, which is also the step between sizes. */
export const MIN_CU = 0.25;
export const MAX_CU = 64;

export interface ComputeSizes {
  /**
   * Changes the CPU and memory limits of a running compute to `sizeCu` compute units. An undefined `sizeCu` lets it use
   * the whole machine. Resolves when the limits are enforced, or have turned out to be unenforceable. `reason` is
   * written to the compute's log. `greatestCu` and `leastCu` are the bounds of the size, as in ComputeSpec.
   */
  resize(
    endpointId: string,
    sizeCu: number | undefined,
    reason?: string,
    greatestCu?: number,
    leastCu?: number,
  ): Promise<void>;
  /**
   * Why the computes' CPU and memory limits cannot be enforced on this host. Undefined if they can be, or if enforcing
   * them has not been tried yet.
   */
  readonly refusal: string | undefined;
  /** Returns the compute's load, or undefined if the compute is not running or has no size limit. */
  load(endpointId: string): Promise<ComputeLoad | undefined>;
  /** Returns the size that a running compute really has, where a resize takes time or can be rejected. */
  inForce?(endpointId: string): SizeInForce | undefined;
}

export interface SizeInForce {
  /** The compute's CPU limit. */
  readonly sizeCu: number;
  /** Why the compute could not be given its requested size, if it could not. */
  readonly refusal: string | undefined;
}

export interface ComputeLoad {
  /** The time of the measurement, in milliseconds since the Unix epoch. */
  readonly atMs: number;
  /** The CPU time that the compute has used since CPU and memory limits were first applied to it. */
  readonly cpuSeconds: number;
  /**
   * Cumulative time for which the compute's runnable processes were throttled by its CPU limit, summed over all CPUs.
   */
  readonly cpuWaitSeconds: number;
  /** Cumulative time for which at least one of the compute's processes was stalled waiting for memory. */
  readonly memoryWaitSeconds: number;
  /**
   * The compute's working set: the memory of its processes, plus the pages in the OS page cache that were read more
   * than once.
   */
  readonly workingSetBytes: number;
  /** The number of client sessions. Undefined if Postgres did not report it. */
  readonly sessionCount: number | undefined;
}
