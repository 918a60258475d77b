/**
 * A pooled client authenticates to the pool, not to Postgres: with SCRAM-SHA-256 against the role's verifier, or with a
 * password supplied with its request. Either way, the pool obtains the role's SCRAM keys, and uses them to log in to
 * Postgres. The keys are held only in memory.
 *
 * As in Postgres, the responses do not reveal whether a role exists. A role without a verifier goes through the same
 * exchange and gets the same error.
 */
import { createHmac, hash, randomBytes } from 'node:crypto';
import type { Duplex } from 'node:stream';
import { LRUCache } from 'lru-cache';
import { readBytes } from '../../base/net/read-bytes.ts';
import { certificateHash } from '../../postgres/auth/channel-binding.ts';
import type { Password } from '../../postgres/auth/saslprep.ts';
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import {
  keysOfPassword,
  parseVerifier,
  type ScramKeys,
  ScramServer,
  type ScramVerifier,
} from '../../postgres/scram.ts';
import { certificateShownTo } from '../session/handoff.ts';
import { MESSAGE_HEADER_BYTES, STARTUP_TIMEOUT_MS } from '../session/packets.ts';
import { SessionError } from './session-error.ts';

/** How a client authenticates. */
export type Proof =
  /** The client runs a SCRAM exchange over its stream. */
  | { readonly kind: 'scram' }
  /** An in-process client, such as SQL over HTTP, supplies the password directly. */
  | { readonly kind: 'password'; readonly password: Password };

const AUTHENTICATION = { ok: 0, sasl: 10, saslContinue: 11, saslFinal: 12 } as const;
export const AUTHENTICATION_OK = encodeAuthentication(AUTHENTICATION.ok);
const PASSWORD_MESSAGE = 0x70; // The Postgres protocol's SASLResponse message, type 'p'.
/** The size limit of a SASL message, as in Postgres (PG_MAX_SASL_MESSAGE_LENGTH). */
const MAX_SASL_BYTES = 1024;
const MECHANISM = 'SCRAM-SHA-256';
/** SCRAM with TLS channel binding, which prevents man-in-the-middle attacks. */
const BINDING_MECHANISM = 'SCRAM-SHA-256-PLUS';
const ITERATIONS = 4096;
const KNOWN_PASSWORDS_MAX = 1000;

/** `password` is the client's password, if the client has sent it in clear text. */
export function proofOf(password: Password | undefined): Proof {
  return password === undefined ? { kind: 'scram' } : { kind: 'password', password };
}

export class Authenticator {
  /**
   * The secret from which a fake SCRAM salt is derived for a database role that has no password verifier. The same role
   * thus always gets the same salt.
   */
  readonly #mockKey = randomBytes(32);
  readonly #hashKey = randomBytes(32).toString('base64');
  /**
   * Caches the SCRAM keys of correct passwords, because deriving them takes milliseconds. The cache key is a keyed hash
   * of the password and its verifier.
   */
  readonly #known = new LRUCache<string, ScramKeys>({ max: KNOWN_PASSWORDS_MAX });

  /**
   * Returns the role's SCRAM keys, or undefined if the client has disconnected. Throws SessionError if authentication
   * fails.
   */
  async authenticate(
    client: Duplex,
    user: string,
    verifierText: string | undefined,
    proof: Proof,
  ): Promise<ScramKeys | undefined> {
    const verifier = verifierText === undefined ? undefined : parseVerifier(verifierText);
    const keys =
      proof.kind === 'password'
        ? await this.#check(proof.password, verifierText ?? '', verifier ?? this.#mockVerifier(user))
        : await timedExchange(client, verifier ?? this.#mockVerifier(user));
    if (keys === 'gone') return undefined;
    if (keys === undefined || verifier === undefined) {
      throw new SessionError('28P01', `password authentication failed for user "${user}"`);
    }
    return keys;
  }

  async #check(password: Password, text: string, verifier: ScramVerifier): Promise<ScramKeys | undefined> {
    const id = hash('sha256', [this.#hashKey, text, Buffer.from(password).toString('hex')].join('\0'), 'base64');
    const known = this.#known.get(id);
    if (known !== undefined) return known;
    const keys = await keysOfPassword(password, verifier);
    if (keys !== undefined) this.#known.set(id, keys);
    return keys;
  }

  #mockVerifier(user: string): ScramVerifier {
    const salt = createHmac('sha256', this.#mockKey).update(user).digest().subarray(0, 16).toString('base64');
    return { iterations: ITERATIONS, salt, storedKey: randomBytes(32), serverKey: randomBytes(32) };
  }
}

/**
 * Returns the certificate hash for SCRAM channel binding. Returns undefined if the client has no TLS, or the
 * certificate does not support binding.
 */
export function channelBindingOf(client: Duplex): Buffer | undefined {
  const certificate = certificateShownTo(client);
  return certificate && certificateHash(certificate);
}

function timedExchange(client: Duplex, verifier: ScramVerifier): Promise<ScramKeys | 'gone' | undefined> {
  const timer = setTimeout(() => client.destroy(), STARTUP_TIMEOUT_MS);
  return exchange(client, verifier).finally(() => clearTimeout(timer));
}

async function exchange(client: Duplex, verifier: ScramVerifier): Promise<ScramKeys | 'gone' | undefined> {
  const endPoint = channelBindingOf(client);
  const mechanisms = endPoint === undefined ? [MECHANISM] : [BINDING_MECHANISM, MECHANISM];
  client.write(encodeAuthentication(AUTHENTICATION.sasl, ...mechanisms.map(cstring), Buffer.alloc(1)));
  const initial = await readSaslMessage(client);
  if (initial === undefined) return 'gone';
  const nameEnd = initial.indexOf(0);
  const mechanism = initial.toString('utf8', 0, Math.max(0, nameEnd));
  if (!mechanisms.includes(mechanism))
    throw new SessionError('08P01', 'client selected an invalid SASL authentication mechanism');
  const scram = new ScramServer(verifier, mechanism === BINDING_MECHANISM ? endPoint : undefined);
  const first = initial.toString('utf8', nameEnd + 5); // skips the 4-byte length after the mechanism name
  // Reject a possible downgrade attack. The SCRAM flag "y" means that the client supports channel binding and believes
  // that the server does not, but this server does support it.
  if (endPoint !== undefined && first.startsWith('y')) {
    throw new SessionError('28000', 'SCRAM channel binding negotiation error');
  }
  const answer = scram.first(first);
  if (answer === undefined) throw new SessionError('08P01', 'malformed SCRAM message');
  client.write(encodeAuthentication(AUTHENTICATION.saslContinue, answer));
  const final = await readSaslMessage(client);
  if (final === undefined) return 'gone';
  const result = scram.final(final.toString('utf8'));
  if (result === undefined) return undefined;
  client.write(encodeAuthentication(AUTHENTICATION.saslFinal, result.answer));
  return result.keys;
}

async function readSaslMessage(client: Duplex): Promise<Buffer | undefined> {
  const header = await readBytes(client, MESSAGE_HEADER_BYTES);
  if (header === undefined) return undefined;
  const length = header.readUInt32BE(1) - 4;
  if (header[0] !== PASSWORD_MESSAGE || length < 0 || length > MAX_SASL_BYTES) {
    throw new SessionError('08P01', `expected SASL response, got message type ${header[0]}`);
  }
  return readBytes(client, length);
}

function encodeAuthentication(kind: number, ...payload: readonly (Buffer | string)[]): Buffer {
  const code = Buffer.alloc(4);
  code.writeUInt32BE(kind);
  return encodeMessage('R', code, ...payload);
}
