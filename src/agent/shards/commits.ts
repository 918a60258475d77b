/**
 * SQL steps of two-phase commits across shards, which the agent runs for the control plane
 * (docs/internals/sharding.md). Each runs in a session of the sharded database.
 */
import { type Client, escapeIdentifier } from 'pg';
import type { CatalogChange } from '../../api/control.ts';
import { COMMIT_PREFIX } from '../../api/shards/layout.ts';
import { changeInTransaction } from '../../compute/admin/catalog-changes.ts';
import { literal } from '../../postgres/sql-text.ts';
import { clockAfter } from '../../sharding/clock.ts';
import { DECISION_LOCK } from '../../sharding/database/global-transactions.ts';

/**
 * SQL that lists the databases, other than the sharded one, that depend on a role. They are dropped on this shard so
 * that the role can be dropped. That loses nothing: outside the home shard, such databases are stale copies from the
 * shard's creation, which no client can use.
 */
const DEPENDENT_DATABASES = `
  SELECT DISTINCT datname AS name FROM pg_shdepend
  JOIN pg_database d ON d.oid = dbid OR classid = 'pg_database'::regclass AND d.oid = objid
  WHERE refobjid = (SELECT oid FROM pg_roles WHERE rolname = $1) AND refclassid = 'pg_authid'::regclass
    AND d.oid >= 16384 AND datname <> current_database()`;

export async function commitChange(
  client: Client,
  name: string,
  change: CatalogChange,
  prepareOthers: () => Promise<number>,
): Promise<number> {
  await beginChange(client, change);
  await client.query(`SELECT pg_advisory_xact_lock_shared(${DECISION_LOCK})`);
  await client.query('INSERT INTO strata_shards.commits VALUES ($1)', [name]);
  await clockAfter(client, await prepareOthers());
  await client.query('COMMIT');
  return clockAfter(client);
}

/** Makes a change to roles or databases on a shard other than the home shard, and runs PREPARE TRANSACTION for it. */
export async function prepareChange(client: Client, name: string, change: CatalogChange): Promise<number> {
  if (change.kind === 'drop-role') {
    for (const database of (await client.query<{ name: string }>(DEPENDENT_DATABASES, [change.name])).rows) {
      await client.query(`ALTER DATABASE ${escapeIdentifier(database.name)} IS_TEMPLATE false`);
      await client.query(`DROP DATABASE ${escapeIdentifier(database.name)} WITH (FORCE)`);
    }
  }
  await beginChange(client, change);
  await client.query(`PREPARE TRANSACTION ${literal(name)}`);
  return clockAfter(client);
}

export async function prepared(client: Client, olderThanMs: number): Promise<string[]> {
  const { rows } = await client.query<{ gid: string }>({
    name: 'prepared',
    text: `SELECT gid FROM pg_prepared_xacts WHERE starts_with(gid, $1) AND database = current_database()
      AND ($2::float8 = 0 OR prepared <= clock_timestamp() - $2::float8 * interval '1 ms')`,
    values: [COMMIT_PREFIX, olderThanMs],
  });
  return rows.map(({ gid }) => gid);
}

/**
 * Makes all earlier commits durable, by adding a WAL record to the current transaction and making its commit
 * synchronous. This is needed because a client may have committed with synchronous_commit off.
 */
export async function flushCommits(client: Client): Promise<void> {
  await client.query(`SET LOCAL synchronous_commit = on; SELECT pg_logical_emit_message(true, 'strata', '')`);
}

async function beginChange(client: Client, change: CatalogChange): Promise<void> {
  await client.query('BEGIN ISOLATION LEVEL READ COMMITTED; SELECT strata_shards.begin_global(false, false)');
  await changeInTransaction(client, change);
}
