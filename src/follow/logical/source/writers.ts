/** Finds the source's open and prepared transactions that have written to certain tables. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { ask } from './sessions.ts';

const POLL_MS = 20;
const PREPARED = 'a prepared transaction';

export interface Writer {
  readonly id: string;
  readonly description: string;
}

export function writersOf(client: Client, tables: readonly number[]): Promise<Writer[]> {
  return ask<Writer>(client, {
    text: `SELECT DISTINCT coalesce('process ' || pid, '${PREPARED}') AS description,
        CASE WHEN pid IS NULL THEN '${PREPARED}' ELSE virtualtransaction END AS id FROM pg_locks
      WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND relation = ANY ($1)
        AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
        AND (pid IS NULL OR pid NOT IN (SELECT pid FROM pg_stat_activity WHERE usesysid IS NULL))`,
    values: [tables],
  });
}

/** Waits for the transactions that are writing to the tables now. */
export async function awaitWriters(client: Client, tables: readonly number[]): Promise<void> {
  const first = tables.length === 0 ? [] : await writersOf(client, tables);
  if (first.length === 0) return;
  // Also wait for all prepared transactions, because a transaction's virtual ID changes when it is prepared.
  const awaited = new Set([...first.map(({ id }) => id), PREPARED]);
  do await sleep(POLL_MS);
  while ((await writersOf(client, tables)).some(({ id }) => awaited.has(id)));
}
