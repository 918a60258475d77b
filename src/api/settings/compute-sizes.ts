/** Holding computes to their sizes, which are in compute units (control/endpoints/compute-size.ts), and what they do with them. */

/** Memory of one unit. */
export const BYTES_PER_CU = 4 * 2 ** 30;
/** The smallest size, and the step between sizes. */
export const LEAST_CU = 0.25;
export const GREATEST_CU = 64;

export interface ComputeSizes {
  /**
   * Changes the size of a running compute. Undefined: as large as the machine. Resolves when the size is enforced, or
   * cannot be. `reason` goes to the compute's log. `greatestCu` is as in ComputeSpec.
   */
  resize(endpointId: string, sizeCu: number | undefined, reason?: string, greatestCu?: number): Promise<void>;
  /** Why computes take what they want, whatever their size; undefined before one was to be held to it. */
  readonly refusal: string | undefined;
  /** Undefined when the compute does not run, or is held to no size. */
  load(endpointId: string): Promise<ComputeLoad | undefined>;
}

export interface ComputeLoad {
  /** Milliseconds since 1970. */
  readonly atMs: number;
  /** Processor time since the compute has a size. */
  readonly cpuSeconds: number;
  /** Time in which its processes were ready to run and its size held them back, since then; summed over the processors on which they were. */
  readonly cpuWaitSeconds: number;
  /** Time in which some of its processes waited for memory, since then. */
  readonly memoryWaitSeconds: number;
  /** Memory that it uses again and again: that of its processes, and the part of the cache of files that was read more than once. */
  readonly workingSetBytes: number;
  /** Of clients; undefined when its Postgres does not say. */
  readonly sessionCount: number | undefined;
}
