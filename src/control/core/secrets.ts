/**
 * The control plane's secrets: role passwords, their SCRAM verifiers and API keys. Passwords are stored encrypted, so
 * that connection strings can include them. Only a hash of each API key is stored.
 *
 * A sealed password is: u8 version = 1, 12-byte nonce, ciphertext, 16-byte tag. The cipher is AES-256-GCM with the 32
 * bytes of the key file. The context, which identifies the password's owner, is authenticated data, so the bytes cannot
 * be decrypted in another row.
 */
import { createCipheriv, createDecipheriv, createHash, createHmac, pbkdf2, randomBytes, randomInt } from 'node:crypto';
import { chmodSync, readFileSync } from 'node:fs';
import { promisify } from 'node:util';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { saslprep } from '../../postgres/auth/saslprep.ts';

const SEAL_VERSION = 1;
export const PASSWORD_KEY_FILE_NAME = 'password-key';

const KEY_SIZE = 32;
const NONCE_SIZE = 12;
const TAG_SIZE = 16;
/** The default of Postgres' `scram_iterations`. */
const SCRAM_ITERATIONS = 4096;
const SCRAM_SALT_SIZE = 16;
const ALPHANUMERIC = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789';
const PASSWORD_LENGTH = 16;
const API_KEY_LENGTH = 48;

const pbkdf2Async = promisify(pbkdf2);

/** Encrypts and decrypts small secrets. The key is in a file with mode 0600, which is created if it is missing. */
export class SecretBox {
  readonly #key: Buffer;

  constructor(key: Buffer) {
    if (key.length !== KEY_SIZE) {
      throw new StrataError('internal', `the key for stored passwords is ${key.length} bytes, not ${KEY_SIZE}`);
    }
    this.#key = key;
  }

  static fromFile(path: string): SecretBox {
    const existing = readPrivateFile(path);
    if (existing !== undefined && existing.length !== KEY_SIZE) {
      const what = `${path} has ${existing.length} bytes, not ${KEY_SIZE}`;
      throw new StrataError(
        'conflict',
        `${what}: restore the file from a backup (this key decrypts the stored passwords)`,
      );
    }
    if (existing !== undefined) return new SecretBox(existing);
    const key = randomBytes(KEY_SIZE);
    writeFileDurably(path, key, 0o600);
    return new SecretBox(key);
  }

  seal(secret: string, context: string): Buffer {
    const nonce = randomBytes(NONCE_SIZE);
    const cipher = createCipheriv('aes-256-gcm', this.#key, nonce).setAAD(Buffer.from(context));
    const sealed = Buffer.concat([cipher.update(secret, 'utf8'), cipher.final()]);
    return Buffer.concat([Buffer.of(SEAL_VERSION), nonce, sealed, cipher.getAuthTag()]);
  }

  /** Decrypts a secret. Throws `internal` if the bytes were modified, or were sealed with another context or key. */
  open(sealed: Uint8Array, context: string): string {
    const bytes = Buffer.from(sealed);
    const bodyStart = 1 + NONCE_SIZE;
    const tagStart = bytes.length - TAG_SIZE;
    if (tagStart < bodyStart || bytes[0] !== SEAL_VERSION) {
      throw new StrataError('internal', `a stored secret of ${bytes.length} bytes has an unknown format (${context})`);
    }
    const decipher = createDecipheriv('aes-256-gcm', this.#key, bytes.subarray(1, bodyStart));
    decipher.setAAD(Buffer.from(context)).setAuthTag(bytes.subarray(tagStart));
    try {
      return decipher.update(bytes.subarray(bodyStart, tagStart)).toString('utf8') + decipher.final('utf8');
    } catch (error) {
      const message = `could not decrypt a stored secret with the data directory's key (${context})`;
      throw new StrataError('internal', message, { cause: error });
    }
  }
}

/** Reads a private file and resets its mode to 0600. Returns undefined if the file does not exist. */
export function readPrivateFile(path: string): Buffer | undefined {
  try {
    const bytes = readFileSync(path);
    chmodSync(path, 0o600);
    return bytes;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}

export function newPassword(): string {
  return randomText(PASSWORD_LENGTH);
}

export function newApiKey(): string {
  return `strata_${randomText(API_KEY_LENGTH)}`;
}

/** API keys have 280 random bits and cannot be brute-forced, so a plain unsalted hash is enough. */
export function hashApiKey(key: string): string {
  return createHash('sha256').update(key).digest('hex');
}

/**
 * Computes a password's SCRAM verifier (RFC 5802, RFC 7677), in Postgres' format:
 * `SCRAM-SHA-256$4096:<salt>$<StoredKey>:<ServerKey>`.
 */
export async function scramVerifier(password: string, salt: Buffer = randomBytes(SCRAM_SALT_SIZE)): Promise<string> {
  const salted = await pbkdf2Async(saslprep(password), salt, SCRAM_ITERATIONS, 32, 'sha256');
  const clientKey = createHmac('sha256', salted).update('Client Key').digest();
  const storedKey = createHash('sha256').update(clientKey).digest('base64');
  const serverKey = createHmac('sha256', salted).update('Server Key').digest('base64');
  return `SCRAM-SHA-256$${SCRAM_ITERATIONS}:${salt.toString('base64')}$${storedKey}:${serverKey}`;
}

function randomText(length: number): string {
  let text = '';
  for (let index = 0; index < length; index++) text += ALPHANUMERIC[randomInt(ALPHANUMERIC.length)];
  return text;
}
