/** What the control plane tells a merge without rows, so that it can find the source's data steps (merge/rowless/). */
import type { Lsn } from '../../postgres/lsn.ts';

export interface RowlessTerms {
  /** True if the real target may have rows that the merge cannot see: it is sharded, followed, or has a stand-in. */
  readonly hasUnseenRows: boolean;
  /** True if the merge runs on a stand-in for its target, whose definitions may be redacted too. */
  readonly isStandIn?: boolean;
  /** True if the merge must assume the values that its stand-in lacks, and that the review will find. */
  readonly predictsReview?: boolean;
  /** True if a merge request of the two branches cannot have a script, because one has or had shards. */
  readonly rejectsScripts?: boolean;
  /** Set if the source descends from a masked copy: the columns whose values masking invented. */
  readonly masked?: readonly MaskedColumns[] | undefined;
  /** The script of a merge request. If set, nothing is merged, and the conflicts are the masked values in it. */
  readonly script?: string | undefined;
  /** The changed tables on all shards of a sharded source, under the names that they had at its branch point. */
  readonly shardTallies?: readonly RowTally[] | undefined;
  /** `histories` are the tables that record migrations, as `schema.name`. */
  readonly readWriters: (histories: readonly string[]) => Promise<RowWriters>;
}

export interface MaskedColumns {
  readonly schema: string;
  readonly name: string;
  readonly columns: readonly string[];
}

/** The numbers of a table's changed rows. */
export interface RowTally {
  readonly schema: string;
  readonly name: string;
  readonly inserted: number;
  readonly updated: number;
  readonly deleted: number;
  /** For each changed column, the number of old rows with another value. A new column begins with its default. */
  readonly columns: ReadonlyMap<string, number>;
}

/** By `schema.name`. A table that is missing counts as migrated (`writersIn`). */
export type RowWriters = ReadonlyMap<string, TableWriters>;

/** What has written a table of the source since the merge base. Without the first three, only the application has. */
export interface TableWriters {
  readonly isMigrated?: true;
  /** Written before a schema change that was not in one transaction with the record of a migration. */
  readonly mayPrepare?: true;
  /** Rewritten, updated in bulk, or written after a schema change that no record of a migration has followed. */
  readonly mayBackfill?: true;
  /** How many rows migrations have written. A row counts each time. */
  readonly inserted?: number;
  readonly updated?: number;
  readonly deleted?: number;
  /** The part of the source's WAL from the first step of any migration to the last one. Set with `isMigrated`. */
  readonly steps?: Pick<UpdateRange, 'fromLsn' | 'toLsn'>;
  /** Updated outside all migrations. */
  readonly hasOtherUpdates?: true;
  /** The parts of the source's WAL in which only migrations have updated it. Incomplete if more than `RANGES_MAX`. */
  readonly updateRanges?: readonly UpdateRange[];
}

export const RANGES_MAX = 4;

export interface UpdateRange {
  /** The table's `schema.name` at `toLsn`. */
  readonly table: string;
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
}

export function writersIn(all: RowWriters, schema: string, name: string): TableWriters {
  return all.get(`${schema}.${name}`) ?? { isMigrated: true };
}

export function isOnlyApplication({ isMigrated, mayPrepare, mayBackfill }: TableWriters): boolean {
  return !isMigrated && !mayPrepare && !mayBackfill;
}
