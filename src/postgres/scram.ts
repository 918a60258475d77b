/**
 * SCRAM-SHA-256 as used in Postgres' SASL messages: the client, the server (with optional TLS channel binding), and the
 * password verifier that Postgres stores. See RFC 5802, RFC 5929, RFC 7677, the Postgres chapter "SASL Authentication"
 * and src/common/scram-common.c.
 *
 *   verifier   SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>      salt and keys in base64
 *
 * Two keys are derived from a password. The ClientKey can log in to any server that has the same verifier, including
 * its salt. The ServerKey proves that a server knows the verifier.
 */
import { createHash, createHmac, pbkdf2, pbkdf2Sync, randomBytes, timingSafeEqual } from 'node:crypto';
import { promisify } from 'node:util';
import pLimit from 'p-limit';
import { KeyedMutex } from '../base/concurrency/keyed-mutex.ts';
import { StrataError } from '../base/errors.ts';
import { type Password, saslprep } from './auth/saslprep.ts';

/**
 * The highest iteration count that is accepted in a SCRAM password verifier. Users can choose the count, and hashing a
 * password occupies a thread that all projects share.
 */
const ITERATIONS_MAX = 1_000_000;
/**
 * Password hashes with more iterations than this run one at a time, queued per role, which leaves the other threads
 * free for ordinary logins. Postgres' default is 4,096 iterations.
 */
const QUICK_ITERATIONS_MAX = 20_000;
const slowHashesBySalt = new KeyedMutex();
const slowHashes = pLimit(1);
const KEY_BYTES = 32;
const NONCE_BYTES = 18;
const VERIFIER = /^SCRAM-SHA-256\$(\d+):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)$/;

export interface ScramKeys {
  readonly clientKey: Buffer;
  readonly serverKey: Buffer;
}

export interface ScramVerifier {
  readonly iterations: number;
  /** The salt, in base64. */
  readonly salt: string;
  readonly storedKey: Buffer;
  readonly serverKey: Buffer;
}

/** Parses a SCRAM verifier. Returns undefined for anything else, such as an MD5 hash. */
export function parseVerifier(text: string): ScramVerifier | undefined {
  const [, iterations, salt, storedKey, serverKey] = VERIFIER.exec(text) ?? [];
  if (iterations === undefined || salt === undefined || storedKey === undefined || serverKey === undefined) return;
  const keys = { storedKey: Buffer.from(storedKey, 'base64'), serverKey: Buffer.from(serverKey, 'base64') };
  if (keys.storedKey.length !== KEY_BYTES || keys.serverKey.length !== KEY_BYTES) return undefined;
  return { iterations: Number(iterations), salt, ...keys };
}

/** Returns the keys derived from the password if it matches the verifier, and otherwise undefined. */
export async function keysOfPassword(password: Password, verifier: ScramVerifier): Promise<ScramKeys | undefined> {
  const keys = await deriveKeys(password, verifier.salt, verifier.iterations);
  return timingSafeEqual(sha256(keys.clientKey), verifier.storedKey) ? keys : undefined;
}

/** Encrypts or decrypts `keys`, such that only a proof of another password, whose keys are `by`, reveals them. */
export function maskKeys(keys: ScramKeys, by: ScramKeys): ScramKeys {
  return {
    clientKey: xor(keys.clientKey, hmac(by.clientKey, 'Client Key Mask')),
    serverKey: xor(keys.serverKey, hmac(by.clientKey, 'Server Key Mask')),
  };
}

export class ScramClient {
  #secret: Password | ScramKeys;
  readonly #first: string;
  readonly #endPoint: Buffer;
  #serverSignature: Buffer | undefined;

  /**
   * Creates the client side of a SCRAM exchange. `secret` is the password, or the keys derived from the password for
   * the server's verifier.
   *
   * To continue an exchange that other code has begun, pass that code's first message as `first`. With channel binding,
   * also pass the certificate hash as `endPoint`. The default first message has an empty user name, because Postgres
   * ignores that field.
   */
  constructor(secret: Password | ScramKeys, first = `n,,n=,r=${newNonce()}`, endPoint: Buffer = Buffer.alloc(0)) {
    this.#secret = secret;
    this.#first = first;
    this.#endPoint = endPoint;
  }

  first(): string {
    return this.#first;
  }

  /**
   * Hashes the password off the event loop. Without this call, final() hashes it synchronously, and blocks the event
   * loop for as many iterations as the server demands.
   */
  async prepare(serverFirst: string): Promise<void> {
    if (!isPassword(this.#secret)) return;
    const fields = attributes(serverFirst);
    this.#secret = await deriveKeys(this.#secret, fields.get('s') ?? '', Number(fields.get('i')));
  }

  /**
   * Returns the client's final message, with the proof. Throws if `serverFirst` is not a valid response to the client's
   * first message.
   */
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

  /** Verifies the server's signature. Throws if the server cannot prove that it knows the verifier. */
  verify(serverFinal: string): void {
    const signature = Buffer.from(attributes(serverFinal).get('v') ?? '', 'base64');
    const expected = this.#serverSignature;
    if (expected === undefined || signature.length !== expected.length || !timingSafeEqual(signature, expected)) {
      throw new Error('the server could not prove that it knows the password');
    }
  }
}

/**
 * The server side of SCRAM. A valid proof reveals the client's ClientKey, with which this server can log in to another
 * server that has the same verifier.
 */
export class ScramServer {
  readonly #verifier: ScramVerifier;
  readonly #endPoint: Buffer | undefined;
  readonly #nonce: string;
  #gs2Header = '';
  #transcript = '';
  #fullNonce = '';

  /**
   * `endPoint` is the hash of the server's certificate (auth/channel-binding.ts). Pass it if the client chose channel
   * binding.
   */
  constructor(verifier: ScramVerifier, endPoint?: Buffer, nonce: string = newNonce()) {
    this.#verifier = verifier;
    this.#endPoint = endPoint;
    this.#nonce = nonce;
  }

  /** Returns the response to the client's first message, or undefined if that message is invalid. */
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

  /**
   * Verifies the client's proof, and returns the server's final message and the client's keys. Returns undefined if the
   * proof is invalid.
   */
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

/** Derives the keys from a password and a base64 salt. Throws `bad-request` if there are too many iterations. */
async function deriveKeys(password: Password, salt: string, iterations: number): Promise<ScramKeys> {
  if (iterations > ITERATIONS_MAX) {
    throw new StrataError(
      'bad-request',
      `the role's password is hashed with ${iterations} iterations, and the limit is ${ITERATIONS_MAX}: ` +
        'lower scram_iterations and set the password again',
    );
  }
  const hash = () =>
    promisify(pbkdf2)(saslprep(password), Buffer.from(salt, 'base64'), iterations, KEY_BYTES, 'sha256');
  const isSlow = iterations > QUICK_ITERATIONS_MAX;
  return keysOf(await (isSlow ? slowHashesBySalt.run(salt, () => slowHashes(hash)) : hash()));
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

/**
 * Caches the last SCRAM salted password. At every wake, the compute agent logs in with the same password and salt, and
 * hashing them again would block its thread.
 */
let lastSalted: { readonly input: string; readonly salted: Buffer } | undefined;

function saltedPassword(password: string | Buffer, salt: string, iterations: number): Buffer {
  const input = `${iterations},${salt},${sha256(Buffer.from(password)).toString('hex')}`;
  if (lastSalted?.input !== input) {
    lastSalted = { input, salted: pbkdf2Sync(password, Buffer.from(salt, 'base64'), iterations, KEY_BYTES, 'sha256') };
  }
  return lastSalted.salted;
}
