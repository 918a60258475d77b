/**
 * Creates the replication slot, and tells whether it can still deliver the branch's changes.
 *
 * The plugin is test_decoding, because it needs no publication. Postgres rejects UPDATE and DELETE on a published table
 * that loses its replica identity, and pgoutput sends these changes for no other tables.
 */
import type { Client } from 'pg';
import type { FollowHalt } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn, parseLsn } from '../../postgres/lsn.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { ask, SourceError } from './source/sessions.ts';

export const PLUGIN = 'test_decoding';
export const INSTALL_THE_PLUGIN = `install Postgres' contrib package in the source, or ask its provider for the plugin`;
const UNDEFINED_FILE = '58P01';
/** From this version on, a standby can synchronize a slot that has the flag FAILOVER. */
const FAILOVER_VERSION = 170_000;

/** Returns the slot's first position. A slot that an interrupted start left behind is replaced. */
export async function createSlot(replication: Client, name: string): Promise<Lsn> {
  const ending = `SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = ${literal(name)}`;
  if ((await ask(replication, ending)).length > 0) {
    await ask(replication, `DROP_REPLICATION_SLOT ${quoteName(name)} WAIT`);
  }
  const [server] = await ask<{ server_version_num: string }>(replication, 'SHOW server_version_num');
  const canFailOver = Number(server!.server_version_num) >= FAILOVER_VERSION;
  const options = canFailOver ? `(SNAPSHOT 'nothing', FAILOVER)` : 'NOEXPORT_SNAPSHOT';
  const [slot] = await ask<{ consistent_point: string }>(
    replication,
    `CREATE_REPLICATION_SLOT ${quoteName(name)} LOGICAL ${PLUGIN} ${options}`,
  ).catch((error: unknown) => {
    if (!(error instanceof SourceError && error.sqlState === UNDEFINED_FILE)) throw error;
    throw new StrataError('conflict', `${error.message}: ${INSTALL_THE_PLUGIN}`);
  });
  return parseLsn(slot!.consistent_point);
}

/** Adds the flag FAILOVER to a slot that was created without it. Only an unused slot can be altered. */
export async function enableFailover(replication: Client, name: string): Promise<void> {
  const lacking = `SELECT FROM pg_replication_slots s WHERE slot_name = ${literal(name)} AND NOT active
    AND to_jsonb(s) @> '{"failover": false, "invalidation_reason": null}' AND NOT pg_is_in_recovery()`;
  if ((await ask(replication, lacking)).length === 0) return;
  await ask(replication, `ALTER_REPLICATION_SLOT ${quoteName(name)} (FAILOVER)`);
}

/** Returns the reason if the source no longer has the changes after `position`. */
export async function findLoss(client: Client, name: string, position: Lsn): Promise<FollowHalt | undefined> {
  // A standby can answer while its primary restarts. It cannot tell what became of the primary's slot.
  if ((await ask(client, 'SELECT WHERE pg_is_in_recovery()')).length > 0) return undefined;
  const [slot] = await ask<{ confirmed: string; invalidation: string | null }>(
    client,
    `SELECT confirmed_flush_lsn::text AS confirmed, coalesce(to_jsonb(s) ->> 'invalidation_reason',
       CASE WHEN wal_status = 'lost' THEN 'wal_removed' END) AS invalidation
     FROM pg_replication_slots s WHERE slot_name = ${literal(name)} AND database = current_database()`,
  );
  const lost = (problem: string): FollowHalt => ({
    reason: 'slot-lost',
    message: `${problem}; the branch has the source's changes up to ${formatLsn(position)}`,
  });
  if (slot === undefined) return lost(`the replication slot ${name} no longer exists in the source`);
  if (slot.invalidation !== null) {
    return lost(`the source has invalidated the replication slot ${name} (${slot.invalidation})`);
  }
  if (parseLsn(slot.confirmed) > position)
    return lost(`the replication slot ${name} was advanced to ${slot.confirmed}`);
  return undefined;
}
