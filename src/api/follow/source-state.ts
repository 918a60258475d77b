/** What adoption needs to know about a physically followed server, beyond its WAL. */
import type { Lsn } from '../../postgres/lsn.ts';
import type { Access } from './access.ts';

export interface SequenceValue {
  readonly database: string;
  readonly oid: number;
  /** Absent if the following role cannot read the sequence. */
  readonly last?: string;
  readonly isCalled?: boolean;
}

export interface SourceState {
  /** The server's configuration. A value can be a secret. */
  readonly settings?: Readonly<Record<string, string>>;
  /** The unlogged sequences, except those that only unlogged tables use. */
  readonly sequences?: readonly SequenceValue[];
  /** The access when the last cutover began. */
  readonly accessAtCutover?: Access;
  /** Set if the indexes must be rebuilt whose collations have another version here. */
  readonly rebuildsIndexes?: true;
}

/** The column `follows.application`. */
export interface SourceApplication {
  /** By the name of a database in the branch: the roles that use it under row-level security. */
  readonly roles: Readonly<Record<string, readonly string[]>>;
  readonly hasStatementStatistics: boolean;
}

/** A period of the branch's timeline in which a message of `FollowProgress.deviations` applied. */
export interface Deviation {
  readonly message: string;
  readonly afterLsn: Lsn;
  readonly endLsn?: Lsn;
}

/** The deviations of large objects. Records and engines identify a deviation by its message, so never reword one. */
export const LARGE_OBJECT_DEVIATIONS = {
  unwatched:
    'the large objects are too many or too large to compare for each commit, so one that is overwritten in place, or ' +
    'deleted during its copy, can be from another moment than the tables',
  overtaken: 'large objects changed while they were copied, so they can be newer than the tables',
};

export interface RecordedSource extends SourceState {
  /** For the logical method, an epoch of transaction IDs that the source has not reached. */
  readonly xidEpochMin?: number;
  /** The access before each recent lockout, and last the present one, which has no `untilMs`. */
  readonly accessHistory?: readonly (Access & { readonly untilMs?: number })[];
  readonly deviations?: readonly Deviation[];
}
