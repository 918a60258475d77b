/** The table in which a logically followed branch stores its state (compute/admin/follow-state.ts). */
import type { Client } from 'pg';

export const FOLLOW_SCHEMA = 'strata_follow';
export const FOLLOW_STATE = `${FOLLOW_SCHEMA}.state`;

export async function hasFollowState(client: Client): Promise<boolean> {
  const { rowCount } = await client.query(
    `SELECT FROM pg_catalog.pg_namespace WHERE nspname = '${FOLLOW_SCHEMA}' AND nspowner = 10`,
  );
  return rowCount === 1;
}

/** What one commit of the branch has applied. The row `position` stores it (follow/logical/branch-state.ts). */
export interface SourceEntry {
  /** The number of the source's commits with changed rows. Absent if unknown. */
  readonly commitCount?: number;
  /** The times of the first and the last of them, on the source's clock. */
  readonly firstAtMs?: number;
  readonly lastAtMs?: number;
  /** The number of tables that were read from a snapshot of the source. */
  readonly copyCount?: number;
  /** True if it has also brought the schema to a snapshot. The commits of schema changes are not counted. */
  readonly isSynchronization?: boolean;
}

/** The key of the row that has the `AppliedCommits` of the last entry with several commits or a copy. */
export const APPLIED_COMMITS = 'commits';

/** The source's commits in one commit of the branch. A table is `schema.name`, and a partition counts as its root. */
export interface AppliedCommits {
  readonly commits: readonly AppliedCommit[];
  /** For each table with a key, the columns of that key. */
  readonly keyColumns: Readonly<Record<string, readonly string[]>>;
  readonly copiedTables: readonly string[];
}

export interface AppliedCommit {
  readonly xid: number;
  readonly atMs: number;
  /** Each key is a JSON array. `keys` is null if they are unknown, or too many. */
  readonly tables: Readonly<Record<string, { rows: number; keys: string[] | null }>>;
}

interface StoredHistory {
  readonly lastCommit?: { readonly endLsn: number; readonly committedAtMs: number };
  readonly entry?: SourceEntry & { readonly position: number };
}

/**
 * Returns what the commit has applied that changed the row `position` from `before` to `after`, or undefined if it has
 * only advanced the position.
 */
export function sourceEntryOf(before: string | undefined, after: string): SourceEntry | undefined {
  const [old, { position, lastCommit, entry }] = [readPosition(before ?? ''), readPosition(after)];
  // A run that takes over rewrites only its ID.
  if (before?.slice(before.indexOf(' ')) === after.slice(after.indexOf(' '))) return undefined;
  // An `entry` with another position was copied along with the rest of the history, and describes an earlier commit.
  if (entry?.position === position) {
    const { position: _, ...applied } = entry;
    return applied.commitCount === 0 && applied.copyCount === 0 && !applied.isSynchronization ? undefined : applied;
  }
  if (lastCommit === undefined || lastCommit.endLsn === old.lastCommit?.endLsn) return undefined;
  return { lastAtMs: lastCommit.committedAtMs };
}

function readPosition(value: string): StoredHistory & { readonly position: number } {
  const [, position, history = 'null'] = value.split(' ');
  return { ...(JSON.parse(history) as StoredHistory | null), position: Number(position) };
}
