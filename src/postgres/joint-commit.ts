/**
 * Transactions in several databases of one cluster that are all committed, or none. One of them decides: the others are prepared (PREPARE TRANSACTION) under names that
 * have its number, then it commits, then they do. So the decision is in the cluster itself, and in every copy and past of it: whoever finds one that is still
 * prepared ends it as the one that decides has ended.
 */
import { type Client, DatabaseError } from 'pg';
import { StrataError } from '../base/errors.ts';
import { literal } from './sql-text.ts';

/** Of the one that decides, and a number among its own. */
const nameOf = (xid: string, number: number): string => `strata: as ${xid} ends, ${number}`;
/** Others may give such names too. */
const PREPARED = `SELECT gid AS name, database, substring(gid FROM '^strata: as (\\d+) ends, ') AS xid
  FROM pg_catalog.pg_prepared_xacts WHERE gid ~ '^strata: as \\d+ ends, ' AND owner = current_user`;
/** undefined_object */
const IS_ENDED = '42704';
const NOT_DECIDED =
  'a transaction across several databases has not committed yet, and this operation must wait for it: try again';

/**
 * Sessions of a superuser, each in a transaction that has written something. `willCommit` is told the number of the one that decides: by then no crash gives it to
 * another. `idle`: one more session, in no transaction. `open` gives another, in any database or in the named one.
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
    // Whatever is durable makes all durable that was written before.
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
    // Users' deferred triggers can refuse it; and who loses the session does not know how it ended.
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
  const text = `could not change the databases in one transaction, so none was changed: ${told}; or change one database at a time`;
  return new StrataError('conflict', text, { cause: error });
}

/** What a crash or a failure has left. `isUndone`: as if none had been decided yet. Throws `unavailable` when one is not decided. */
export async function endJointCommits(
  client: Client,
  open: (database: string) => Promise<Client>,
  isUndone: boolean,
): Promise<void> {
  const { rows } = await client.query<{ name: string; database: string; xid: string }>(PREPARED);
  for (const { name, database, xid } of rows) {
    const verb = !isUndone && (await isCommitted(client, xid)) ? 'COMMIT' : 'ROLLBACK';
    const there = await open(database);
    try {
      await endPrepared(there, `${verb} PREPARED ${literal(name)}`);
    } finally {
      await there.end();
    }
  }
}

/** False as well when it is too long ago for Postgres to know. Throws `unavailable` while it is not decided: a commit that waits to be durable is not. */
export async function isCommitted(client: Client, xid: string): Promise<boolean> {
  const text = `SELECT pg_catalog.pg_xact_status(${literal(xid)}::pg_catalog.xid8) AS status`;
  const { status } = (await client.query<{ status: string | null }>(text)).rows[0]!;
  if (status === 'in progress') throw new StrataError('unavailable', NOT_DECIDED);
  return status === 'committed';
}

export async function readXid(client: Client): Promise<string> {
  return (await client.query<{ xid: string }>('SELECT pg_catalog.pg_current_xact_id()::text AS xid')).rows[0]!.xid;
}

async function endPrepared(client: Client, statement: string): Promise<void> {
  try {
    await client.query(statement);
  } catch (error) {
    if ((error as DatabaseError).code !== IS_ENDED) throw error;
  }
}
