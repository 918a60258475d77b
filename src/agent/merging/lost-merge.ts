/**
 * Completes or rolls back a merge whose worker process has died. Afterwards, the merge is applied in all databases or
 * in none, and holds no locks.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { MergeEnd, MergeOutcome } from '../../api/row-comparison.ts';
import { findCommits } from '../../merge/commit-point.ts';
import { endJointCommits, isCommitted } from '../../postgres/joint-commit.ts';

/** What a merge worker has reported about its merge so far. It is used to clean up if the worker dies. */
export interface MergeProgress {
  /** The backend process IDs of the merge worker's sessions on the target branch's compute. */
  readonly pids: number[];
  /** The details of the merge's commit. Present once the merge worker has been given permission to commit. */
  commit?: Parameters<MergeEnd['willCommit']>;
}

/**
 * SQL that selects the Postgres sessions of a merge worker that has died, by their process IDs. Another session might
 * have reused such an ID. To avoid matching it, the query excludes users' sessions, and sessions that are newer than
 * the querying session.
 */
const SESSIONS = `FROM pg_stat_get_activity(NULL) WHERE pid = ANY ($1) AND usesysid = 10
  AND backend_start < (SELECT backend_start FROM pg_stat_get_activity(pg_backend_pid()))`;
const POLL_MS = 20;
const POLLS_MAX = 1000;

/** Ends the sessions of a merge that has no permission to commit. */
export async function interruptMerge(admin: Client, { pids }: MergeProgress): Promise<void> {
  await admin.query(`SELECT pg_terminate_backend(pid) ${SESSIONS}`, [pids]);
}

/**
 * Cleans up after a merge whose worker process was lost. Returns the merge's outcomes if it had committed, and
 * otherwise undefined. `open` connects to a database of the merge's target as the superuser.
 */
export async function endLostMerge(
  open: (database: string) => Promise<Client>,
  { pids, commit }: MergeProgress,
): Promise<readonly MergeOutcome[] | undefined> {
  const admin = await open('template1');
  try {
    // Wait for the sessions of the dead merge worker to end. If the worker never got permission to commit, terminate
    // them. If it did, leave them alone: a commit might be waiting to become durable, and must not be interrupted. That
    // session ends by itself after the commit.
    const text = `SELECT ${commit === undefined ? 'pg_terminate_backend(pid)' : 'pid'} ${SESSIONS}`;
    for (let count = 0; count < POLLS_MAX && (await admin.query(text, [pids])).rowCount !== 0; count++)
      await sleep(POLL_MS);
    await endJointCommits(admin, open, false);
    if (commit === undefined || !(await isCommitted(admin, commit[0]))) return undefined;
    const [, outcomes, startLsn] = commit;
    const points = await findCommits(
      admin,
      outcomes.flatMap(({ xid }) => xid ?? []),
      startLsn,
    );
    return outcomes.map((outcome) => ({ ...outcome, commit: points.get(outcome.xid ?? '') }));
  } finally {
    await admin.end();
  }
}
