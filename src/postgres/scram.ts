/**
 * SCRAM-SHA-256 as Postgres speaks it in its SASL messages: both halves, of which the server's can bind to the TLS channel, and the verifier that Postgres keeps of a password.
 * (RFC 5802, RFC 5929, RFC 7677; Postgres: the chapter "SASL Authentication", src/common/scram-common.c.)
 *
 *   verifier   SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>      salt and keys in base64
 *
 * A password makes two keys. The ClientKey logs in, wherever the verifier is that of the same salt; the ServerKey proves that a server knows the verifier.
 */
import { createHash, createHmac, pbkdf2, pbkdf2Sync, randomBytes, timingSafeEqual } from 'node:crypto';
import { promisify } from 'node:util';
import { Allowances } from '../base/allowances.ts';
import { StrataError } from '../base/errors.ts';
import { type Password, saslprep } from './auth/saslprep.ts';

/** A role's owner chooses the count, and hashing occupies a thread that all projects share. */
const ITERATIONS_MAX = 1_000_000;
/** Postgres' default is 4,096. Longer hashes take turns by role, and leave the other threads to ordinary logins. */
const QUICK_ITERATIONS_MAX = 20_000;
const slowHashesBySalt = new Allowances(1);
const slowHashes = new Allowances(1);
const KEY_BYTES = 32;
const NONCE_BYTES = 18;
const VERIFIER = /^SCRAM-SHA-256\$(\d+):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)$/;

export interface ScramKeys {
  readonly clientKey: Buffer;
  readonly serverKey: Buffer;
}

export interface ScramVerifier {
  readonly iterations: number;
  /** In base64. */
  readonly salt: string;
  readonly storedKey: Buffer;
  readonly serverKey: Buffer;
}

/** Undefined for what is no SCRAM verifier, an md5 hash for example. */
export function parseVerifier(text: string): ScramVerifier | undefined {
  const [, iterations, salt, storedKey, serverKey] = VERIFIER.exec(text) ?? [];
  if (iterations === undefined || salt === undefined || storedKey === undefined || serverKey === undefined) return;
  const keys = { storedKey: Buffer.from(storedKey, 'base64'), serverKey: Buffer.from(serverKey, 'base64') };
  if (keys.storedKey.length !== KEY_BYTES || keys.serverKey.length !== KEY_BYTES) return undefined;
  return { iterations: Number(iterations), salt, ...keys };
}

/** The keys of the password when it is the verifier's; undefined for another. */
export async function keysOfPassword(password: Password, verifier: ScramVerifier): Promise<ScramKeys | undefined> {
  const keys = await deriveKeys(password, verifier.salt, verifier.iterations);
  return timingSafeEqual(sha256(keys.clientKey), verifier.storedKey) ? keys : undefined;
}

export class ScramClient {
  #secret: Password | ScramKeys;
  readonly #first: string;
  readonly #endPoint: Buffer;
  #serverSignature: Buffer | undefined;

  /**
   * `secret`: the password, or the keys that it makes with the server's verifier. To continue an exchange, pass the
   * `first` message that was sent, and the `endPoint` to which it binds, if any. Postgres ignores the user in it.
   */
  constructor(secret: Password | ScramKeys, first = `n,,n=,r=${newNonce()}`, endPoint: Buffer = Buffer.alloc(0)) {
    this.#secret = secret;
    this.#first = first;
    this.#endPoint = endPoint;
  }

  first(): string {
    return this.#first;
  }

