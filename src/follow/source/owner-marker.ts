/**
 * Records in a source that a recovered platform has taken over a slot. A replaced platform that cannot reach its object
 * store learns it from there (docs/internals/recovery/ownership.md).
 *
 * The *marker* is the physical slot `<slot>_owner_<owner epoch>`, which reserves no WAL. Unlike a table, it needs no
 * further privilege, and a standby can have it. It is dropped with the slot, whose name it extends.
 */
import type { Client } from 'pg';

/** For a row of pg_replication_slots: the epoch if it is a marker, and otherwise null. */
export const MARKED_EPOCH = `substring(slot_name FROM '_owner_([0-9]{1,9})$')::int`;

const SLOTS = 'FROM pg_replication_slots WHERE starts_with(slot_name, $1)';

export function markerName(name: string, epoch: number): string {
  return `${name}_owner_${epoch}`;
}

/** Returns 0 if the slot has no marker. */
export async function readOwner(client: Client, name: string): Promise<number> {
  const { rows } = await client.query<{ epoch: number | null }>(`SELECT max(${MARKED_EPOCH}) AS epoch ${SLOTS}`, [
    name,
  ]);
  return rows[0]!.epoch ?? 0;
}

/** Does nothing if the server lacks the slot, or has a marker of this epoch or a later one. */
export async function markOwner(client: Client, name: string, epoch: number): Promise<void> {
  if ((await readOwner(client, name)) >= epoch) return;
  const marker = markerName(name, epoch);
  const dropEarlier = `SELECT pg_drop_replication_slot(slot_name) ${SLOTS} AND ${MARKED_EPOCH} < $2`;
  if (!(await hasFreeSlot(client))) await client.query(dropEarlier, [name, epoch]);
  await client.query(`SELECT pg_create_physical_replication_slot($2) ${SLOTS} LIMIT 1`, [name, marker]);
  await client.query(dropEarlier, [name, epoch]);
}

export async function hasFreeSlot(client: Client): Promise<boolean> {
  const query = `SELECT FROM pg_replication_slots HAVING count(*) < current_setting('max_replication_slots')::int`;
  return (await client.query(query)).rowCount === 1;
}
