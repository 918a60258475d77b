/**
 * Keeps a merge from blocking clients for long. If a client waits too long for the merge's locks, the merge *yields*:
 * its sessions are terminated, which rolls back its writes, and it is retried.
 *
 * A separate session polls for blocked clients in a loop that runs inside Postgres, because this process is busy
 * merging rows. The loop runs while the merge's first session holds an advisory lock, so it also ends if that session
 * dies. A merge commits only after the loop has ended.
 */
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client, QueryResult } from 'pg';
import { StrataError } from '../base/errors.ts';

/** How long clients may wait for a merge's locks during its first attempt, if the request has no `max_wait_ms`. */
const FIRST_WAIT_MS = 100;
/**
 * A client may wait only a limited time for a merge's locks. This much of that time is set aside for releasing the
 * locks, by committing the merge or by terminating its sessions.
 */
const RESERVE_MS = 50;
/**
 * The interval at which a merge polls for clients that wait for its locks. Reading `pg_locks` takes about half a
 * millisecond.
 */
const POLL_MS = 10;
const TRIES = 3;
const BETWEEN_TRIES_MS = 100;

export interface Watch {
  /**
   * Starts watching for clients that wait for the merge's locks. `sessions` are all sessions in which the merge will
   * take locks. Call it before any lock is taken.
   */
  begin(sessions: readonly Client[]): Promise<void>;
  /**
   * Stops watching for blocked clients before the merge commits. Throws if the merge was aborted to unblock them.
   * Resolves to notes about clients that had to wait.
   */
  end(): Promise<readonly string[]>;
}

/**
 * Runs `merge`. If clients wait too long for its locks, it is rolled back and retried. `watcher` is a superuser session
 * that polls for such clients. `merge` must close its own sessions.
 *
 * With `maxWaitMs`, the merge is rejected if every attempt blocks a client for longer than that. Without `maxWaitMs`,
 * the second attempt is never interrupted, because further attempts would probably block clients too.
 */
export async function withLockYielding<T>(
  watcher: Client,
  maxWaitMs: number | undefined,
  merge: (watch: Watch) => Promise<T>,
): Promise<T> {
  await watcher.query('SET statement_timeout = 0');
  for (let count = 1; count <= TRIES; count++) {
    if (count > 1) await sleep(BETWEEN_TRIES_MS);
    const watch = new LockWatch(watcher, maxWaitMs ?? (count === 1 ? FIRST_WAIT_MS : Infinity));
    try {
      return await merge(watch);
    } catch (error) {
      if (!(await watch.hasYielded())) throw error;
    }
  }
  throw new StrataError(
    'conflict',
    `the merge would have blocked clients for more than ${maxWaitMs} ms in each of ${TRIES} attempts, ` +
      'so nothing was merged: retry when these rows and tables are less busy, cherry-pick fewer at a time, ' +
      'or raise --max-wait (max_wait_ms)',
  );
}

class LockWatch implements Watch {
  readonly #watcher: Client;
  readonly #maxWaitMs: number;
  /** The merge rolls back and releases its locks once a client has waited this long for them. */
  readonly #limitMs: number;
  readonly #key = randomInt(2 ** 31);
  #first: Client | undefined;
  /** Resolves to the longest time for which a client waited for the merge's locks. */
  #waitedMs = Promise.resolve(0);

  constructor(watcher: Client, maxWaitMs: number) {
    this.#watcher = watcher;
    this.#maxWaitMs = maxWaitMs;
    this.#limitMs = Math.max(maxWaitMs - RESERVE_MS, maxWaitMs / 2);
  }

  async begin(sessions: readonly Client[]): Promise<void> {
    [this.#first] = sessions;
    if (this.#first === undefined) return;
    const pids = await Promise.all(
      sessions.map(async (each) => (await each.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]!.pid),
    );
    await this.#first.query(`SELECT pg_advisory_lock(${this.#key})`);
    this.#waitedMs = this.#watcher
      .query(watching(pids, this.#key, this.#limitMs))
      .then((results) => (results as unknown as QueryResult<{ ms: number }>[]).at(-1)!.rows[0]!.ms);
    // Avoid an unhandled rejection. An error of the query that watches for blocked clients is thrown when `#waitedMs`
    // is awaited.
    this.#waitedMs.catch(() => {});
  }

  async end(): Promise<readonly string[]> {
    await this.#first?.query(`SELECT pg_catalog.pg_advisory_unlock(${this.#key})`);
    const waitedMs = await this.#waitedMs;
    if (waitedMs >= this.#limitMs) throw new Error('the merge released its locks for waiting clients');
    if (this.#maxWaitMs !== Infinity || waitedMs <= FIRST_WAIT_MS) return [];
    const note = `the merge blocked clients for ${Math.round(waitedMs)} ms because they kept accessing the merged data`;
    return [`${note}: use --max-wait (max_wait_ms) to reject such a merge instead`];
  }

  async hasYielded(): Promise<boolean> {
    return (await this.#waitedMs.catch(() => 0)) >= this.#limitMs;
  }
}

/**
 * Builds the SQL that polls for clients blocked by the merge's locks, and measures how long they wait. A client can
 * wait for several locks in a row, so consecutive polls that each see a blocked client count as one wait. A wait is
 * never dated before the last poll that saw no blocked client.
 */
function watching(pids: readonly number[], key: number, limitMs: number): string {
  return `DO $$
    DECLARE
      pids int[] := '{${pids.join()}}';
      is_watched bool; waits_since timestamptz; since timestamptz; longest float8 := 0;
    BEGIN
      LOOP
        SELECT bool_or(locktype = 'advisory' AND pid = pids[1] AND objid = ${key}),
            min(CASE WHEN NOT granted THEN
              CASE WHEN pg_blocking_pids(pid) && pids THEN COALESCE(waitstart, clock_timestamp()) END END)
          INTO is_watched, waits_since FROM pg_locks;
        EXIT WHEN is_watched IS NOT TRUE;
        since := CASE WHEN waits_since IS NOT NULL
          THEN COALESCE(since, GREATEST(waits_since, clock_timestamp() - interval '${POLL_MS} ms')) END;
        longest := GREATEST(longest, extract(epoch FROM clock_timestamp() - since) * 1000);
        IF longest >= '${limitMs}' THEN
          PERFORM pg_terminate_backend(pid) FROM unnest(pids) AS pid;
          EXIT;
        END IF;
        PERFORM pg_sleep(${POLL_MS / 1000});
      END LOOP;
      PERFORM set_config('strata.waited_ms', longest::text, true);
    END $$; SELECT current_setting('strata.waited_ms')::float8 AS ms`;
}
