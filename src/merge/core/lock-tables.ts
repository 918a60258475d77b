/** Locks whole tables against writes until the merge ends. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client, DatabaseError } from 'pg';
import { DEADLOCK } from './attempt.ts';

/**
 * The lock timeout of one attempt. It is below `deadlock_timeout` (1 s), so in a deadlock the merge yields rather than
 * a client.
 */
const ATTEMPT_MS = 500;
const ATTEMPTS_MAX = 20;
const RETRY_DELAY_MS = 20;
const LOCK_NOT_AVAILABLE = '55P03';

/**
 * Locks the tables, in several short attempts. Writers queue behind a pending lock request, so they can proceed between
 * attempts. `tables` and `mode` are in LOCK syntax.
 */
export async function lockTables(
  client: Client,
  tables: readonly string[],
  mode: 'SHARE' | 'EXCLUSIVE',
): Promise<void> {
  const { rows } = await client.query<{ lock_timeout: string }>('SHOW lock_timeout');
  for (let count = 1; ; count++) {
    await client.query(`SAVEPOINT locking; SET LOCAL lock_timeout = ${ATTEMPT_MS}`);
    try {
      await client.query(`LOCK TABLE ${tables.join(', ')} IN ${mode} MODE`);
      await client.query(`SET LOCAL lock_timeout = '${rows[0]!.lock_timeout}'; RELEASE locking`);
      return;
    } catch (error) {
      // With several tables, a deadlock can involve only the locks of this attempt, which the rollback releases.
      const { code } = error as DatabaseError;
      const mayRetry = code === LOCK_NOT_AVAILABLE || (code === DEADLOCK && tables.length > 1);
      if (!mayRetry || count === ATTEMPTS_MAX) throw error;
      await client.query('ROLLBACK TO locking; RELEASE locking');
      await sleep(RETRY_DELAY_MS);
    }
  }
}
