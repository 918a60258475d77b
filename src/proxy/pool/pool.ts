/**
 * The entry point for pooled sessions. A client authenticates (authentication.ts), and then shares the pool's
 * connections to its endpoint's Postgres with other clients, one transaction at a time (client.ts).
 */
import { randomBytes, randomInt } from 'node:crypto';
import type { Duplex } from 'node:stream';
import { type ClientRequest, namesEndpoint } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Metric } from '../../base/metrics.ts';
import { parseVerifier, type ScramKeys } from '../../postgres/scram.ts';
import { encodeMessage, encodeNegotiation } from '../../postgres/wire.ts';
import type { Connection, Connections, TakeOver } from '../native/connections.ts';
import type { ComputeAccess, ComputeHandle } from '../session/compute-access.ts';
import type { PasswordGuard } from '../session/password-guard.ts';
import { pooledSessions } from '../session/session-metrics.ts';
import { NO_ENDPOINT_HINT } from '../session/startup.ts';
import { AUTHENTICATION_OK, Authenticator, type Proof } from './authentication.ts';
import { Logins } from '../../api/gateway/logins.ts';
import { PooledClient } from './client.ts';
import { EndpointServers } from './endpoint-servers.ts';
import { type ResolvedLogin, LoginCache } from './login-cache.ts';
import { encodeParameterStatus, READY } from './messages.ts';
import { FORWARDING_PARAMETER } from './forwarding.ts';
import { PersonalLogins, type PersonalSession } from './personal-logins.ts';
import { poolMetrics } from './pool-metrics.ts';
import type { ServerGroup } from './server-group.ts';
import { logIn } from './server-login.ts';
import type { ServerSource } from './server-source.ts';
import { encodeSessionError, SessionError } from './session-error.ts';
import { FIRST_PROCESS_ID } from './statements.ts';

export interface PoolOptions {
  readonly access: ComputeAccess;
  /** Roles that may not connect through the pool, such as the platform's superuser. */
  readonly refusedRoles: readonly string[];
  readonly log: Logger;
  /** Reads and writes the pool's sockets through the native addon. If undefined, the pool uses Node's streams. */
  readonly connections?: Connections | undefined;
  /** How long a client waits for a connection to Postgres; a minute by default. */
  readonly waitMaxMs?: number;
}

export interface PoolSession {
  readonly request: ClientRequest;
  /** The holder of a personal login. */
  readonly holder?: string | undefined;
  /** Startup parameters for Postgres, `user` and `database` among them. */
  readonly parameters: ReadonlyMap<string, string>;
  /** Protocol version as the client sent it, major << 16 | minor. */
  readonly protocol: number;
  readonly proof: Proof;
}

/** A client of a sharded database that has logged in at the home shard. */
export interface RoutedSession {
  readonly endpointId: string;
  readonly clientAddress: string;
  readonly home: ServerGroup;
  /** True for a read replica that has `strata.forward_writes`, which the router does not support. */
  readonly expectsForwarding: boolean;
  /** Returns the group of pooled server connections to another shard than the home shard. */
  readonly groupOf: (endpointId: string) => Promise<ServerGroup>;
  readonly wakeHome: () => Promise<ComputeHandle>;
}

/** Starts serving a client of a sharded database through the router, beginning with the client's first query. */
export type ServeRouted = (connection: Connection, processId: number) => Pick<PooledClient, 'cancel'>;
export type OpenRouted = (session: RoutedSession) => Promise<ServeRouted>;

/**
 * The startup parameter that the pool sets on connections to a sharded database. The shim requires it in every session
 * of such a database.
 */
const ROUTING_PARAMETER = 'strata.pool_routes';
/** The interval of the pool's periodic maintenance, which expires caches and closes idle connections. */
const TEND_INTERVAL_MS = 1000;
const WRONG_PASSWORD = '28P01';

export class Pool {
  readonly #options: PoolOptions;
  readonly #passwords: PasswordGuard;
  readonly #openRouted: OpenRouted;
  readonly #authenticator = new Authenticator();
  readonly personalLogins: PersonalLogins;
  readonly #endpoints = new Map<string, EndpointServers>();
  /** Clients by their cancel key (process ID and secret), in hex. */
  readonly #clients = new Map<string, Pick<PooledClient, 'cancel'>>();
  readonly #logins = new Logins();
  readonly #entrances: LoginCache;
  readonly #takeOver: TakeOver = (stream) => this.#options.connections?.take(stream) ?? stream;
  readonly #closing = new AbortController();
  readonly #tending: NodeJS.Timeout;
  /**
   * The counter from which the pool assigns process IDs to its clients. It starts at a random value, so that different
   * proxies are unlikely to assign the same IDs. Otherwise `pg_cancel_backend` sent through another proxy could cancel
   * the wrong client's request.
   */
  #clientCount = randomInt(FIRST_PROCESS_ID);

