/**
 * Atomically commits transactions in several databases of one cluster. One transaction decides the outcome. The others
 * are first prepared (PREPARE TRANSACTION) under names that contain its xid. Then the deciding transaction commits,
 * followed by the prepared ones.
 *
 * The decision is thus stored in the cluster itself, including every copy and past state of it. Any leftover prepared
 * transaction can be resolved by looking up the status of the deciding xid.
 */
import { type Client, DatabaseError } from 'pg';
import { StrataError } from '../base/errors.ts';
import { literal } from './sql-text.ts';

/**
 * Builds a prepared transaction's name from the xid of the transaction that decides a cross-database commit, and a
 * sequence number within that commit.
 */
const nameOf = (xid: string, number: number): string => `strata: as ${xid} ends, ${number}`;
/**
 * Selects the prepared transactions of cross-database commits. It checks their owner as well as their name, because a
 * user could prepare a transaction with a matching name. If `$1` is true, selects all prepared transactions.
 */
const PREPARED = `SELECT gid AS name, database, substring(gid FROM '^strata: as (\\d+) ends, ') AS xid
  FROM pg_catalog.pg_prepared_xacts WHERE $1 OR gid ~ '^strata: as \\d+ ends, ' AND owner = current_user`;
/** SQLSTATE undefined_object: the prepared transaction has already ended. */
const IS_ENDED = '42704';
const NOT_DECIDED =
  'a transaction across several databases has not committed yet, and this operation must wait for it: try again';

/**
 * Commits the clients' transactions atomically. Each client is a superuser session in a transaction that has written
 * something. The first client's commit decides the outcome, and the other transactions are prepared before it.
 *
 * `willCommit` receives the first client's xid before the commit, at a point when no crash can cause that xid to be
 * reused. `idle` is an extra session outside any transaction. `open` opens a new session in the named database, or in
 * any database if none is named.
 */
export async function commitTogether(
  [first, ...others]: readonly Client[],
  idle: Client,
  open: (database?: string) => Promise<Client>,
  willCommit: (xid: string) => void | Promise<void>,
): Promise<void> {
  if (first === undefined) return;
  const xid = await readXid(first);
  const prepared: { readonly client: Client; readonly name: string }[] = [];
  try {
    for (const [at, client] of others.entries()) {
      const name = literal(nameOf(xid, at + 1));
      await client.query(`PREPARE TRANSACTION ${name}`);
      prepared.push({ client, name });
    }
    // Make the xid durable in the WAL before passing it to `willCommit`, so that Postgres cannot reuse it after a
    // crash. If there are other databases, their PREPARE TRANSACTION has already flushed the WAL. Otherwise, force a
    // flush by committing an empty logical message in another session.
    if (others.length === 0) await idle.query(`SELECT pg_catalog.pg_logical_emit_message(true, 'strata', '')`);
    await willCommit(xid);
  } catch (error) {
    await first.query('ROLLBACK');
    for (const { client, name } of prepared) await client.query(`ROLLBACK PREPARED ${name}`);
    throw refusal(error);
  }
  try {
    await first.query('COMMIT');
  } catch (error) {
    // The COMMIT that decides the outcome for all databases has returned an error, so look up whether it committed. A
    // user's deferred trigger may have rejected it, or the session may have been lost after a successful commit.
    const client = await open();
    try {
      await endJointCommits(client, open, false);
      if (!(await isCommitted(client, xid))) throw refusal(error);
    } finally {
      await client.end();
    }
    return;
  }
  await Promise.all(prepared.map(({ client, name }) => endPrepared(client, `COMMIT PREPARED ${name}`)));
}

function refusal(error: unknown): unknown {
  if (!(error instanceof DatabaseError)) return error;
  const { message, hint } = error;
  const told = [message, ...(hint === undefined ? [] : [hint.replace(/\.$/, '')])].join(': ');
  const text =
    `could not change the databases in one transaction, so none was changed: ${told}; ` +
    'or change one database at a time';
  return new StrataError('conflict', text, { cause: error });
}

/**
 * Commits or rolls back the prepared transactions that an interrupted cross-database commit left behind. The name of
 * each contains the xid of the transaction that decides its outcome. It is committed if that transaction has committed,
 * and is rolled back otherwise. Throws `unavailable` if a deciding transaction is still in progress. If `isUndone` is
 * true, all prepared transactions are rolled back, including users', whose locks would block a read of this state.
 */
export async function endJointCommits(
  client: Client,
  open: (database: string) => Promise<Client>,
  isUndone: boolean,
): Promise<void> {
  const { rows } = await client.query<{ name: string; database: string; xid: string }>(PREPARED, [isUndone]);
  for (const { name, database, xid } of rows) {
    const verb = !isUndone && (await isCommitted(client, xid)) ? 'COMMIT' : 'ROLLBACK';
    await endIn(await open(database), `${verb} PREPARED ${literal(name)}`);
  }
}

/** Rolls back all prepared transactions, except those whose names begin with `keptPrefix`. */
export async function rollBackPrepared(
  client: Client,
  open: (database: string) => Promise<Client>,
  keptPrefix?: string,
): Promise<void> {
  const { rows } = await client.query<{ name: string; database: string }>(PREPARED, [true]);
  for (const { name, database } of rows) {
    if (keptPrefix !== undefined && name.startsWith(keptPrefix)) continue;
    await endIn(await open(database), `ROLLBACK PREPARED ${literal(name)}`);
  }
}

/**
 * Returns whether a transaction committed, and false if it is too old for Postgres to know. Throws `unavailable` while
 * it is in progress, which includes a commit that is waiting to become durable.
 */
export async function isCommitted(client: Client, xid: string): Promise<boolean> {
  const text = `SELECT pg_catalog.pg_xact_status(${literal(xid)}::pg_catalog.xid8) AS status`;
  const { status } = (await client.query<{ status: string | null }>(text)).rows[0]!;
  if (status === 'in progress') throw new StrataError('unavailable', NOT_DECIDED);
  return status === 'committed';
}

export async function readXid(client: Client): Promise<string> {
  return (await client.query<{ xid: string }>('SELECT pg_catalog.pg_current_xact_id()::text AS xid')).rows[0]!.xid;
}

/** Ends a prepared transaction, and then the session. */
function endIn(session: Client, statement: string): Promise<void> {
  return endPrepared(session, statement).finally(() => session.end());
}

async function endPrepared(client: Client, statement: string): Promise<void> {
  try {
    await client.query(statement);
  } catch (error) {
    if ((error as DatabaseError).code !== IS_ENDED) throw error;
  }
}
