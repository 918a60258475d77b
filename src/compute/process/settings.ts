/**
 * The configuration files of a compute. Its disk is a cache, so it writes no full page images and does not restart
 * after a crash. It is started again from storage instead. A commit is durable when a quorum of safekeepers has it or,
 * with a single safekeeper on the same disk, when Postgres has flushed its own WAL.
 */
import type { ControlFileParameters } from '../../postgres/control-file.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { SLOT_LAG_MAX_BYTES } from '../../postgres/wal/replication-slot.ts';

/** The bootstrap superuser. It belongs to the platform, and users never get access to it. */
export const ADMIN_ROLE = 'strata_admin';
/** The name of the proposer's replication slot. */
export const PROPOSER_SLOT = 'strata';
/**
 * The proposer's application_name, which `synchronous_standby_names` lists. The name is distinctive, so that a user's
 * subscription is unlikely to match it and become the synchronous standby.
 */
export const PROPOSER_NAME = 'strata_proposer';

/** The largest `max_worker_processes` that Strata derives for a primary (tuning/tuning-decision.ts). */
export const WORKER_PROCESSES_MAX = 40;
const PREPARED_MAX = 64;

export type Settings = Readonly<Record<string, string>>;

/**
 * Returns the settings of every compute. `extra` can override the defaults, but not the settings that affect
 * durability. The memory settings come from tuning/.
 */
export function computeSettings(options: {
  readonly pgVersion: PgVersion;
  readonly socketDir: string;
  /** A PEM file with the certificate and its key. Undefined disables TLS. */
  readonly certificateFile: string | undefined;
  /** If true, a commit returns when Postgres has flushed its own WAL (own-wal.ts). */
  readonly commitsByOwnWal?: boolean;
  readonly isForTests?: boolean;
  readonly isInPod?: boolean | undefined;
  readonly hasLogicalReplication?: boolean;
  readonly extra?: Settings;
}): Settings {
  const { pgVersion, socketDir, certificateFile, commitsByOwnWal, hasLogicalReplication, extra } = options;
  return {
    max_connections: '100',
    max_prepared_transactions: String(PREPARED_MAX),
    log_min_messages: 'warning',
    log_line_prefix: '%m [%p] %q%u@%d ',
    timezone: 'UTC',
    log_timezone: 'UTC',
    datestyle: 'iso, mdy',
    // Fix the language of Postgres' messages, which would otherwise depend on the environment. The C locale is used
    // because every machine has it.
    lc_messages: 'C',
    default_text_search_config: 'pg_catalog.english',
    // `effective_io_concurrency` sets how many page requests can be in flight to the pageserver. Raise it, because its
    // default is only 1 up to Postgres 17.
    effective_io_concurrency: '64',
    // The same limit for the pages that VACUUM, ANALYZE and a replica's replay announce.
    maintenance_io_concurrency: '64',
    // Let a role use SET ROLE to become the roles that it creates, as a superuser could. From Postgres 16 on,
    // CREATEROLE alone does not allow that.
    ...(pgVersion >= 16 ? { createrole_self_grant: 'set, inherit' } : {}),
    ...(options.isForTests ? QUICK_START : {}),
    ...extra,
    // Strata depends on the following settings, so `extra` cannot override them.
    listen_addresses: '',
    unix_socket_directories: socketDir,
    unix_socket_permissions: '0700',
    ...(certificateFile === undefined ? {} : tlsSettings(certificateFile)),
    ...(commitsByOwnWal ? FLUSHED_WAL : UNFLUSHED_WAL),
    ...(options.isForTests ? { fsync: 'off', wal_init_zero: 'off' } : {}),
    full_page_writes: 'off',
    wal_level: hasLogicalReplication ? 'logical' : 'replica',
    max_wal_senders: '10',
    max_slot_wal_keep_size: hasLogicalReplication ? SLOT_WAL_MOST : '-1',
    synchronous_commit: 'on',
    wal_sender_timeout: '60s',
    restart_after_crash: 'off',
    dynamic_shared_memory_type: options.isInPod ? 'sysv' : 'posix',
    // A pod can map its node's huge pages without being allowed to use them, and Postgres then dies of SIGBUS.
    ...(options.isInPod ? { huge_pages: 'off' } : {}),
    // Only with `sync` does Postgres announce the pages that it will read, which the shim then fetches concurrently.
    // An I/O worker would wait for one request to the pageserver at a time, and io_uring would bypass the shim.
    ...(pgVersion >= 18 ? { io_method: 'sync' } : {}),
  };
}

/**
 * How far a replication slot may lag before Postgres invalidates it. Without a limit, the WAL that a slot retains could
 * fill the compute's disk. The lag of the proposer's slot is bounded separately, by wal-limit.ts.
 */
const SLOT_WAL_MOST = `${SLOT_LAG_MAX_BYTES / 1024 ** 3}GB`;

/**
 * Smaller caches for the short-lived computes of tests. At each start, Postgres initialises its buffers and opens as
 * many files as it may. None of these settings limits what a session can do.
 */
