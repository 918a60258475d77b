/**
 * Leader election between control planes. The leader is the one whose session holds the advisory lock of the metadata
 * database (postgres-session-thread.ts). It runs a heartbeat statement each second, and a standby watches that session
 * in pg_stat_activity.
 *
 * A standby appends its defects to its session's `application_name`: the difference of its clock from the server's in
 * seconds, and then `full` if its disk is full. If there is no leader, a standby with a defect lets a standby without
 * one take over first.
 *
 * Safety does not depend on timing. Only the session with the lock can write, and a leader that has lost its session
 * continues only if `state_holder` still names it.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { sql } from 'kysely';
import { type Client, escapeLiteral } from 'pg';
import type { ServiceAddress } from '../../api/process-config.ts';
import { within } from '../../base/time-limit.ts';
import { connectionOf } from '../../pg-tools/raw-query.ts';
import type { ConnectionParameters } from '../../pg-tools/source/connection-parameters.ts';
import { openSession } from '../../pg-tools/source/source-session.ts';
import { CommitCount } from './commit-count.ts';
import { queryBuilder } from './query.ts';
import { KEEPALIVES, STATE_LOCK } from './metadata-database.ts';
import type { Metadata } from './metadata.ts';
import { WAITING_PREFIX } from './waiting-signal.ts';

/** A metadata database in Postgres. */
export interface PostgresLocation {
  readonly parameters: ConnectionParameters;
  /**
   * Identifies this Strata installation. The metadata database belongs to it if the column `state_holder.platform` has
   * this value.
   */
  readonly platform: string;
  readonly commitCountPath: string;
  /** The address at which nodes reach this control plane. Undefined if they must not learn it. */
  readonly address?: ServiceAddress | undefined;
  /** The address at which other control planes reach this one's API while it leads. */
  readonly apiAddress?: ServiceAddress | undefined;
}

export interface StandbyOptions extends PostgresLocation {
  /** How long the leader may go without a heartbeat before a standby deposes it. */
  readonly silenceMs: number;
  readonly isDiskFull?: () => boolean;
  readonly onWaiting: (leaderHost: string) => void;
  readonly signal: AbortSignal;
}

interface Sample {
  readonly host: string;
  readonly commits: string;
  /** The process ID of the Postgres session that holds the metadata database's advisory lock. */
  readonly pid: number | null;
  /**
   * The time of the last activity in the leading control plane's Postgres session. Null while that session is running a
   * statement, or if the server does not show its activity.
   */
  readonly idle_since: string | null;
  readonly now_ms: string;
  /**
   * True if another standby control plane is polling that reports no defect, such as a wrong clock or a full disk.
   */
  readonly has_rival: boolean;
}

/** What a heartbeat shows the leading control plane. An offset is the time of another clock minus the leader's. */
export interface HeartbeatResult {
  readonly databaseOffsetMs: number;
  readonly standbys: readonly { readonly offsetMs: number; readonly isDiskFull: boolean }[];
  /** The addresses that the standby control planes have advertised. */
  readonly addresses: readonly ServiceAddress[];
  readonly apiAddresses: readonly ServiceAddress[];
  /** True if the server would reject the leader's writes. */
  readonly isReadOnly: boolean;
}

const POLL_MS = 250;
const QUERY_TIMEOUT_MS = 5_000;
/**
 * Extracts a standby control plane's address from the text of its polling query. A standby cannot write to the metadata
 * database, so it tells the leader its address in a SQL comment at the start of that query.
 */
const ADDRESS_COMMENT = /^\/\* (\S+) (\d+) \*\//;
const API_COMMENT = /\/\* api (\S+) (\d+) \*\//;
/**
 * The smallest difference between its own clock and the Postgres server's that a standby control plane reports. It
 * reports a smaller one as 0.
 */