  constructor(options: PoolOptions, passwords: PasswordGuard, openRouted: OpenRouted) {
    this.#openRouted = openRouted;
    this.#options = options;
    this.#passwords = passwords;
    this.personalLogins = new PersonalLogins(options.access);
    this.#entrances = new LoginCache(options.access, this.#logins);
    this.#tending = setInterval(() => this.#tend(), TEND_INTERVAL_MS).unref();
  }

  /**
   * Serves a client that has sent its startup message. The client first gets an authentication request or, if its
   * password was supplied, AuthenticationOk or a fatal error. Resolves to the endpoint's ID when the session has begun,
   * and to undefined if it is rejected. Never rejects.
   */
  async attach(client: Duplex, session: PoolSession): Promise<string | undefined> {
    const gone = new AbortController();
    const leave = (): void => gone.abort();
    client.once('close', leave);
    try {
      return await this.#begin(client, session, gone.signal);
    } catch (error) {
      if (client.destroyed) return undefined;
      if (!(error instanceof SessionError) && !(error instanceof StrataError)) {
        this.#options.log.warn({ err: error }, 'could not start a pooled session');
      }
      client.end(encodeSessionError(error));
      return undefined;
    } finally {
      client.off('close', leave);
    }
  }

  /**
   * Handles a cancel request. Returns false if the key is not the pool's. Otherwise resolves when the cancel can no
   * longer hit a later request.
   */
  cancel(request: Buffer): false | Promise<void> {
    const client = this.#clients.get(request.toString('hex', 8));
    return client === undefined ? false : client.cancel();
  }

  get hasClients(): boolean {
    return this.#clients.size > 0;
  }

  metrics(): readonly Metric[] {
    return poolMetrics(this.#endpoints);
  }

  close(): void {
    clearInterval(this.#tending);
    this.#closing.abort(new StrataError('unavailable', 'the platform is stopping'));
    for (const endpoint of this.#endpoints.values()) endpoint.close();
    this.#options.connections?.close();
  }

  async #begin(client: Duplex, session: PoolSession, signal: AbortSignal): Promise<string | undefined> {
    const { refusedRoles } = this.#options;
    const { request, protocol } = session;
    const { user } = request;
    if (refusedRoles.includes(user))
      throw new StrataError('unauthorized', `role "${user}" is reserved for the platform`);
    if (session.parameters.has('replication')) {
      throw new SessionError('0A000', 'a replication connection cannot be pooled: use the direct connection string');
    }
    const negotiation = encodeNegotiation(protocol, session.parameters);
    if (negotiation !== undefined) client.write(negotiation);
    const passwordTried = await this.#passwords.admit(request, signal);
    try {
      const endpointId = await this.#join(client, session, signal);
      passwordTried(false);
      return endpointId;
    } catch (error) {
      const isWrong = error instanceof SessionError && error.sqlState === WRONG_PASSWORD;
      passwordTried(isWrong);
      if (!isWrong || namesEndpoint(request)) throw error;
      throw new SessionError(WRONG_PASSWORD, error.message, { hint: NO_ENDPOINT_HINT });
    }
  }

  async #join(client: Duplex, session: PoolSession, signal: AbortSignal): Promise<string | undefined> {
    const { access } = this.#options;
    const proved = await this.#authenticate(client, session, signal);
    if (proved === undefined) return undefined;
    const { endpointId, isStandIn, login, keys } = proved;
    // If the client named no endpoint, record the current default one. The session and its server connections then stay
    // on this branch even if the project's default branch changes.
    const request = { ...session.request, endpointId: session.request.endpointId ?? proved.defaultEndpointId };
    const parameters = new Map([...session.parameters].filter(([name]) => !name.startsWith('_pq_.')));
    if (login.isHomeShard === true) parameters.set(ROUTING_PARAMETER, 'on');
    else if (login.isHomeShard === false) {
      throw new SessionError('0A000', `endpoint "${endpointId}" is one shard of a branch`, {
        hint: 'Use the pooled connection string of the branch, which "strata connection-string" prints.',
      });
    } else if (login.forwardsWrites) parameters.set(FORWARDING_PARAMETER, 'on');
    if (!login.isAdmitted) (await logIn(access, request, parameters, keys, signal)).socket.destroy();
    const endpoint = this.#endpoint(endpointId);
    endpoint.maxConnections = login.maxConnections;
    const itsRequest = isStandIn ? toEndpoint(request, endpointId) : { ...request, lastEndpointId: endpointId };
    const group = await endpoint.group(itsRequest, parameters, login, keys);
    const serveRouted =
      login.isHomeShard === true
        ? await this.#route(endpointId, group, keys, login.forwardsWrites === true)
        : undefined;
    if (client.destroyed) return undefined;
    const reported = group.reported!;
    const key = Buffer.alloc(8);
    key.writeUInt32BE(FIRST_PROCESS_ID + (this.#clientCount++ % FIRST_PROCESS_ID));
    randomBytes(4).copy(key, 4);
    const statuses = Array.from(reported, ([name, value]) => encodeParameterStatus(name, value));
    const connection = this.#takeOver(client);
    connection.write(Buffer.concat([AUTHENTICATION_OK, ...statuses, encodeMessage('K', key), READY]));
    const id = key.toString('hex');
    connection.once('close', () => this.#clients.delete(id));
    const stopWatching = proved.watch?.(() => {
      void this.#clients.get(id)?.cancel();
      // The in-memory stream of an HTTP request tells its other side only of an end.
      connection.end();
      setImmediate(() => connection.destroy());
    });
    if (stopWatching !== undefined) connection.once('close', stopWatching);
    pooledSessions.value++;
    if (serveRouted !== undefined) {
      this.#clients.set(id, serveRouted(connection, key.readUInt32BE()));
      return endpointId;
    }
    const openWriter = async (): Promise<ServerSource> => {
      const writer = await this.#groupOf({ ...request, isToWrite: true }, parameters, keys);
      writer.add(pooled, connection);
      return writer;
    };
    const pooled: PooledClient = new PooledClient(
      connection,
      key.readUInt32BE(),
      request.clientAddress,
      group,
      reported,
      login.forwardsWrites ? openWriter : undefined,
    );
    this.#clients.set(id, pooled);
    group.add(pooled, connection);
    pooled.start();
    return endpointId;
  }

  #route(endpointId: string, home: ServerGroup, keys: ScramKeys, expectsForwarding: boolean): Promise<ServeRouted> {
    const { request, parameters } = home;
    const { clientAddress, user, database } = request;
    // The other shards check no password, so the home shard decides whether the client's is still valid.
    const isValid = async (): Promise<boolean> => {
      const asked = toEndpoint(request, endpointId);
      const { login } = this.#entrances.known(asked) ?? (await this.#entrances.ask(asked, this.#closing.signal));
      return parseVerifier(login.verifier ?? '')?.serverKey.equals(keys.serverKey) === true;
    };
    return this.#openRouted({
      ...{ endpointId, clientAddress, home, expectsForwarding },
      groupOf: (id) =>
        this.#groupOf({ endpointId: id, serverAddress: '', clientAddress, user, database }, parameters, keys, isValid),
      wakeHome: async () => {
        const passage = await this.#options.access.admit(request, this.#closing.signal);
        passage.settled();
        return passage.compute;
      },
    });
  }

  /**
   * Returns the group of pooled server connections to an endpoint other than the one that the client connected to: the
   * primary, for a client of a read replica, or another shard.
   */
  async #groupOf(
    asked: ClientRequest,
    parameters: ReadonlyMap<string, string>,
    keys: ScramKeys,
    isValid?: () => Promise<boolean>,
  ): Promise<ServerGroup> {
    const { endpointId, login } =
      this.#entrances.known(asked) ?? (await this.#entrances.ask(asked, this.#closing.signal));
    const endpoint = this.#endpoint(endpointId);
    endpoint.maxConnections = login.maxConnections;
    const request = { ...toEndpoint(asked, endpointId), isToWrite: false };
    return endpoint.group(request, parameters, login, keys, login.isHomeShard === false ? isValid : undefined);
  }

