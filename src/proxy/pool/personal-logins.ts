/**
 * Authenticates the clients that have a personal login (control/access/personal-logins.ts), and ends their sessions
 * when the login ends. Postgres does not know such a password, so the proxy logs in with the keys of the role's own.
 */
import type { Duplex } from 'node:stream';
import type { PersonalLogin, PersonalRequest } from '../../api/wake.ts';
import { toStrataError } from '../../base/errors.ts';
import { maskKeys, parseVerifier, type ScramKeys } from '../../postgres/scram.ts';
import type { ComputeAccess } from '../session/compute-access.ts';
import { Authenticator, type Proof } from './authentication.ts';
import { SessionError } from './session-error.ts';

export interface PersonalSession {
  /** The keys of the role's own password. */
  readonly keys: ScramKeys;
  /** Calls `end` once the login has ended. Call the result when the session closes. */
  watch(end: () => void): () => void;
}

const CHECK_INTERVAL_MS = 1000;

export class PersonalLogins {
  readonly #access: Pick<ComputeAccess, 'personalLogin'>;
  readonly #authenticator = new Authenticator();
  /** The functions that end the open sessions of each login. */
  readonly #watched = new Map<string, Set<() => void>>();

  constructor(access: Pick<ComputeAccess, 'personalLogin'>) {
    this.#access = access;
  }

  /**
   * `ownVerifier` is the role's verifier in Postgres. Returns undefined if the client has disconnected. Throws
   * SessionError if authentication fails, with the same error for a wrong password and for a login that has ended.
   */
  async authenticate(
    client: Duplex,
    request: PersonalRequest,
    ownVerifier: string | undefined,
    proof: Proof,
  ): Promise<PersonalSession | undefined> {
    const login = await this.#access.personalLogin(request);
    const proved = await this.#authenticator.authenticate(client, request.user, login?.verifier, proof);
    if (proved === undefined || login === undefined) return undefined;
    const [clientKey, serverKey] = [login.maskedClientKey, login.maskedServerKey].map((key) =>
      Buffer.from(key, 'base64'),
    ) as [Buffer, Buffer];
    const keys = maskKeys({ clientKey, serverKey }, proved);
    // The control plane learns of a password that was set with SQL only later, and the pool may need no new login.
    if (parseVerifier(ownVerifier ?? '')?.serverKey.equals(keys.serverKey) !== true)
      throw new SessionError('28P01', `password authentication failed for user "${request.user}"`);
    return { keys, watch: (end) => this.#watch(request, login, end) };
  }

  #watch(request: PersonalRequest, login: PersonalLogin, end: () => void): () => void {
    const id = JSON.stringify([request, login.verifier]);
    const known = this.#watched.get(id);
    const ends = (known ?? new Set<() => void>()).add(end);
    const check = async (): Promise<void> => {
      if (ends.size > 0 && (await this.#isValid(request, login))) return schedule();
      this.#watched.delete(id);
      for (const each of ends) each();
    };
    const schedule = (): void => void setTimeout(() => void check(), CHECK_INTERVAL_MS).unref();
    this.#watched.set(id, ends);
    if (known === undefined) schedule();
    return () => void ends.delete(end);
  }

  /** Sessions continue while the control plane is unreachable. */
  #isValid(request: PersonalRequest, { verifier }: PersonalLogin): Promise<boolean> {
    return this.#access.personalLogin(request).then(
      (login) => login?.verifier === verifier,
      (error: unknown) => toStrataError(error).code !== 'not-found',
    );
  }
}