const SKEW_SECONDS_MIN = 20;
/** The server's time, in a syntax that the mirror's SQLite can parse too (metadata-mirror.ts). */
const NOW_MS = "CAST(date_part('epoch', clock_timestamp()) * 1000 AS text)";
/**
 * True for a session of pg_stat_activity that has been active recently, or whose activity the server does not show. The
 * session of a standby that hangs, or whose host is lost, stays open but no longer polls.
 */
const IS_POLLING = "coalesce(date_part('epoch', clock_timestamp() - state_change), 0) < 10";
const LOCK_HOLDER = `SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND (classid::bigint << 32 | objid::bigint) = ${STATE_LOCK}`;
const SAMPLE = `SELECT host, commits, pid, ${NOW_MS} AS now_ms,
    EXISTS (SELECT FROM pg_stat_activity
      WHERE application_name = $2 AND pid <> pg_backend_pid() AND ${IS_POLLING}) AS has_rival,
    CASE WHEN wait_event_type = 'Client' AND state <> 'disabled' THEN greatest(state_change,
      (SELECT max(state_change) FROM pg_stat_activity WHERE application_name = '${WAITING_PREFIX}' || leader.pid))::text
    END AS idle_since
  FROM state_holder LEFT JOIN pg_stat_activity AS leader ON pid = (${LOCK_HOLDER}) WHERE platform = $1`;

/**
 * Resolves to true when no other control plane leads. Resolves to false at once if the database cannot be used or
 * belongs to another installation, so that opening it reports the cause.
 */
export async function awaitVacancy(options: StandbyOptions): Promise<boolean> {
  const { parameters, platform, address, apiAddress, silenceMs, onWaiting, signal } = options;
  const comment = (prefix: string, at: ServiceAddress | undefined): string =>
    at === undefined ? '' : `/* ${prefix}${encodeURIComponent(at.host)} ${at.port} */ `;
  const poll = comment('', address) + comment('api ', apiAddress) + SAMPLE;
  const name = standbyName(platform);
  let skewSeconds = 0;
  let ownName = name;
  const naming = (): string => `SET application_name = ${escapeLiteral(ownName)}`;
  const remembered = new CommitCount(options.commitCountPath);
  let client: Client | undefined;
  let last: Sample | undefined;
  let isOurs = false;
  // How long the leading control plane has sent no heartbeat. This is counted from completed polls and not read from
  // the clock, so that a standby that was itself stalled does not depose a healthy leader.
  let silentMs = 0;
  let graceMs = 0;
  const disconnect = (): void => {
    if (client !== undefined) connectionOf(client).stream.destroy();
    client = undefined;
  };
  const isVacant = async (): Promise<boolean> => {
    client ??= await openSession(
      parameters,
      parameters['dbname']!,
      `${naming()}; SET lock_timeout = '2s'; ${KEEPALIVES}`,
    );
    const askedAtMs = Date.now();
    const [sample] = (await within(QUERY_TIMEOUT_MS, client.query<Sample>(poll, [platform, name]))).rows;
    isOurs = sample !== undefined;
    if (sample === undefined) return true;
    // Store the metadata database's commit count in a local file. If this standby control plane takes over, it can then
    // detect and reject a metadata database that has lost commits.
    if (Number(sample.commits) > remembered.read()) remembered.write(Number(sample.commits));
    const measured = -Math.round(offsetOf(Number(sample.now_ms), askedAtMs) / 1000);
    if (Math.abs(measured) < SKEW_SECONDS_MIN) skewSeconds = 0;
    else if (Math.abs(measured - skewSeconds) > 1) skewSeconds = measured;
    const defects = options.isDiskFull?.() === true ? ` ${skewSeconds} full` : skewSeconds ? ` ${skewSeconds}` : '';
    if (ownName !== name + defects) {
      ownName = name + defects;
      await within(QUERY_TIMEOUT_MS, client.query(naming()));
    }
    // If this standby control plane has a defect, such as a full disk, let a healthy standby take over first. Wait only
    // for a limited time, because that standby might hang.
    const yieldMs = defects !== '' && sample.has_rival ? 2 * silenceMs : 0;
    if (sample.pid === null) return (graceMs -= POLL_MS) + yieldMs < 0;
    if (sample.host !== last?.host) onWaiting(sample.host);
    silentMs = sample.idle_since !== null && sample.idle_since === last?.idle_since ? silentMs + POLL_MS : 0;
    [last, graceMs] = [sample, 0];
    if (silentMs < silenceMs + yieldMs) return false;
    await within(QUERY_TIMEOUT_MS, client.query(deposition(sample.pid)));
    return true;
  };
  const afterFailure = (): boolean => {
    disconnect();
    // After a failed poll of the metadata database, give the leading control plane time to reconnect before taking over
    // from it. The database server may have restarted, which would have disconnected the leader too.
    [silentMs, graceMs] = [0, silenceMs];
    return last === undefined;
  };
  try {
    while (!(await isVacant().catch(afterFailure))) await sleep(POLL_MS, undefined, { signal });
    return isOurs;
  } finally {
    disconnect();
  }
}

