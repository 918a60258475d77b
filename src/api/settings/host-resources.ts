/** The memory and the disk space that the computes of one host may use, and what they use now. */

export interface HostMemory {
  /** For all computes together. */
  readonly limitBytes: number;
  /** What the kernel can still give, less a safety margin and the expected growth of new computes. Can be negative. */
  readonly availableBytes: number;
  /** What a compute reserves when it starts. */
  readonly wakeBytes: number;
  /** The computes that are running or stopping. */
  readonly computes: readonly ComputeMemory[];
  /** Present when the other fields combine the hosts of a cluster. */
  readonly hosts?: readonly HostMemory[];
  /** Each compute gets a pod with memory of its own, so no wake waits for memory. */
  readonly isElastic?: boolean;
}

export interface ComputeMemory {
  readonly endpointId: string;
  readonly usedBytes: number;
  /** What it uses, plus its untouched shared buffers and room for more sessions. */
  readonly reservedBytes: number;
}

export interface HostCaches {
  /** The disk budget. */
  readonly limitBytes: number;
  /** Bases, which computes share. */
  readonly sharedBytes: number;
  /** The directories of running and suspended computes, including their WAL. */
  readonly privateBytes: number;
}