  /** Hashes the password off the event loop. Without this call, final() blocks for as long as the server dictates. */
  async prepare(serverFirst: string): Promise<void> {
    if (!isPassword(this.#secret)) return;
    const fields = attributes(serverFirst);
    this.#secret = await deriveKeys(this.#secret, fields.get('s') ?? '', Number(fields.get('i')));
  }

  /** The answer to the server's first message, with the proof. Throws when that is not an answer to ours. */
  final(serverFirst: string): string {
    const fields = attributes(serverFirst);
    const nonce = fields.get('r') ?? '';
    const salt = fields.get('s');
    const iterations = Number(fields.get('i'));
    const bareAt = this.#first.indexOf(',,') + 2;
    const firstBare = this.#first.slice(bareAt);
    const ownNonce = attributes(firstBare).get('r')!;
    if (salt === undefined || !Number.isInteger(iterations) || iterations < 1 || !nonce.startsWith(ownNonce)) {
      throw new Error('the server does not support SCRAM');
    }
    const channel = Buffer.concat([Buffer.from(this.#first.slice(0, bareAt)), this.#endPoint]);
    const withoutProof = `c=${channel.toString('base64')},r=${nonce}`;
    const transcript = `${firstBare},${serverFirst},${withoutProof}`;
    const { clientKey, serverKey } = isPassword(this.#secret)
      ? keysOf(saltedPassword(saslprep(this.#secret), salt, iterations))
      : this.#secret;
    const proof = xor(clientKey, hmac(sha256(clientKey), transcript));
    this.#serverSignature = hmac(serverKey, transcript);
    return `${withoutProof},p=${proof.toString('base64')}`;
  }

  /** Throws when the server does not know the password either. */
  verify(serverFinal: string): void {
    const signature = Buffer.from(attributes(serverFinal).get('v') ?? '', 'base64');
    const expected = this.#serverSignature;
    if (expected === undefined || signature.length !== expected.length || !timingSafeEqual(signature, expected)) {
      throw new Error('the server could not prove that it knows the password');
    }
  }
}

/** The server's half. Whoever proves a password also gives away its ClientKey, by which the server can log in elsewhere with the same verifier. */
export class ScramServer {
  readonly #verifier: ScramVerifier;
  readonly #endPoint: Buffer | undefined;
  readonly #nonce: string;
  #gs2Header = '';
  #transcript = '';
  #fullNonce = '';

  /** `endPoint`: the hash of the server's certificate (auth/channel-binding.ts), when the client has chosen to bind to it. */
  constructor(verifier: ScramVerifier, endPoint?: Buffer, nonce: string = newNonce()) {
    this.#verifier = verifier;
    this.#endPoint = endPoint;
    this.#nonce = nonce;
  }

  /** The answer to the client's first message; undefined when that is none. */
  first(clientFirst: string): string | undefined {
    const [, header, bare, nonce] =
      /^((?:[ny]|p=tls-server-end-point),(?:a=[^,]*)?,)(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+)(?:,.*)?)$/.exec(
        clientFirst,
      ) ?? [];
    if (header === undefined || bare === undefined || nonce === undefined) return undefined;
    if (header.startsWith('p') !== (this.#endPoint !== undefined)) return undefined;
    this.#gs2Header = header;
    this.#fullNonce = nonce + this.#nonce;
    const answer = `r=${this.#fullNonce},s=${this.#verifier.salt},i=${this.#verifier.iterations}`;
    this.#transcript = `${bare},${answer}`;
    return answer;
  }

  /** The last message to the client, and the keys that it proved to have. Undefined when it proved nothing. */
  final(clientFinal: string): { readonly answer: string; readonly keys: ScramKeys } | undefined {
    const at = clientFinal.lastIndexOf(',p=');
    if (at < 0 || this.#transcript === '') return undefined;
    const withoutProof = clientFinal.slice(0, at);
    const fields = attributes(withoutProof);
    const proof = Buffer.from(clientFinal.slice(at + ',p='.length), 'base64');
    const channel = Buffer.concat([Buffer.from(this.#gs2Header), this.#endPoint ?? Buffer.alloc(0)]);
    const isBound = fields.get('c') === channel.toString('base64');
    if (!isBound || fields.get('r') !== this.#fullNonce || proof.length !== KEY_BYTES) return undefined;
    const { storedKey, serverKey } = this.#verifier;
    const transcript = `${this.#transcript},${withoutProof}`;
    const clientKey = xor(proof, hmac(storedKey, transcript));
    if (!timingSafeEqual(sha256(clientKey), storedKey)) return undefined;
    return { answer: `v=${hmac(serverKey, transcript).toString('base64')}`, keys: { clientKey, serverKey } };
  }
}

/** `salt`: in base64. Throws `bad-request` for too many iterations. */
async function deriveKeys(password: Password, salt: string, iterations: number): Promise<ScramKeys> {
  if (iterations > ITERATIONS_MAX) {
    throw new StrataError(
      'bad-request',
      `the role's password is hashed with ${iterations} iterations, and the limit is ${ITERATIONS_MAX}: lower scram_iterations and set the password again`,
    );
  }
  const done = new AbortController();
  try {
    if (iterations > QUICK_ITERATIONS_MAX) {
      await slowHashesBySalt.take(salt, 1, done.signal);
      await slowHashes.take('', 1, done.signal);
    }
    return keysOf(
      await promisify(pbkdf2)(saslprep(password), Buffer.from(salt, 'base64'), iterations, KEY_BYTES, 'sha256'),
    );
  } finally {
    done.abort();
  }
}

function keysOf(saltedPassword: Buffer): ScramKeys {
  return { clientKey: hmac(saltedPassword, 'Client Key'), serverKey: hmac(saltedPassword, 'Server Key') };
}

function isPassword(secret: Password | ScramKeys): secret is Password {
  return typeof secret === 'string' || Buffer.isBuffer(secret);
}

function newNonce(): string {
  return randomBytes(NONCE_BYTES).toString('base64');
}

function attributes(message: string): Map<string, string> {
  return new Map(message.split(',').map((part) => [part.slice(0, 1), part.slice(2)]));
}

function xor(left: Buffer, right: Buffer): Buffer {
  return Buffer.from(left.map((byte, index) => byte ^ right[index]!));
}

function hmac(key: Buffer, text: string): Buffer {
  return createHmac('sha256', key).update(text).digest();
}

function sha256(bytes: Buffer): Buffer {
  return createHash('sha256').update(bytes).digest();
}

/** Every wake logs in with the same password and salt, and hashing would block the agent's thread each time. */
let lastSalted: { readonly input: string; readonly salted: Buffer } | undefined;

function saltedPassword(password: string | Buffer, salt: string, iterations: number): Buffer {
  const input = `${iterations},${salt},${sha256(Buffer.from(password)).toString('hex')}`;
  if (lastSalted?.input !== input) {
    lastSalted = { input, salted: pbkdf2Sync(password, Buffer.from(salt, 'base64'), iterations, KEY_BYTES, 'sha256') };
  }
  return lastSalted.salted;
}