const catalog = queryBuilder<{ pg_stat_activity: { application_name: string; pid: number; query: string | null } }>();

/** Sends the leading control plane's heartbeat, which is a query on the metadata database. */
export function sendHeartbeat(metadata: Metadata, { platform }: PostgresLocation): HeartbeatResult {
  const name = standbyName(platform);
  const askedAtMs = Date.now();
  const sessions = metadata.all(
    catalog
      .selectFrom('pg_stat_activity')
      .select(['application_name', 'query', sql.raw<string>(NOW_MS).as('now_ms')])
      .select(sql<string>`current_setting('transaction_read_only')`.as('read_only'))
      .where(sql<boolean>`usename = session_user`)
      .where((eb) =>
        eb.or([
          eb('application_name', 'like', `${name}%`).and(sql.raw<boolean>(IS_POLLING)),
          eb('pid', '=', sql<number>`pg_backend_pid()`),
        ]),
      ),
  );
  const databaseOffsetMs = offsetOf(Number(sessions[0]!.now_ms), askedAtMs);
  const standbys = sessions.flatMap(({ application_name: each }) => {
    const [, skewSeconds = 0, disk] = each.slice(name.length).split(' ');
    const offsetMs = databaseOffsetMs + 1000 * Number(skewSeconds);
    return each.startsWith(name) ? { offsetMs, isDiskFull: disk === 'full' } : [];
  });
  const advertised = (comment: RegExp): ServiceAddress[] =>
    sessions.flatMap(({ query }) => {
      const [, host, port] = comment.exec(query ?? '') ?? [];
      return host === undefined ? [] : { host: decodeURIComponent(host), port: Number(port) };
    });
  const [addresses, apiAddresses] = [advertised(ADDRESS_COMMENT), advertised(API_COMMENT)];
  return { databaseOffsetMs, standbys, addresses, apiAddresses, isReadOnly: sessions[0]!.read_only === 'on' };
}

/**
 * Returns how far the Postgres server's clock is ahead of this host's. The server may have read its clock at any time
 * during the query, so a value between `askedAtMs` and now gives 0.
 */
function offsetOf(serverMs: number, askedAtMs: number): number {
  return serverMs - Math.min(Math.max(serverMs, askedAtMs), Date.now());
}

/**
 * Returns the SQL with which a standby control plane deposes the leading one. The statements are sent as one message,
 * so that the standby cannot be left holding the advisory lock if it is disconnected midway.
 */
function deposition(pid: number): string {
  return `SELECT pg_terminate_backend(pid) FROM (${LOCK_HOLDER}) AS holder WHERE pid = ${pid};
    SELECT pg_advisory_xact_lock(${STATE_LOCK}); UPDATE state_holder SET session = ''`;
}

function standbyName(platform: string): string {
  return `strata standby ${platform.slice(0, 12)}`;
}