const QUICK_START: Settings = { shared_buffers: '32MB', wal_buffers: '256kB', max_files_per_process: '256' };

const UNFLUSHED_WAL: Settings = {
  fsync: 'off',
  wal_init_zero: 'off',
  wal_recycle: 'off',
  synchronous_standby_names: PROPOSER_NAME,
};

/**
 * Settings for a compute whose commits wait for Postgres' own WAL flush. `fsync` is on, but the shim skips it for all
 * files except WAL. Early writeback of those other files is disabled too.
 */
const FLUSHED_WAL: Settings = {
  fsync: 'on',
  synchronous_standby_names: '',
  bgwriter_flush_after: '0',
  checkpoint_flush_after: '0',
};

function tlsSettings(certificateFile: string): Settings {
  return {
    ssl: 'on',
    ssl_cert_file: certificateFile,
    ssl_key_file: certificateFile,
    ssl_min_protocol_version: 'TLSv1.2',
  };
}

/**
 * Returns limits on replication slots and origins that allow ten more than currently exist. Postgres does not start if
 * a limit is below the existing number. Up to Postgres 17, `max_replication_slots` limits both.
 */
export function replicationLimits(pgVersion: PgVersion, count: { origins: number; slots: number }): Settings {
  const most = String(Math.max(count.origins, count.slots) + 10);
  return { max_replication_slots: most, ...(pgVersion >= 18 ? { max_active_replication_origins: most } : {}) };
}

/** Postgres does not start with more prepared transactions than its limit, and an outside cluster can have more. */
export function preparedLimit(count: number): Settings {
  return count > PREPARED_MAX ? { max_prepared_transactions: String(count) } : {};
}

/**
 * Returns a hot standby's settings, which extend and override those of every compute. `hot_standby_feedback` is off, so
 * vacuum on the primary does not wait for the standby's queries. A query that conflicts with WAL replay is cancelled
 * after 30 seconds, Postgres' default. A forgotten query thus cannot keep other sessions from seeing new data.
 */
export function standbySettings(options: {
  readonly pgVersion: PgVersion;
  readonly timelineId: string;
  readonly safekeepers: readonly { readonly host: string; readonly port: number }[];
  readonly passwordFile: string;
  /**
   * The primary's values of settings such as max_connections. A hot standby refuses to start if its own values are
   * lower.
   */
  readonly parameters: ControlFileParameters;
}): Settings {
  const { timelineId, safekeepers, passwordFile, parameters } = options;
  const most = (own: number, primary: number): string => String(Math.max(own, primary));
  const hosts = safekeepers.map(({ host }) => host).join(',');
  const ports = safekeepers.map(({ port }) => port).join(',');
  const file = passwordFile.replace(/[\\']/g, '\\$&');
  const unencrypted = 'sslmode=disable gssencmode=disable';
  return {
    primary_conninfo: `host=${hosts} port=${ports} user=${timelineId} passfile='${file}' ${unencrypted}`,
    hot_standby: 'on',
    max_standby_streaming_delay: '30s',
    wal_retrieve_retry_interval: '200ms',
    synchronous_standby_names: '',
    max_connections: most(100, parameters.maxConnections),
    // The primary can restart with another size or on another host, while this standby keeps running.
    max_worker_processes: most(WORKER_PROCESSES_MAX, parameters.maxWorkerProcesses),
    max_wal_senders: most(10, parameters.maxWalSenders),
    max_prepared_transactions: most(PREPARED_MAX, parameters.maxPreparedTransactions),
    max_locks_per_transaction: most(options.pgVersion >= 19 ? 128 : 64, parameters.maxLocksPerTransaction),
  };
}

/** Formats the settings as postgresql.conf text. */
export function encodeSettings(settings: Settings): string {
  const lines = Object.entries(settings).map(([name, value]) => `${name} = '${value.replaceAll("'", "''")}'`);
  return `# Written by Strata at each start; changes made here are lost.\n${lines.join('\n')}\n`;
}

/**
 * The contents of pg_hba.conf. Every role must authenticate with a password. Clients whose socket the proxy hands off
 * match the `host` lines, which reject the platform's own role.
 *
 * The shim checks that role's password, instead of Postgres (admin-password.ts). Never use this file or `shardHbaFile`
 * for a server without the shim and `adminLoginEnvironment`.
 */
export const hbaFile = `# Written by Strata at each start.
local all,replication ${ADMIN_ROLE} trust
local all all scram-sha-256
host all ${ADMIN_ROLE} all reject
host all all all scram-sha-256
`;

/**
 * The pg_hba.conf of a shard other than the home shard. It trusts local connections of users: the router has already
 * checked the password, and the shim rejects clients that do not come through the router.
 */
export const shardHbaFile = `# Written by Strata at each start.
local all,replication ${ADMIN_ROLE} trust
local all all trust
host all ${ADMIN_ROLE} all reject
host all all all scram-sha-256
`;
