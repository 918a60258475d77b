/** What the two readers of a slot share after a cutover. They only read: the caller stores the result, and advances. */
import type { Client } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import type { LateWrite } from '../../api/v2/follow/late-writes.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { closeOnAbort, COMMON_SETTINGS, disconnect } from '../logical/source/sessions.ts';
import { connectToSource } from '../source/connect.ts';
import { GUARDED_SETTINGS } from '../source/guard.ts';

export interface Position {
  /** The commits that end at or before this LSN are in the branch, or were reported. */
  readonly readLsn: Lsn;
  /** The source must keep the WAL from here on, which includes the transactions that are still open. */
  readonly resumeLsn: Lsn;
}

export interface Reading extends Position {
  /** In the order of the commits. It can have only the first ones. */
  readonly writes: readonly LateWrite[];
  /** The number of all writes, by table. */
  readonly counts: ReadonlyMap<string, number>;
  /** False if the slot has more. */
  readonly isAtEnd: boolean;
}

/** After a failure, continue with a new reader from the stored position. */
export interface LateWriteReader {
  /** Reads on. The caller has room for that many writes. */
  read(room: number, signal: AbortSignal): Promise<Reading>;
}

export async function inSource<T>(source: SourceConnection, signal: AbortSignal, use: (client: Client) => Promise<T>) {
  const settings = `${COMMON_SETTINGS}; ${GUARDED_SETTINGS}`;
  const client = closeOnAbort(await connectToSource(source, { settings }), signal);
  return use(client).finally(() => disconnect(client));
}

export async function advanceSlot(client: Client, name: string, lsn: Lsn): Promise<void> {
  await client.query(
    `SELECT pg_replication_slot_advance(slot_name, $2) FROM pg_replication_slots
     WHERE slot_name = $1 AND coalesce(confirmed_flush_lsn, restart_lsn) < $2::pg_lsn`,
    [name, formatLsn(lsn)],
  );
}

export function addCount<Key>(counts: Map<Key, number>, key: Key, count = 1): void {
  counts.set(key, (counts.get(key) ?? 0) + count);
}