  #endpoint(id: string): EndpointServers {
    const known = this.#endpoints.get(id);
    if (known !== undefined) return known;
    const { access, waitMaxMs } = this.#options;
    const endpoint = new EndpointServers(access, this.#logins, this.#takeOver, this.#closing.signal, waitMaxMs);
    this.#endpoints.set(id, endpoint);
    return endpoint;
  }

  /** Authenticates the client. Resolves to undefined if the client has disconnected. */
  async #authenticate(
    client: Duplex,
    { request, holder, proof }: PoolSession,
    signal: AbortSignal,
  ): Promise<(ResolvedLogin & Partial<PersonalSession> & { readonly keys: ScramKeys }) | undefined> {
    const entrance = this.#entrances.known(request) ?? (await this.#entrances.ask(request, signal));
    if (holder !== undefined) {
      const { serverAddress, user, endpointId = entrance.defaultEndpointId } = request;
      const asked = { endpointId, serverAddress, user, holder };
      const personal = await this.personalLogins.authenticate(client, asked, entrance.login.verifier, proof);
      return personal && { ...entrance, ...personal };
    }
    const keys = await this.#authenticator.authenticate(client, request.user, entrance.login.verifier, proof);
    return keys && { ...entrance, keys };
  }

  #tend(): void {
    this.#logins.tend();
    this.#entrances.tend();
    for (const [id, endpoint] of this.#endpoints) {
      endpoint.runMaintenance();
      if (endpoint.isUnused) this.#endpoints.delete(id);
    }
  }
}

/**
 * Rewrites a connection request as if the client had named `endpointId`, so that the client shares pooled connections
 * with that endpoint's own clients.
 */
function toEndpoint(request: ClientRequest, endpointId: string): ClientRequest {
  return { ...request, endpointId, serverAddress: '' };
}
