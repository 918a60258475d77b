/**
 * Authenticates a TLS client whose connection the proxy relays to Postgres.
 *
 * The proxy terminates TLS, so Postgres sees an unencrypted connection and offers no channel binding. The proxy
 * therefore runs the SCRAM exchange with the client itself, and logs in to Postgres with the keys that the exchange
 * yields. Postgres still decides whether the client may connect.
 *
 * The proxy also runs the exchange for a personal login, with or without TLS.
 */
import { randomBytes } from 'node:crypto';
import type { Duplex } from 'node:stream';
import type { PersonalRequest } from '../api/wake.ts';
import { StrataError } from '../base/errors.ts';
import type { Password } from '../postgres/auth/saslprep.ts';
import type { ScramKeys } from '../postgres/scram.ts';
import { Authenticator, channelBindingOf, proofOf } from './pool/authentication.ts';
import type { PersonalLogins, PersonalSession } from './pool/personal-logins.ts';
import { SessionError } from './pool/session-error.ts';
import type { ComputeHandle } from './session/compute-access.ts';
import { provePassword } from './session/password.ts';

export interface RelayedClient {
  readonly client: Duplex;
  /** The bytes read from the client after its startup message. */
  readonly said: Buffer;
  readonly compute: ComputeHandle;
  readonly user: string;
  readonly database: string;
  /** The client's password, if it was sent in clear text. */
  readonly password: Password | undefined;
}

export const WRONG_PASSWORD = '28P01';

export class RelayedLogins {
  readonly #authenticator = new Authenticator();
  readonly #personalLogins: PersonalLogins;

  constructor(personalLogins: PersonalLogins) {
    this.#personalLogins = personalLogins;
  }

  /** Like `logIn`, for a personal login. Also throws if the password is wrong. */
  async logInPersonally(
    postgres: Duplex,
    { client, said, compute, user, database, password }: RelayedClient,
    request: PersonalRequest,
  ): Promise<PersonalSession | undefined> {
    let session: PersonalSession | undefined;
    if (said.length > 0) client.unshift(said);
    await provePassword(postgres, client, async () => {
      const { verifier } = await compute.roleLogin(user, database);
      session = await this.#personalLogins.authenticate(client, request, verifier, proofOf(password));
      if (session === undefined) throw new StrataError('unavailable', 'the client disconnected');
      return session.keys;
    });
    return session;
  }

  /**
   * Runs the password exchange once `postgres` has responded to the startup message. Resolves when the remaining bytes
   * can be relayed. Throws if the client disconnects or violates the protocol.
   */
  async logIn(postgres: Duplex, relayed: RelayedClient): Promise<void> {
    const { client, said, password } = relayed;
    if (password === undefined && channelBindingOf(client) !== undefined) {
      if (said.length > 0) client.unshift(said);
      return provePassword(postgres, client, () => this.#keys(relayed));
    }
    if (password !== undefined) await provePassword(postgres, client, () => Promise.resolve(password));
    postgres.write(said);
  }

  /**
   * Authenticates the client, and returns the SCRAM keys for logging in to Postgres. For a wrong password the keys are
   * random, so that Postgres itself rejects and logs the attempt.
   */
  async #keys({ client, compute, user, database }: RelayedClient): Promise<ScramKeys> {
    const { verifier } = await compute.roleLogin(user, database);
    try {
      const keys = await this.#authenticator.authenticate(client, user, verifier, { kind: 'scram' });
      if (keys === undefined) throw new StrataError('unavailable', 'the client disconnected');
      return keys;
    } catch (error) {
      if (!(error instanceof SessionError) || error.sqlState !== WRONG_PASSWORD) throw error;
      return { clientKey: randomBytes(32), serverKey: randomBytes(32) };
    }
  }
}
