/**
 * The proxy's entry point for every client. It reads until it knows the client's endpoint, waits while the control
 * plane wakes that endpoint, and connects the client to its Postgres. When possible, it hands off the socket, and
 * Postgres talks to the client directly (handoff.ts). A client that came through a tunnel, or that named its endpoint
 * only inside TLS, is relayed instead (relay.ts). The proxy takes part in the password exchange only if Postgres cannot
 * conduct it (relayed-login.ts).
 */
import type { Duplex } from 'node:stream';
import { READ_BYTES_MAX } from '../api/gateway/handoff.ts';
import { namesEndpoint } from '../api/wake.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { isLoopback } from '../base/net/addresses.ts';
import type { TlsServer } from '../base/net/tls-server.ts';
import { chooseRequestId, currentRequestId, inRequest } from '../base/request-id.ts';
import { encodeStartupPacket } from '../postgres/wire.ts';
import { HttpClients } from './http/http-clients.ts';
import { canBeHandedOff } from '../base/net/socket-handle.ts';
import { proofOf } from './pool/authentication.ts';
import type { PersonalSession } from './pool/personal-logins.ts';
import { Pool, type PoolOptions } from './pool/pool.ts';
import { encodeSessionError, SessionError } from './pool/session-error.ts';
import { RelayedLogins, WRONG_PASSWORD } from './relayed-login.ts';
import type { Router } from './router/router.ts';
import type { Arrival } from './session/arrival.ts';
import type { Passage } from './session/compute-access.ts';
import { negotiate, type Startup, type TlsBeginning } from './session/negotiation.ts';
import { encodeFatal, STARTUP_TIMEOUT_MS } from './session/packets.ts';
import { type PasswordAttempt, PasswordGuard, type PasswordTried, UNKNOWN_ROLE } from './session/password-guard.ts';
import { askPassword } from './session/password.ts';
import { relay } from './session/relay.ts';
import { countRefusal, relayedSessions } from './session/session-metrics.ts';
import { endpointOfServerName, findTarget } from './session/startup.ts';
import { enterCompute, sendStartup } from './session/upstream.ts';
import { WaitingClient } from './session/waiting-client.ts';

export interface ClientsOptions extends PoolOptions {
  readonly tls: TlsServer;
}

/** A client whose compute is awake and has admitted it, and that the proxy is about to connect to Postgres. */
interface Entry {
  readonly passage: Passage;
  /** The bytes that the client sent while it waited for its compute. The client's stream is now paused. */
  readonly said: Buffer;
  /** Aborted when the client disconnects. */
  readonly signal: AbortSignal;
  readonly passwordTried: PasswordTried;
}

export class Clients {
  readonly #options: ClientsOptions;
  readonly #passwords = new PasswordGuard();
  readonly #logins: RelayedLogins;
  #router: Promise<Router> | undefined;
  readonly pool: Pool;
  readonly http: HttpClients;

  constructor(options: ClientsOptions) {
    this.#options = options;
    this.pool = new Pool(options, this.#passwords, async (session) => {
      this.#router ??= import('./router/router.ts').then(({ Router }) => new Router(options.log));
      return (await this.#router).open(session);
    });
    this.#logins = new RelayedLogins(this.pool.personalLogins);
    this.http = new HttpClients({
      serveClient: (stream, arrival) => this.serve(stream, arrival),
      pool: this.pool,
      log: options.log,
    });
  }

  /**
   * Serves a new Postgres protocol connection from its first byte. Resolves when the client has been passed on or
   * rejected.
   */
  serve(stream: Duplex, arrival: Arrival): Promise<void> {
    return inRequest(currentRequestId() ?? chooseRequestId(undefined), () => this.#serve(stream, arrival));
  }

  async #serve(stream: Duplex, arrival: Arrival): Promise<void> {
    let client = stream;
    let refusal: unknown;
    const startTimer = (): NodeJS.Timeout => setTimeout(() => client.destroy(), STARTUP_TIMEOUT_MS);
    let startupTimer = startTimer();
    try {
      const startup = await negotiate(stream, {
        tls: this.#options.tls,
        serverAddress: arrival.serverAddress,
        secured: (secured) => (client = secured),
        http: (client, isSecured) =>
          this.http.serve(client, { ...arrival, isEncrypted: arrival.isEncrypted || isSecured }),
        tlsBegun: async (beginning) => {
          clearTimeout(startupTimer); // The startup timeout limits the client, not the wake of its compute.
          try {
            return await this.#handOffTls(stream, arrival, beginning);
          } catch (error) {
            // The socket handoff failed. Save the error, and let the proxy terminate TLS itself, because the client can
            // receive the error only after a TLS handshake.
            refusal = error;
            return false;
          } finally {
            startupTimer = startTimer();
          }
        },
        cancel: (request) => this.pool.cancel(request) || this.#options.access.cancel(request),
      });
      if (startup === undefined) return;
      if (refusal !== undefined) throw refusal;
      clearTimeout(startupTimer);
      if (startup.client === stream && !arrival.isEncrypted && !isLoopback(arrival.serverAddress)) {
        throw new StrataError(
          'unauthorized',
          `${arrival.serverAddress} accepts only TLS connections: add sslmode=require`,
        );
      }
      await this.#begin(startup, arrival);
    } catch (error) {
      const coded = toStrataError(error);
      countRefusal(coded.code);
      if (coded.code === 'internal') this.#options.log.warn({ err: error }, 'a client connection failed');
      // Send the error, and keep reading from the socket. Otherwise the client's disconnect would go unnoticed.
      if (!client.destroyed) client.end(encodeFatal(coded)).resume();
    } finally {
      clearTimeout(startupTimer);
    }
  }

