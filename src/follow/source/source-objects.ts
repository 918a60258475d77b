/**
 * Observes and drops what following created in a source: the slots whose names begin with `FollowSpec.name`. It
 * needs neither an engine nor a compute, so it also works after the project is gone.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import { withSource } from './connect.ts';

export interface SlotState {
  /** The WAL that the source keeps only for Strata. */
  readonly retainedBytes: number;
  /** How much more WAL the source can write before it invalidates the slot. Absent if there is no limit. */
  readonly safeBytes?: number;
}

/** Identifies a server. `system` is the system identifier, which a standby shares with its primary. */
export interface ServerIdentity {
  /** Undefined if the role may not read the control file. */
  readonly system: string | undefined;
  readonly instance: string;
}

/** The kind of server that is known to have had the slot. */
export type SlotHolder = 'primary' | 'primary or standby' | 'unknown';

const IN_USE = '55006';
const NO_OBJECT = '42704';
const NO_PRIVILEGE = '42501';
const DROP_ATTEMPTS = 50;
const DROP_RETRY_MS = 100;

/** Returns undefined if the source has no such slot, or has already removed its WAL. */
export async function readSlot(client: Client, name: string): Promise<SlotState | undefined> {
  const { rows } = await client.query<{ retained: number | null; safe: number | null }>(
    `SELECT max(CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
         ELSE pg_current_wal_lsn() END - restart_lsn)::float8 AS retained, min(safe_wal_size)::float8 AS safe
     FROM pg_replication_slots WHERE starts_with(slot_name, $1)`,
    [name],
  );
  const { retained, safe } = rows[0]!;
  if (retained === null) return undefined;
  return { retainedBytes: Math.max(retained, 0), ...(safe !== null && { safeBytes: Math.max(safe, 0) }) };
}

export async function identifyServer(client: Client): Promise<ServerIdentity> {
  const text = async (expression: string): Promise<string> =>
    (await client.query<{ value: string }>(`SELECT (${expression})::text AS value`)).rows[0]!.value;
  const system = await text('SELECT system_identifier FROM pg_control_system()').catch((error: unknown) => {
    if (codeOf(error) === NO_PRIVILEGE) return undefined;
    throw error;
  });
  return { system, instance: await text('extract(epoch FROM pg_postmaster_start_time())') };
}

/**
 * Drops Strata's slots on every host of the connection string, because after a failover any of them may have one.
 * Throws if a host fails, or if only standbys were reached while the primary may still have the slot.
 */
export async function dropSlots(source: SourceConnection, name: string, holder: SlotHolder): Promise<void> {
  const drop = async (client: Client): Promise<boolean> => {
    await client.query(`SET statement_timeout = '10s'`);
    const isStandby = (await client.query('SELECT WHERE pg_is_in_recovery()')).rowCount === 1;
    // A standby drops a synchronized slot by itself, after the primary has.
    const count = await dropOn(client, name, isStandby ? `to_jsonb(s) ->> 'synced' IS DISTINCT FROM 'true'` : 'true');
    return !isStandby || holder === 'unknown' || (holder === 'primary or standby' && count > 0);
  };
  const visits = eachHost(source).map((each) => withSource(each, drop));
  await Promise.allSettled(visits);
  if ((await Promise.all(visits)).includes(true)) return;
  throw new StrataError('unavailable', 'the address leads to a standby, and another server may have the slot');
}

/** Returns the number of dropped slots. */
async function dropOn(client: Client, name: string, condition: string): Promise<number> {
  const slots = `FROM pg_replication_slots s WHERE starts_with(slot_name, $1) AND ${condition}`;
  for (let attempt = 1; ; attempt++) {
    try {
      return (await client.query(`SELECT pg_drop_replication_slot(slot_name) ${slots}`, [name])).rows.length;
    } catch (error) {
      if (![IN_USE, NO_OBJECT].includes(codeOf(error)) || attempt === DROP_ATTEMPTS) throw error;
    }
    // The WAL sender of a follower that crashed can hold the slot until `wal_sender_timeout`.
    await client.query(`SELECT pg_terminate_backend(active_pid) ${slots}`, [name]).catch((error: unknown) => {
      if (codeOf(error) !== NO_PRIVILEGE) throw error;
    });
    await sleep(DROP_RETRY_MS);
  }
}

function eachHost(source: SourceConnection): SourceConnection[] {
  const part = (name: string, index: number): string => {
    const values = (source[name] ?? '').split(',');
    return values[values.length === 1 ? 0 : index] ?? '';
  };
  return source['host']!.split(',').map((host, i) => ({
    ...source,
    ...{ host, port: part('port', i), hostaddr: part('hostaddr', i), target_session_attrs: 'any' },
  }));
}

function codeOf(error: unknown): string {
  return error instanceof DatabaseError ? (error.code ?? '') : '';
}
