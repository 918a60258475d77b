/**
 * A `pg` client that uses only its explicit configuration. A plain `pg` client fills every missing or empty parameter
 * from the PG* variables and ~/.pgpass, which describe the user's other servers. A caller that wants these defaults
 * resolves them first (pg-tools/source/connection-defaults.ts).
 *
 * A lint rule prevents the rest of `src/` from creating a plain client.
 */
import { isAscii } from 'node:buffer';
import type { EventEmitter } from 'node:events';
import type { TLSSocket } from 'node:tls';
import { Client, type ClientConfig } from 'pg';
import { startTimeLimit } from '../base/time-limit.ts';
import { certificateHash } from './auth/channel-binding.ts';
import { ScramClient } from './scram.ts';

export class ExplicitClient extends Client {
  readonly #connectTimeoutMs: number;

  constructor(config: ClientConfig) {
    // `pg` has no option to ignore the PG* variables, so hide the environment. It reads them only in its constructor,
    // which is synchronous.
    const environment = process.env;
    process.env = {};
    try {
      super({ ...config, connectionTimeoutMillis: 0, password: config.password || noPassword });
    } finally {
      process.env = environment;
    }
    usePostgresSaslprep(this);
    this.#connectTimeoutMs = config.connectionTimeoutMillis ?? 0;
  }

  /**
   * Connects, and enforces the connection timeout with an error that names the database and the host. The `pg`
   * package's own timeout error says only "timeout expired".
   */
  override connect = ((callback?: (error: Error) => void): Promise<Client> | void => {
    if (callback !== undefined) return super.connect(callback);
    if (this.#connectTimeoutMs === 0) return super.connect();
    const limit = {
      step: `connecting to database ${this.database} at ${this.host}`,
      limitMs: this.#connectTimeoutMs,
      outcome: 'the attempt was cancelled; try again',
    };
    const { connection } = this as unknown as PgInternals;
    return super.connect().finally(startTimeLimit(limit, (error) => connection.stream.destroy(error)));
  }) as Client['connect'];
}

function noPassword(): never {
  throw new Error('the server requires a password, but none was supplied');
}

type SaslHandler = (message: { readonly data: string }) => unknown;

interface PgInternals {
  /**
   * The client's password. If it was configured as a function, `pg` has replaced it with the function's result by the
   * time the server answers the first SASL message.
   */
  readonly password: string;
  readonly saslSession: { readonly mechanism: string; readonly response: string } | null | undefined;
  readonly connection: EventEmitter & { readonly stream: TLSSocket; sendSCRAMClientFinalMessage(text: string): void };
  _handleAuthSASLContinue: SaslHandler;
  _handleAuthSASLFinal: SaslHandler;
}

/**
 * Replaces two of `pg`'s SCRAM handlers, so that non-ASCII passwords are normalized as Postgres does it
 * (auth/saslprep.ts). Postgres leaves some passwords unnormalized. `pg` always normalizes and has no option to prevent
 * it, so it could not log in with such a password. ASCII passwords still use `pg`'s own handlers.
 */
function usePostgresSaslprep(client: Client): void {
  const pg = client as unknown as PgInternals;
  const ownContinue = pg._handleAuthSASLContinue.bind(pg);
  const ownFinal = pg._handleAuthSASLFinal.bind(pg);
  let scram: ScramClient | undefined;
  pg._handleAuthSASLContinue = async (message) => {
    const { password, saslSession, connection } = pg;
    if (!saslSession || typeof password !== 'string' || isAscii(Buffer.from(password))) return ownContinue(message);
    try {
      const peer = saslSession.mechanism.endsWith('-PLUS') ? connection.stream.getPeerX509Certificate() : undefined;
      scram = new ScramClient(password, saslSession.response, peer && certificateHash(peer));
      await scram.prepare(message.data);
      return connection.sendSCRAMClientFinalMessage(scram.final(message.data));
    } catch (error) {
      return connection.emit('error', error);
    }
  };
  pg._handleAuthSASLFinal = (message) => {
    if (scram === undefined) return ownFinal(message);
    try {
      return scram.verify(message.data);
    } catch (error) {
      return pg.connection.emit('error', error);
    }
  };
}
