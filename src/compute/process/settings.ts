/**
 * The configuration files of a compute. Its disk is a cache, so it writes no full page images and does not restart after a crash: it is started again from storage.
 * A commit is durable when a quorum of safekeepers has it or, with a single safekeeper on the same disk, when Postgres has flushed its own WAL.
 */
import type { ControlFileParameters } from '../../postgres/control-file.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { SLOT_LAG_MAX_BYTES } from '../../postgres/wal/replication-slot.ts';

/** The bootstrap superuser: the platform's own, never given to users. */
export const ADMIN_ROLE = 'strata_admin';
/** Of the proposer's slot. */
export const PROPOSER_SLOT = 'strata';
/** The name under which the proposer connects; commits wait for it. A subscription connects under its own name, and nobody calls one so. */
export const PROPOSER_NAME = 'strata_proposer';

export const SHARED_BUFFERS_MB = 128;

export type Settings = Readonly<Record<string, string>>;

/** Settings of every compute; `extra` may change any of those that are not about durability. */
export function computeSettings(options: {
  readonly pgVersion: PgVersion;
  readonly socketDir: string;
  /** Certificate and key, as PEM, in one file. Undefined: this Postgres has no TLS. */
  readonly certificateFile: string | undefined;
  /** A commit returns when Postgres has flushed its WAL (own-wal.ts). */
  readonly commitsByOwnWal?: boolean;
  readonly skipsFsync?: boolean;
  readonly hasLogicalReplication?: boolean;
  readonly extra?: Settings;
}): Settings {
  const { pgVersion, socketDir, certificateFile, commitsByOwnWal, hasLogicalReplication, extra } = options;
  return {
    shared_buffers: `${SHARED_BUFFERS_MB}MB`, // In the smallest size of a compute too, which is 1 GB: it cannot change while Postgres runs.
    max_connections: '100',
    max_prepared_transactions: '64',
    max_wal_size: '1GB',
    log_min_messages: 'warning',
    log_line_prefix: '%m [%p] %q%u@%d ',
    timezone: 'UTC',
    log_timezone: 'UTC',
    datestyle: 'iso, mdy',
    // What every machine has; else it would be as the environment says.
    lc_messages: 'C',
    default_text_search_config: 'pg_catalog.english',
    // So many pages may be on their way from the pageserver; until 17 Postgres would ask for one at a time.
    effective_io_concurrency: '64',
    // Whoever may create a role may also become it, as a superuser could (from 16 that is no longer implied).
    ...(pgVersion >= 16 ? { createrole_self_grant: 'set, inherit' } : {}),
    ...extra,
    // What follows is what makes a compute of Strata: not to be changed.
    listen_addresses: '',
    unix_socket_directories: socketDir,
    unix_socket_permissions: '0700',
    ...(certificateFile === undefined ? {} : tlsSettings(certificateFile)),
    ...(commitsByOwnWal ? FLUSHED_WAL : UNFLUSHED_WAL),
    ...(options.skipsFsync ? { fsync: 'off', wal_init_zero: 'off' } : {}),
    full_page_writes: 'off',
    wal_level: hasLogicalReplication ? 'logical' : 'replica',
    max_wal_senders: '10',
    max_slot_wal_keep_size: hasLogicalReplication ? SLOT_WAL_MOST : '-1',
    synchronous_commit: 'on',
    wal_sender_timeout: '60s',
    restart_after_crash: 'off',
    dynamic_shared_memory_type: 'posix',
    ...(pgVersion >= 18 ? { io_method: 'worker' } : {}),
  };
}

/** How far a slot may be behind before Postgres gives it up: its WAL fills this disk. The proposer's is never behind by more than wal-room.ts says. */
const SLOT_WAL_MOST = `${SLOT_LAG_MAX_BYTES / 1024 ** 3}GB`;

const UNFLUSHED_WAL: Settings = {
  fsync: 'off',
  wal_init_zero: 'off',
  wal_recycle: 'off',
  synchronous_standby_names: PROPOSER_NAME,
};

/** The shim lets flushes of WAL through, and no others; the system is not to write the others early either. */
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

/** Room for those replication origins and slots that there are, without which Postgres does not start, and for ten more. Until 17 one setting is for both. */
export function replicationRoom(pgVersion: PgVersion, count: { origins: number; slots: number }): Settings {
  const most = String(Math.max(count.origins, count.slots) + 10);
  return { max_replication_slots: most, ...(pgVersion >= 18 ? { max_active_replication_origins: most } : {}) };
}

/**
 * What a hot standby has besides, and before, those of every compute. It says nothing to its primary, whose vacuum does not wait for queries here. Replay waits for them instead, for as
 * long as Postgres has it by default; then it goes on, and the query that is in its way is cancelled: one that was forgotten must not stop the others from seeing what is new.
 */
export function standbySettings(options: {
  readonly pgVersion: PgVersion;
  readonly timelineId: string;
  readonly safekeepers: readonly { readonly host: string; readonly port: number }[];
  readonly passwordFile: string;
  /** Of the primary: without as much room a standby does not start. */
  readonly parameters: ControlFileParameters;
}): Settings {
  const { timelineId, safekeepers, passwordFile, parameters } = options;
  const most = (own: number, primary: number): string => String(Math.max(own, primary));
  const hosts = safekeepers.map(({ host }) => host).join(',');
  const ports = safekeepers.map(({ port }) => port).join(',');
  const file = passwordFile.replace(/[\\']/g, '\\$&');
  return {
    primary_conninfo: `host=${hosts} port=${ports} user=${timelineId} passfile='${file}' sslmode=disable gssencmode=disable`,
    hot_standby: 'on',
    max_standby_streaming_delay: '30s',
    wal_retrieve_retry_interval: '200ms',
    synchronous_standby_names: '',
    max_connections: most(100, parameters.maxConnections),
    max_worker_processes: most(8, parameters.maxWorkerProcesses),
    max_wal_senders: most(10, parameters.maxWalSenders),
    max_prepared_transactions: most(64, parameters.maxPreparedTransactions),
    max_locks_per_transaction: most(options.pgVersion >= 19 ? 128 : 64, parameters.maxLocksPerTransaction),
  };
}

/** postgresql.conf text. */
export function encodeSettings(settings: Settings): string {
  const lines = Object.entries(settings).map(([name, value]) => `${name} = '${value.replaceAll("'", "''")}'`);
  return `# Written by Strata at each start; changes made here are lost.\n${lines.join('\n')}\n`;
}

/** pg_hba.conf: everybody proves a password. Whose socket the proxy hands over comes by `host`; the platform's own role never does. */
export const hbaFile = `# Written by Strata at each start.
local all all scram-sha-256
local replication ${ADMIN_ROLE} scram-sha-256
host all ${ADMIN_ROLE} all reject
host all all all scram-sha-256
`;

/** For a shard other than the home shard. The router has checked the password, and the shim admits no other client. */
export const shardHbaFile = `# Written by Strata at each start.
local all ${ADMIN_ROLE} scram-sha-256
local replication ${ADMIN_ROLE} scram-sha-256
local all all trust
host all ${ADMIN_ROLE} all reject
host all all all scram-sha-256
`;
