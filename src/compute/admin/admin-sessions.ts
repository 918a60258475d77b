/** The platform's own sessions in one running Postgres. Frequent queries share one long-lived session. */
import pLimit from 'p-limit';
import type { Client } from 'pg';
import { sharedRead } from '../../base/concurrency/shared-read.ts';
import type { ActivitySample, ClusterCatalog } from '../../api/control.ts';
import type { RoleLogin } from '../../api/wake.ts';
import { type Lsn, parseLsn } from '../../postgres/lsn.ts';
import {
  ActivityMonitor,
  type AdminAddress,
  type AdminSessionOptions,
  connectAdmin,
  readCatalog,
  readRoleLogin,
} from './admin.ts';
import { readSubscriptions } from './subscriptions.ts';
import { type PostgresStatistics, readStatistics } from './statistics.ts';

/**
 * Overrides for settings that users can change for a database or endpoint, and that would break the platform's
 * sessions. Statement logging is off too, because users can read the log and the platform's statements contain password
 * verifiers.
 */
const OWN_SETTINGS = [
  'search_path=pg_catalog,pg_temp', // keeps user-defined functions from shadowing built-in ones
  'default_transaction_read_only=off',
  'default_transaction_isolation=read\\ committed',
  'idle_in_transaction_session_timeout=0',
  'synchronous_commit=on',
  'role=none',
  'idle_session_timeout=0',
  'log_statement=none',
  'log_min_duration_statement=-1',
  'log_duration=off',
]
  .map((setting) => `-c ${setting}`)
  .join(' ');

interface Monitor {
  readonly client: Client;
  readonly activity: ActivityMonitor;
}

/** Opens a session as the platform's superuser. The caller must end the session. */
export function openAdminSession(
  address: AdminAddress,
  database?: string,
  options: Omit<AdminSessionOptions, 'options'> = {},
): Promise<Client> {
  return connectAdmin(address, database, { ...options, options: OWN_SETTINGS });
}

/** Runs `use` in a temporary admin session. Its statements have no timeout other than `lock_timeout`. */
export async function withAdminSession<T>(
  address: AdminAddress,
  database: string,
  use: (client: Client) => Promise<T>,
): Promise<T> {
  const client = await openAdminSession(address, database, { isUnhurried: true });
  return use(client).finally(() => client.end());
}

export class AdminSessions {
  readonly address: AdminAddress;
  #monitor: Promise<Monitor> | undefined;
  /**
   * Keeps the sampling of client activity from running while `visit` has one of the platform's short admin sessions
   * open.
   */
  readonly #mutex = pLimit(1);
  /**
   * Returns the end of Postgres' flushed WAL. Every new branch needs it. With one query each, hundreds of concurrent
   * branch creations would time out in the queue of the shared session.
   */
  readonly flushLsn = sharedRead(async (): Promise<Lsn> => {
    const { rows } = await (await this.shared()).query<{ lsn: string }>('SELECT pg_current_wal_flush_lsn() AS lsn');
    return parseLsn(rows[0]!.lsn);
  });

  constructor(address: AdminAddress) {
    this.address = address;
  }

  /** Opens a new superuser session, separate from the long-lived one that `shared` returns. The caller must end it. */
  open(database?: string): Promise<Client> {
    return openAdminSession(this.address, database);
  }

  /** Returns the shared long-lived session, and reconnects if it was lost. */
  async shared(): Promise<Client> {
    return (await this.#monitoring()).client;
  }

  activity(): Promise<ActivitySample> {
    return this.#mutex(async () => (await this.#monitoring()).activity.sample());
  }

  /** Runs `use` in a short superuser session that does not count as client activity on the compute. */
  visit<T>(database: string, use: (client: Client) => Promise<T>): Promise<T> {
    return this.#mutex(async () => {
      const { activity } = await this.#monitoring();
      const client = await this.open(database);
      activity.ignoreSession();
      return use(client).finally(() => client.end());
    });
  }

  async statistics(): Promise<PostgresStatistics> {
    return readStatistics(await this.shared());
  }

  async catalog(): Promise<ClusterCatalog> {
    const client = await this.shared();
    return { ...(await readCatalog(client)), subscriptions: await readSubscriptions(client) };
  }

  async roleLogin(user: string, database: string): Promise<RoleLogin> {
    return readRoleLogin(await this.shared(), user, database);
  }

  /**
   * Terminates the walsenders of subscribers, because a Postgres shutdown would wait until they have received all WAL.
   * Subscribers later reconnect and resume.
   */
  async endSubscribers(): Promise<void> {
    const client = await this.shared();
    await client.query('SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE usesysid <> 10');
  }

  async close(): Promise<void> {
    await this.#monitor?.then(({ client }) => client.end()).catch(() => {});
  }

  #monitoring(): Promise<Monitor> {
    this.#monitor ??= this.open().then(
      (client) => {
        client.once('end', () => (this.#monitor = undefined));
        return { client, activity: new ActivityMonitor(client) };
      },
      (error: unknown) => {
        this.#monitor = undefined;
        throw error;
      },
    );
    return this.#monitor;
  }
}
