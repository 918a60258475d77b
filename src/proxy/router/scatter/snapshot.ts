/**
 * Gives a transaction a consistent snapshot of all shards, which sees each two-phase commit on all of its shards or on
 * none.
 *
 * The router first takes the decision lock, which keeps new two-phase commits from preparing. It waits until the
 * commits that are already decided have finished on the other shards, and then every shard takes its snapshot. The lock
 * is a session-level lock, because a transaction would take its snapshot before it could take the lock.
 *
 * Commits on several shards wait for that lock. So a read gives it up after a short time, and tries again later.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { COMMIT_PREFIX } from '../../../api/shards/layout.ts';
import { literal } from '../../../postgres/sql-text.ts';
import { DECISION_LOCK } from '../../../sharding/database/global-transactions.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { SessionError } from '../../pool/session-error.ts';
import { isShardError } from '../errors.ts';
import type { Link } from '../link.ts';
import { onEach, ownStatement, run, selectRows } from '../own-statements.ts';
import type { Shards } from '../shards.ts';
import type { Transaction } from '../transaction.ts';

const PREPARED = `SELECT FROM pg_catalog.pg_prepared_xacts
  WHERE pg_catalog.starts_with(gid, ${literal(COMMIT_PREFIX)})`;
const REPEATABLE_READ = ownStatement('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ');
const TAKE_SNAPSHOT = ownStatement('SELECT');
/** How long a read may wait for the decision lock, and how long it may then hold it. */
const LOCK_MS_MAX = 250;
const LOCK = ownStatement(
  `SELECT pg_catalog.set_config('lock_timeout', '${LOCK_MS_MAX}', true), pg_catalog.pg_advisory_lock(${DECISION_LOCK})`,
);
const UNLOCK = ownStatement(`SELECT pg_catalog.pg_advisory_unlock(${DECISION_LOCK})`);
const STALLED = `${PREPARED} AND prepared < pg_catalog.clock_timestamp() - interval '${LOCK_MS_MAX} ms'`;
const LOCK_TIMEOUT = /\0C55P03\0/;
const QUERY_CANCELED = /\0C57014\0/;
const POLL_MS = 2;
const PAUSE_MS = 2 * LOCK_MS_MAX;
/** How long a read keeps trying. The control plane ends an abandoned commit within a few seconds. */
const WAIT_MS_MAX = 15_000;

export async function takeSnapshot(shards: Shards, transaction: Transaction, schemaId: number): Promise<void> {
  if (shards.isPointInTime) return;
  const { home } = shards;
  const refuse = (what: string) => new Rejection('ST-S017', `with strata.consistent_reads, ${what}`);
  if (shards.isReadOnly) throw refuse('a read replica cannot read several shards: use the primary');
  if (transaction.hasState) throw refuse('the first query of a transaction must be the one that reads several shards');
  const [row] = await selectRows(home, 'SHOW transaction_isolation');
  const isRepeatable = !row![0]!.startsWith('read ');
  if (!isRepeatable && transaction.isExplicit) throw refuse('a transaction must be REPEATABLE READ or SERIALIZABLE');
  const others = (await transaction.joinAll(schemaId)).slice(1).map(({ link }) => link);
  const snapshotAt = async (link: Link): Promise<void> => {
    await transaction.restartAt(link, isRepeatable ? undefined : REPEATABLE_READ);
    await run(link, TAKE_SNAPSHOT);
  };
  for (const deadlineMs = performance.now() + WAIT_MS_MAX; ; await sleep(PAUSE_MS)) {
    shards.throwIfCanceled();
    // While a commit is stalled, taking the lock would only delay the other commits.
    const isStalled = (await onEach(others, (link) => selectRows(link, STALLED))).flat().length > 0;
    if (!isStalled && (await tryUnderLock(shards, transaction, others, snapshotAt))) break;
    if (performance.now() > deadlineMs)
      throw new SessionError('55P03', 'could not take one snapshot, because a commit or a shard is slow: try again');
  }
  transaction.hasSnapshot = true;
}

/** Returns true if every shard has taken its snapshot before the decision lock had to be released. */
async function tryUnderLock(
  shards: Shards,
  transaction: Transaction,
  others: readonly Link[],
  snapshotAt: (link: Link) => Promise<void>,
): Promise<boolean> {
  const { home } = shards;
  const time = { isUp: false };
  const timeUp = Promise.withResolvers<void>();
  let timer: NodeJS.Timeout | undefined;
  let elsewhere: Promise<unknown> | undefined;
  try {
    await run(home, LOCK);
    // The home shard must become idle to release the lock, but the client's replayed statements can take any time.
    timer = setInterval(() => {
      time.isUp = true;
      timeUp.resolve();
      void home.interrupt();
    }, LOCK_MS_MAX);
    elsewhere = onEach(others, async (link) => {
      while (!time.isUp && (await selectRows(link, PREPARED)).length > 0) await sleep(POLL_MS);
      if (!time.isUp) await snapshotAt(link);
    });
    const settled = Promise.allSettled([elsewhere]);
    await snapshotAt(home);
    await Promise.race([settled, timeUp.promise]);
    return !time.isUp;
  } catch (error) {
    if (isShardError(error, time.isUp ? QUERY_CANCELED : LOCK_TIMEOUT)) return false;
    throw error;
  } finally {
    clearInterval(timer);
    time.isUp = true;
    await unlock(shards, transaction).finally(() => elsewhere);
  }
}

/** Releases the decision lock. If that fails, closes the connection, which releases it too. */
async function unlock(shards: Shards, transaction: Transaction): Promise<void> {
  const { home } = shards;
  const hasFailed = home.server?.hasFailedTransaction === true;
  shards.ignoresCancel = true;
  try {
    await home.server?.cancelling;
    if (hasFailed) await transaction.rollBackAt(home);
    await run(home, UNLOCK);
  } catch (error) {
    home.server?.close();
    throw error;
  } finally {
    shards.ignoresCancel = false;
  }
  if (hasFailed) await transaction.restartAt(home, undefined);
}
