/**
 * Observes and drops what following created in a source: the slots whose names begin with `FollowSpec.name`. It
 * needs neither an engine nor a compute, so it also works after the project is gone.
 */
import pRetry from 'p-retry';
import { type Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { MARKED_EPOCH } from './owner-marker.ts';
import { AWAITED_STANDBYS } from './synchronous-standbys.ts';

export interface SlotState {
  /** The WAL that the source keeps only for Strata. */
  readonly retainedBytes: number;
  /** True if a session reads the slot. */
  readonly isActive?: boolean;
  /** How much more WAL the source can write before it invalidates the slot. Absent if there is no limit. */
  readonly safeBytes?: number;
  /** The standbys' slots without which the source sends nothing to a failover slot, and that no standby reads. */
  readonly awaitedStandbys?: readonly string[];
}

export interface ServerIdentity {
  /** The system identifier, which a standby shares with its primary. Undefined if the role may not read it. */
  readonly system: string | undefined;
  /** The Postgres timeline, which changes at each promotion. Undefined for a standby. */
  readonly timeline: string | undefined;
  /** Differs between servers, and changes at each restart. */
  readonly instance: string;
  readonly isStandby: boolean;
}

export interface ListedSlot {
  readonly name: string;
  readonly isActive: boolean;
}

/** In Postgres 13, `extract` returns a float, whose text would depend on the session's `extra_float_digits`. */
export const SERVER_INSTANCE = 'extract(epoch FROM pg_postmaster_start_time())::numeric';

const IN_USE = '55006';
const NO_OBJECT = '42704';
const NO_PRIVILEGE = '42501';
const NOT_SUPPORTED = '0A000';
const DROP_ATTEMPTS = 50;
const DROP_RETRY_MS = 100;
/** A standby drops a synchronized slot by itself, after the primary has. */
const IS_OWN = `(NOT pg_is_in_recovery() OR to_jsonb(s) ->> 'synced' IS DISTINCT FROM 'true')`;

/** Returns undefined if the source has no such slot, or has already removed its WAL. */
export async function readSlot(client: Client, name: string): Promise<SlotState | undefined> {
  const { rows } = await client.query<{
    retained: number | null;
    safe: number | null;
    awaited: string[] | null;
    isActive: boolean;
  }>(
    `SELECT max(CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
         ELSE pg_current_wal_lsn() END - restart_lsn)::float8 AS retained, min(safe_wal_size)::float8 AS safe,
       CASE WHEN bool_or(to_jsonb(s) ->> 'failover' = 'true') THEN ${AWAITED_STANDBYS} END AS awaited,
       bool_or(active) AS "isActive"
     FROM pg_replication_slots s WHERE starts_with(slot_name, $1) AND ${MARKED_EPOCH} IS NULL`,
    [name],
  );
  const { retained, safe, awaited, isActive } = rows[0]!;
  if (retained === null) return undefined;
  return {
    retainedBytes: Math.max(retained, 0),
    isActive,
    ...(safe !== null && { safeBytes: Math.max(safe, 0) }),
    ...(awaited?.length && { awaitedStandbys: awaited }),
  };
}

/** Lists the slots that any Strata platform has created for the session's database, or for the whole server. */
export async function listSlots(client: Client): Promise<ListedSlot[]> {
  const { rows } = await client.query<ListedSlot>(
    `SELECT slot_name AS name, active AS "isActive" FROM pg_replication_slots s
     WHERE slot_name ~ '^strata_[0-9a-f]{16}$' AND (database = current_database()) IS NOT FALSE AND ${IS_OWN}`,
  );
  return rows;
}

export async function identifyServer(client: Client): Promise<ServerIdentity> {
  const text = async (expression: string): Promise<string> =>
    (await client.query<{ value: string }>(`SELECT (${expression})::text AS value`)).rows[0]!.value;
  const ifAllowed = (expression: string) =>
    text(expression).catch((error: unknown) => {
      if ([NO_PRIVILEGE, NOT_SUPPORTED].includes(codeOf(error))) return undefined;
      throw error;
    });
  const isStandby = (await text('pg_is_in_recovery()')) === 'true';
  return {
    system: await ifAllowed('SELECT system_identifier FROM pg_control_system()'),
    timeline: isStandby ? undefined : await ifAllowed(`left(pg_walfile_name('1/1'), 8)`),
    instance: await text(SERVER_INSTANCE),
    isStandby,
  };
}

/** Returns false if `now` is the server `before`, or can be that server after a restart. */
export function isOtherServer(before: ServerIdentity, now: ServerIdentity): boolean {
  const differs = (name: 'system' | 'timeline' | 'isStandby'): boolean =>
    before[name] !== undefined && now[name] !== undefined && before[name] !== now[name];
  return before.instance !== now.instance && (differs('system') || differs('timeline') || differs('isStandby'));
}

/** Returns the type of each dropped slot: `logical`, `physical` or `marker`. */
export async function dropSlots(client: Client, name: string): Promise<string[]> {
  const slots = `FROM pg_replication_slots s WHERE starts_with(slot_name, $1) AND ${IS_OWN}`;
  const drop = `SELECT CASE WHEN ${MARKED_EPOCH} IS NULL THEN slot_type ELSE 'marker' END AS type,
    pg_drop_replication_slot(slot_name) ${slots}`;
  await client.query(`SET statement_timeout = '10s'`);
  const { rows } = await pRetry(() => client.query<{ type: string }>(drop, [name]), {
    retries: DROP_ATTEMPTS - 1,
    minTimeout: DROP_RETRY_MS,
    factor: 1,
    shouldRetry: async ({ error }) => {
      if (![IN_USE, NO_OBJECT].includes(codeOf(error))) return false;
      // The WAL sender of a follower that crashed can hold the slot until `wal_sender_timeout`.
      await client.query(`SELECT pg_terminate_backend(active_pid) ${slots}`, [name]).catch((failure: unknown) => {
        if (codeOf(failure) !== NO_PRIVILEGE) throw failure;
      });
      return true;
    },
  });
  return rows.map(({ type }) => type);
}

/** Splits a connection string that names several hosts. */
export function eachHost(source: SourceConnection): SourceConnection[] {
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
