/** Runs statements that Postgres may reject, without losing the merge's transaction. */
import type { Client, DatabaseError } from 'pg';
import type { MergeConflictKind } from '../../api/row-comparison.ts';

export const DEADLOCK = '40P01';

/** The SQLSTATEs lock_not_available and deadlock_detected. */
export const LOCK_FAILURES: ReadonlySet<string> = new Set(['55P03', DEADLOCK]);

/** The SQLSTATE disk_full, which a quota raises too. */
export const DISK_FULL = '53100';

/** The kind of merge conflict for each SQLSTATE that writing a row can raise. */
export const VIOLATIONS: Readonly<Record<string, MergeConflictKind>> = {
  // SQLSTATEs 22001 and 22026 mean that a value is too long for its type, and that a bit string has the wrong length.
  22001: 'check',
  22026: 'check',
  23502: 'not_null',
  23503: 'foreign_key',
  23505: 'unique',
  23514: 'check',
  '23P01': 'exclusion',
};

/** Returns an error's message with Postgres' hint, which may say that the branch cannot connect to other servers. */
export function withHint(error: Error, message = error.message): string {
  const { hint } = error as DatabaseError;
  return hint === undefined ? message : `${message}; ${hint.replace(/\.$/, '')}`;
}

/**
 * Runs `work` in a savepoint. If Postgres rejects it, rolls back and returns the error. A lock timeout, a deadlock or a
 * lack of space is thrown instead, because it is no conflict.
 */
export async function attempt(client: Client, work: () => Promise<unknown>): Promise<DatabaseError | undefined> {
  await client.query('SAVEPOINT changing');
  try {
    await work();
    await client.query('RELEASE changing');
    return undefined;
  } catch (error) {
    const { code = '' } = error as DatabaseError;
    if (LOCK_FAILURES.has(code) || code === DISK_FULL) throw error;
    await client.query('ROLLBACK TO changing; RELEASE changing');
    return error as DatabaseError;
  }
}
