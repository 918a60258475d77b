/**
 * A client of the pool proves who it is to the pool, not to Postgres: by SCRAM-SHA-256 against the role's verifier, or by a password that was given with it. Either way the pool
 * comes by the role's keys, with which it logs in to Postgres itself. They are in memory only.
 *
 * As in Postgres, nobody learns from the answers whether there is such a role: who has no verifier is led through the same exchange to the same refusal.
 */
import { createHmac, hash, randomBytes } from 'node:crypto';
import type { Duplex } from 'node:stream';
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
import { certificateShownTo } from '../session/hand-over.ts';
import { MESSAGE_HEADER_BYTES, STARTUP_TIMEOUT_MS } from '../session/packets.ts';
import { SessionError } from './session-error.ts';

/** How a client shows who it is. */
export type Proof =
  /** It is asked for its password over the stream. */
  | { readonly kind: 'scram' }
  /** Of a client in this process, which was given it. */
  | { readonly kind: 'password'; readonly password: Password };

const AUTHENTICATION = { ok: 0, sasl: 10, saslContinue: 11, saslFinal: 12 } as const;
export const AUTHENTICATION_OK = encodeAuthentication(AUTHENTICATION.ok);
const PASSWORD_MESSAGE = 0x70; // 'p'
/** Postgres' own limit (PG_MAX_SASL_MESSAGE_LENGTH). */
const MAX_SASL_BYTES = 1024;
const MECHANISM = 'SCRAM-SHA-256';
/** Binds to the TLS channel, so that nobody can stand between. */
const BINDING_MECHANISM = 'SCRAM-SHA-256-PLUS';
const ITERATIONS = 4096;
const KNOWN_PASSWORDS_MAX = 1000;

export class Authenticator {
  /** Makes the salts that roles without a verifier seem to have, the same each time. */
  readonly #mockKey = randomBytes(32);
  readonly #hashKey = randomBytes(32).toString('base64');
  /** Passwords that were right, by a keyed hash of them and their verifier: to compute the keys takes milliseconds. */
  readonly #known = new Map<string, ScramKeys>();

  /** Undefined when the client has left. Throws SessionError when it did not prove to know the role's password. */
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
    if (keys === undefined) return undefined;
    const [oldest] = this.#known.keys();
    if (this.#known.size >= KNOWN_PASSWORDS_MAX && oldest !== undefined) this.#known.delete(oldest);
    this.#known.set(id, keys);
    return keys;
  }

  #mockVerifier(user: string): ScramVerifier {
    const salt = createHmac('sha256', this.#mockKey).update(user).digest().subarray(0, 16).toString('base64');
    return { iterations: ITERATIONS, salt, storedKey: randomBytes(32), serverKey: randomBytes(32) };
  }
}

/** What the client can bind its SCRAM exchange to; undefined if it has no TLS, or the certificate does not allow it. */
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
  const first = initial.toString('utf8', nameEnd + 5); // the length, -1 for none, lies between
  // "y": it could bind, and heard that the server cannot.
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
