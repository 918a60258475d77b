/** The memory and the disk space that the computes of one host may use, and what they use now. */

export interface HostMemory {
  /** The memory limit for all computes together. */
  readonly limitBytes: number;
  /**
   * The memory that the kernel can still provide, less a safety margin and the expected growth of new computes. Can be
   * negative.
   */
  readonly availableBytes: number;
  /** The memory that a compute reserves when it starts. */
  readonly wakeBytes: number;
  /** How many computes should start at a time. Undefined if there is no limit, or the agent's release is older. */
  readonly startsMax?: number | undefined;
  /** The computes that are running or stopping. */
  readonly computes: readonly ComputeMemory[];
  /**
   * The memory figures of each host. Present only in a multi-host cluster, where the other fields are totals over all
   * hosts.
   */
  readonly hosts?: readonly HostMemory[];
  /** True if each compute runs in a Kubernetes pod with memory of its own. A wake then never waits for memory. */
  readonly isElastic?: boolean;
  /** What the agent has stopped since its start because memory ran short. Undefined if nothing. */
  readonly stops?: MemoryStops | undefined;
}

export interface MemoryStops {
  readonly count: number;
  readonly lastEndpointId: string;
  readonly lastAtMs: number;
}

export interface ComputeMemory {
  readonly endpointId: string;
  readonly usedBytes: number;
  /**
   * The memory set aside for the compute: its current use, plus the shared buffers that it has not used yet, plus
   * headroom for more sessions.
   */
  readonly reservedBytes: number;
  /** Whether the agent treats the compute as production. Undefined if the agent's release is older. */
  readonly isProduction?: boolean;
}

export interface HostCaches {
  /** The disk space that the caches of a host's computes may use together. */
  readonly limitBytes: number;
  /** Disk space used by bases, the page caches that the host's computes share. */
  readonly sharedBytes: number;
  /** Disk space used by the directories of running and suspended computes, including their WAL. */
  readonly privateBytes: number;
}
