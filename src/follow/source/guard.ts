/**
 * Keeps Strata's sessions from delaying the source's application. Even a read takes locks. A schema change would wait
 * for them, and the application's queries would queue behind that change.
 *
 * The guard has two sessions of its own, which run statements only while a guarded session is busy:
 * - The *watcher* polls for sessions that wait for a guarded one, and interrupts that one.
 * - The *watchdog* runs a loop in the server, which takes over if the polls stop. No timeout can replace it: a
 *   statement may take any time while Strata is alive, and a backend that is blocked in `send` ignores a cancellation.
 *   It needs PL/pgSQL and `track_activities`. Without them, only the timeouts of `GUARDED_SETTINGS` remain.
 */
import type { Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import { connectionOf } from '../../pg-tools/raw-query.ts';
import { connectToSource } from './connect.ts';
import { type Backends, REST, SILENCE_MS_MAX, watchdogStatement, watchQuery } from './guard-sql.ts';
import { SERVER_INSTANCE } from './source-objects.ts';

export const LOCK_TIMEOUT_MS = 80;
export const GUARDED_SETTINGS = `SET lock_timeout = ${LOCK_TIMEOUT_MS};
  SET idle_in_transaction_session_timeout = ${SILENCE_MS_MAX}; SET tcp_user_timeout = ${SILENCE_MS_MAX}`;

/** Makes the source end a session whose host is lost. */
export const KEEPALIVES = 'SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3';
/** The settings of the guard's own sessions. Only the role that has logged in may signal its backends. */
const OWN_SETTINGS = `SET ROLE NONE; SET search_path = ''; SET jit = off; ${KEEPALIVES};
  SET default_transaction_isolation = 'read committed';
  SELECT set_config(name, '0', false) FROM pg_settings
    WHERE name IN ('statement_timeout', 'transaction_timeout', 'idle_session_timeout')`;

/** A session yields at the second poll that finds it blocking another, so that short reads can finish. */
const POLL_MS = 45;
const HEARTBEAT_MS = SILENCE_MS_MAX / 4;
const ADMIN_SHUTDOWN = '57P01';

/**
 * - `reader`: yields by ending.
 * - `kept`: opens no transaction blocks, and yields by cancelling its statement.
 * - `lent`: a reader whose socket another program uses. It always counts as busy.
 * - `replication`: locks no tables. It is only ended if it is closed during a command.
 */
export type SessionKind = 'reader' | 'kept' | 'lent' | 'replication';

interface Backend {
  readonly client: Client;
  readonly pid: number;
  /** Tells apart the servers behind one address. */
  readonly server: string;
  readonly canRunWatchdog: boolean;
}

interface Member extends Backend {
  kind: SessionKind;
  answeredAtMs: number;
  wasBusy: boolean;
  isBlocking: boolean;
  hasYielded: boolean;
  readonly abandon: () => void;
}

const members = new WeakMap<Client, Member>();

/** Gives a single session its own guard, until it closes. */
export async function guardSession(client: Client, source: SourceConnection): Promise<void> {
  await client.query(GUARDED_SETTINGS);
  await new SourceGuard(source).add(client, 'reader');
}

export function guardAs(client: Client, kind: SessionKind): void {
  const member = members.get(client);
  if (member !== undefined) member.kind = kind;
}

/** Returns true if the guard has ended the session, or is about to. */
export function hasYielded(client: Client): boolean {
  const member = members.get(client);
  return member !== undefined && member.kind !== 'kept' && (member.hasYielded || member.isBlocking);
}

/** Returns true if the session is open, and is not running a statement. */
export function isReady(client: Client): boolean {
  return !isRunning(client) && !connectionOf(client).stream.destroyed;
}

/**
 * Closes a connection at once, even if it is busy or its peer is unreachable. A backend that is running or waiting
 * would not notice that, so the backend of a guarded session is terminated.
 */
export function disconnect(client: Client): void {
  members.get(client)?.abandon();
  if (client.getTransactionStatus() === 'I' || isReady(client)) client.end().catch(() => {});
  connectionOf(client).stream.destroy();
}

/** Its own sessions open with the first guarded session, and close after the last. */
export class SourceGuard {
  readonly #source: SourceConnection;
  readonly #members = new Set<Member>();
  /** The backends whose connections were closed during a statement. */
  readonly #abandoned = new Set<number>();
  #opening: Promise<Backend> | undefined;
  #watcher: Backend | undefined;
  #watchdog: Client | undefined;
  #timer: NodeJS.Timeout | undefined;
  #isPolling = false;

  constructor(source: SourceConnection) {
    this.#source = source;
  }

  /** Guards a session until it closes. If this throws, the caller must close it. */
  async add(client: Client, kind: SessionKind): Promise<void> {
    const member: Member = {
      ...(await identify(client)),
      ...{ kind, answeredAtMs: performance.now(), wasBusy: false, isBlocking: false, hasYielded: false },
      abandon: () => this.#remove(member),
    };
    members.set(client, member);
    this.#members.add(member);
    this.#timer ??= setInterval(() => void this.#poll(), POLL_MS).unref();
    client.once('end', member.abandon);
    connectionOf(client)
      .once('replicationStart', () => this.#members.delete(member)) // A streaming walsender watches its socket.
      // The watchdog's notice arrives on another socket, which this process may read later.
      .prependListener('errorMessage', ({ code }: DatabaseError) => {
        if (code === ADMIN_SHUTDOWN && kind !== 'replication') member.hasYielded = true;
      })
      .on('readyForQuery', () => {
        member.answeredAtMs = performance.now();
        if (client.getTransactionStatus() === 'I') member.wasBusy = false;
        else this.#startWatchdog();
      });
    const { server } = await this.#open();
    if (kind === 'replication' || server === member.server) return;
    throw new StrataError('unavailable', 'its address leads to several servers: use the address of one server');
  }

  #remove(member: Member): void {
    if (!this.#members.delete(member)) return;
    if (isRunning(member.client) || member.kind === 'lent') this.#abandoned.add(member.pid);
    if (this.#abandoned.size > 0 || this.#members.size === 0) queueMicrotask(() => void this.#poll());
  }

  async #poll(): Promise<void> {
    if (this.#isPolling) return;
    this.#isPolling = true;
    const busy = [...this.#members].filter(isBusy);
    // Most statements of a kept session take a millisecond, and are not worth a poll.
    const isNeeded = busy.some(({ kind, wasBusy }) => kind !== 'kept' || wasBusy);
    for (const member of this.#members) member.wasBusy = busy.includes(member);
    busy.forEach(keepAlive);
    try {
      if (isNeeded) this.#startWatchdog();
      if (isNeeded || this.#abandoned.size > 0) await this.#watch();
      else await this.#rest();
    } catch (error) {
      // No session may keep its locks unwatched.
      const problem = new Error(`could not watch for lock conflicts: ${(error as Error).message}`);
      for (const { client } of busy) connectionOf(client).stream.destroy(problem);
      this.#abandoned.clear();
      this.#close();
    }
    await this.#opening?.catch(() => {});
    this.#isPolling = false;
    if (this.#members.size + this.#abandoned.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#close();
  }

  async #watch(): Promise<void> {
    const { client } = this.#watcher ?? (await this.#open());
    const overdue = [...this.#members].flatMap(({ pid, isBlocking }) => (isBlocking ? [pid] : []));
    const abandoned = [...this.#abandoned];
    const query = { text: watchQuery(this.#backends(), overdue, abandoned), query_timeout: SILENCE_MS_MAX };
    const { rows } = await client.query<{ pid: number }>(query);
    for (const pid of abandoned) this.#abandoned.delete(pid);
    for (const member of this.#members) {
      member.isBlocking = rows.some(({ pid }) => pid === member.pid);
      if (member.isBlocking && overdue.includes(member.pid)) this.#onYield(member);
    }
  }

  async #rest(): Promise<void> {
    for (const member of this.#members) member.isBlocking = false;
    const query = { text: REST, query_timeout: SILENCE_MS_MAX };
    if (this.#watchdog !== undefined && isRunning(this.#watchdog)) await this.#watcher?.client.query(query);
  }

  #onYield(member: Member): void {
    if (member.kind === 'kept') return;
    member.hasYielded = true;
    connectionOf(member.client).stream.destroy(); // A paused socket would not report its end.
  }

  #startWatchdog(): void {
    if (this.#watcher === undefined || this.#watchdog === undefined || !isReady(this.#watchdog)) return;
    // If the statement is cancelled, the next poll starts it again.
    this.#watchdog.query(watchdogStatement(this.#watcher.pid, this.#backends())).catch(() => {});
  }

  #backends(): Backends {
    const watched = [...this.#members].filter(({ kind }) => kind !== 'replication');
    return {
      all: [...watched.map(({ pid }) => pid), ...this.#abandoned],
      kept: watched.flatMap(({ pid, kind }) => (kind === 'kept' ? [pid] : [])),
    };
  }

  #open(): Promise<Backend> {
    return (this.#opening ??= this.#openBoth().catch((error: unknown) => {
      this.#opening = undefined;
      throw error;
    }));
  }

  async #openBoth(): Promise<Backend> {
    const clients: Client[] = [];
    const open = async (): Promise<Client> => {
      const client = await connectToSource(this.#source, { settings: OWN_SETTINGS });
      clients.push(client);
      client.once('end', () => {
        if (client === this.#watcher?.client || client === this.#watchdog) this.#close();
      });
      return client;
    };
    try {
      const watcher = await identify(await open());
      this.#watchdog = watcher.canRunWatchdog ? await open() : undefined;
      this.#watchdog?.on('notice', ({ message }) => {
        for (const member of this.#members) if (String(member.pid) === message) this.#onYield(member);
      });
      return (this.#watcher = watcher);
    } catch (error) {
      clients.forEach(disconnect);
      throw error;
    }
  }

  #close(): void {
    if (this.#watcher === undefined) return;
    for (const client of [this.#watcher.client, this.#watchdog]) if (client !== undefined) disconnect(client);
    this.#opening = this.#watcher = this.#watchdog = undefined;
  }
}

async function identify(client: Client): Promise<Backend> {
  const { rows } = await client.query<Omit<Backend, 'client'>>(
    `SELECT pg_backend_pid() AS pid, ${SERVER_INSTANCE}::text AS server,
       current_setting('track_activities')::bool AND EXISTS (SELECT FROM pg_language
         WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'USAGE')) AS "canRunWatchdog"`,
  );
  return { client, ...rows[0]! };
}

function isRunning(client: Client): boolean {
  return !(client as Client & { readyForQuery: boolean }).readyForQuery;
}

function isBusy({ client, kind }: Member): boolean {
  return kind !== 'replication' && (kind === 'lent' || isRunning(client) || client.getTransactionStatus() !== 'I');
}

/** Keeps `idle_in_transaction_session_timeout` from ending a session while Strata is alive. */
function keepAlive({ client, kind, answeredAtMs }: Member): void {
  if (kind === 'lent' || !isReady(client) || performance.now() - answeredAtMs < HEARTBEAT_MS) return;
  client.query(';').catch(() => {});
}
