/**
 * Gives a transaction a consistent snapshot of all shards, which sees each two-phase commit on all of its shards or on
 * none.
 *
 * The router first takes the decision lock, which keeps new two-phase commits from preparing. It waits until the
 * commits that are already decided have finished on the other shards, and then every shard takes its snapshot. The lock
 * is a session-level lock, because a transaction would take its snapshot before it could take the lock.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { COMMIT_PREFIX } from '../../../api/shards/layout.ts';
import { literal } from '../../../postgres/sql-text.ts';
import { DECISION_LOCK } from '../../../sharding/database/global-transactions.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { SessionError } from '../../pool/session-error.ts';
import type { Link } from '../link.ts';
import { onEach, ownStatement, run, selectRows } from '../own-statements.ts';
import type { Shards } from '../shards.ts';
import type { Transaction } from '../transaction.ts';

const PREPARED = `SELECT FROM pg_catalog.pg_prepared_xacts
  WHERE pg_catalog.starts_with(gid, ${literal(COMMIT_PREFIX)})`;
const REPEATABLE_READ = ownStatement('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ');
const TAKE_SNAPSHOT = ownStatement('SELECT');
const POLL_MS = 2;
/**
 * How long to wait for unfinished two-phase commits. New commits on several shards are blocked meanwhile. The control
 * plane ends an abandoned commit within a few seconds.
 */
const WAIT_MS_MAX = 8_000;

export async function takeSnapshot(shards: Shards, transaction: Transaction, schemaId: number): Promise<void> {
  if (shards.isPointInTime) return;
  const { home } = shards;
  const refuse = (what: string) => new Rejection('ST-S017', `with strata.consistent_reads, ${what}`);
  if (shards.isReadOnly) throw refuse('a read replica cannot read several shards: use the primary');
  if (transaction.hasState) throw refuse('the first query of a transaction must be the one that reads several shards');
  const [row] = await selectRows(home, 'SHOW transaction_isolation');
  const isRepeatable = !row![0]!.startsWith('read ');
  if (!isRepeatable && transaction.isExplicit) throw refuse('a transaction must be REPEATABLE READ or SERIALIZABLE');
  const links = (await transaction.joinAll(schemaId)).map(({ link }) => link);
  try {
    await run(home, ownStatement(`SELECT pg_catalog.pg_advisory_lock(${DECISION_LOCK})`));
    await onEach(links.slice(1), (link) => untilNonePrepared(shards, link));
    await onEach(links, async (link) => {
      await transaction.restartAt(link, isRepeatable ? undefined : REPEATABLE_READ);
      await run(link, TAKE_SNAPSHOT);
    });
    transaction.hasSnapshot = true;
  } finally {
    await unlock(shards, transaction);
  }
}

async function untilNonePrepared(shards: Shards, link: Link): Promise<void> {
  const deadlineMs = performance.now() + WAIT_MS_MAX;
  while ((await selectRows(link, PREPARED)).length > 0) {
    shards.throwIfCanceled();
    if (performance.now() > deadlineMs)
      throw new SessionError('55P03', `a commit has not finished on shard ${link.name}: try again`);
    await sleep(POLL_MS);
  }
}

/** If the lock cannot be released, closing the connection releases it. */
async function unlock(shards: Shards, transaction: Transaction): Promise<void> {
  const { home } = shards;
  shards.ignoresCancel = true;
  try {
    if (home.server?.hasFailedTransaction === true) await transaction.restartAt(home, undefined);
    await run(home, ownStatement(`SELECT pg_catalog.pg_advisory_unlock(${DECISION_LOCK})`));
  } catch (error) {
    home.server?.close();
    throw error;
  } finally {
    shards.ignoresCancel = false;
  }
}
