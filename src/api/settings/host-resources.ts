/** The memory and the disk space that the computes of one host may use, and what they use now. */
import { formatBytes } from '../../base/format.ts';

export interface HostMemory {
  /** The memory limit for all computes together. */
  readonly limitBytes: number;
  /**
   * The memory that the kernel can still provide, less a safety margin and the expected growth of new computes. Can be
   * negative.
   */
  readonly availableBytes: number;
  /** The memory that a compute needs to start. It gets larger shared buffers only if there is room. */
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
  /** The size of the compute's shared buffers. Undefined if the agent's release is older. */
  readonly buffersBytes?: number;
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

/** A non-production branch whose writes an agent rejects, to keep disk space for production. */
export interface StoppedBranch {
  readonly branchId: string;
  readonly timelineId: string;
  /** False if the branch has consumed little, and is stopped only because the disk is nearly full. */
  readonly isCause: boolean;
  /** An estimate of the space that the branch has recently consumed. */
  readonly usedBytes: number;
  /** The part of `usedBytes` that only the branch's permanent removal frees. */
  readonly storedBytes: number;
}

/** A stopped branch as the API shows it. */
export interface StoppedWrites {
  readonly project_id: string;
  readonly project_name: string;
  readonly branch_id: string;
  readonly branch_name: string;
  readonly is_cause: boolean;
  readonly used_size: number;
}

export const STOP_ADVICE = 'free some space, or delete the branch with "strata branches delete --now"';

export function describeStop({ is_cause: isCause, used_size: size }: StoppedWrites): string {
  const reason = isCause ? `it has recently used about ${formatBytes(size)}` : 'the disk is nearly full';
  return `its writes are rejected to keep disk space for production: ${reason}`;
}