  /**
   * Hands off a TLS client if its destination address or server name identifies the endpoint, so that Postgres
   * terminates TLS. Returns false if the proxy must terminate TLS.
   */
  async #handOffTls(
    client: Duplex,
    arrival: Arrival,
    { read, answeredBytes, serverName }: TlsBeginning,
  ): Promise<boolean> {
    const { serverAddress, clientAddress } = arrival;
    const { access } = this.#options;
    const { endpointId, isPooled } = endpointOfServerName(serverName);
    const isNamed = namesEndpoint({ endpointId, serverAddress });
    if (access.handsOver === 'none' || !canBeHandedOff(client) || !isNamed || isPooled || arrival.isPooled)
      return false;
    const attempt = { endpointId, serverAddress, clientAddress, user: UNKNOWN_ROLE };
    // Do not hand off a client that is being rate-limited for wrong passwords. The proxy must terminate TLS itself to
    // learn the client's database role, so that it can apply the limit to the affected role only.
    if (this.#passwords.isSlowed(attempt)) return false;
    return this.#enter(client, attempt, async ({ passage, said, passwordTried }) => {
      // If a primary is serving in place of a read-only endpoint, do not hand the TLS client off to it. The primary's
      // certificate has different host names than the endpoint that the client asked for.
      const tlsClients = passage.isStandIn ? 'none' : passage.tlsClients;
      const isTaken = tlsClients === 'all' || (tlsClients === 'local' && isLoopback(serverAddress));
      if (isTaken && read.length + said.length <= READ_BYTES_MAX) {
        const decrypted = { ...arrival, isEncrypted: true, ...(serverName === undefined ? {} : { serverName }) };
        const tls = { answeredBytes, returned: (stream: Duplex) => void this.serve(stream, decrypted) };
        return passage.handOver(client, { passwordTried, read: Buffer.concat([read, said]), tls });
      }
      passage.settled();
      passwordTried(false);
      client.unshift(said);
      return false;
    });
  }

  async #begin(startup: Startup, arrival: Arrival): Promise<void> {
    const { client, protocol } = startup;
    const { access, refusedRoles } = this.#options;
    const { serverAddress, clientAddress, isPooled } = arrival;
    const serverName = startup.serverName ?? arrival.serverName;
    const { endpointId, at, user, holder, database, parameters, ...target } = findTarget(
      startup.parameters,
      serverName,
    );
    const endpoint = { endpointId, at, serverAddress, clientAddress };
    const password = arrival.isPasswordAhead === true ? await askPassword(client) : undefined;
    if (isPooled === true || target.isPooled) {
      const request = { ...endpoint, user, database };
      return void (await this.pool.attach(client, { request, holder, parameters, protocol, proof: proofOf(password) }));
    }
    if (refusedRoles.includes(user))
      throw new StrataError('unauthorized', `role "${user}" is reserved for the platform`);
    const packet = encodeStartupPacket(parameters, protocol);
    const lacksEndpoint = !namesEndpoint(endpoint);
    const entered = await this.#enter(client, { ...endpoint, user }, async (entry) => {
      const { passage, said, signal, passwordTried } = entry;
      const read = Buffer.concat([packet, said]);
      const mayHandOff = access.handsOver === 'all' && holder === undefined;
      if (mayHandOff && canBeHandedOff(client) && read.length <= READ_BYTES_MAX) {
        return passage.handOver(client, { passwordTried, read, lacksEndpoint });
      }
      const upstream = await sendStartup(passage, packet, signal);
      return upstream && { ...entry, upstream };
    });
    if (entered === true) return;
    const { upstream, passage, said, passwordTried } = entered;
    let personal: PersonalSession | undefined;
    try {
      const relayed = { client, said, compute: passage.compute, user, database, password };
      const asked = { endpointId: endpointId ?? passage.defaultEndpointId, serverAddress, user };
      if (holder === undefined) await this.#logins.logIn(upstream, relayed);
      else personal = await this.#logins.logInPersonally(upstream, relayed, { ...asked, holder });
    } catch (error) {
      upstream.destroy();
      passage.settled();
      passwordTried(error instanceof SessionError && error.sqlState === WRONG_PASSWORD);
      if (!(error instanceof SessionError)) throw error;
      return void client.end(encodeSessionError(error)).resume();
    }
    const cut = relay(client, upstream, passage, passwordTried, lacksEndpoint);
    if (personal !== undefined && !upstream.destroyed) upstream.once('close', personal.watch(cut));
    relayedSessions.value++;
  }

  /**
   * Waits until the rate limit on password attempts admits the client, and then calls `enterCompute`. Both waits end if
   * the client disconnects.
   */
  async #enter<T>(
    client: Duplex,
    attempt: PasswordAttempt,
    enter: (entry: Entry) => Promise<T | undefined>,
  ): Promise<T> {
    const waiting = new WaitingClient(client);
    const signal = waiting.gone;
    let passwordTried: PasswordTried | undefined;
    try {
      const tried = (passwordTried = await this.#passwords.admit(attempt, signal));
      return await enterCompute(this.#options.access, attempt, signal, async (passage) => {
        let entered: T | undefined;
        try {
          return (entered = await enter({ passage, said: waiting.hold(), signal, passwordTried: tried }));
        } finally {
          if (entered === undefined) waiting.read();
        }
      });
    } catch (error) {
      passwordTried?.(false);
      const said = waiting.hold();
      if (!client.destroyed && said.length > 0) client.unshift(said);
      throw error;
    }
  }
}
