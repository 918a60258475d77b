/**
 * How the agent asks the pageserver which base a starting compute should use. A base holds pages of one point in
 * history, and the computes of a host share it (compute/pgdata/bases.ts).
 */
import type { Lsn } from '../postgres/lsn.ts';

export interface BasePoint {
  /**
   * The timeline that wrote the last WAL record before `lsn`. For a branch that has written no WAL yet, this is the
   * timeline of an ancestor.
   */
  readonly timelineId: string;
  readonly lsn: Lsn;
  /**
   * A fingerprint of the timeline's history up to `lsn`. The LSN alone is not enough: after WAL was lost or a backup
   * restored, the same LSN can have different pages.
   */
  readonly stamp: string;
}

export interface BaseRequest {
  /** The timeline and LSN at which the compute starts. */
  readonly timelineId: string;
  readonly lsn: Lsn;
  /** The total size of the compute's relations, in blocks. */
  readonly totalBlocks: number;
  /** The bases (shared page caches) that the host already has for the compute's project. */
  readonly candidates: readonly BasePoint[];
}

export interface BaseChoice {
  /**
   * The base (shared page cache) that the compute should use. It is either one that the host already has, or the
   * timeline and LSN at which to create a new base.
   */
  readonly point: BasePoint;
  /** The positions, in the request's `candidates` array, of the bases that no compute can ever use again. */
  readonly obsolete: readonly number[];
  /**
   * The blocks that may differ between the base's LSN and the compute's start, in ascending order. Each range is six
   * numbers: tablespace, database, relation, fork, first block, and the block after the last.
   */
  readonly changed: Uint32Array;
  /**
   * A 32-bit xid before which all transactions had ended at the base's LSN. Only a lender needs it
   * (compute/lending.ts), so it is absent for a base on the compute's own timeline. It is also absent if it is unknown.
   */
  readonly openXid?: number;
}

export const CHANGED_RANGE_WORDS = 6;

/**
 * Marks the pageserver leases that keep the LSN of a base (a shared page cache) readable. The holder name of each such
 * lease starts with this prefix.
 */
export const BASE_LEASE_KIND = 'base';
