/**
 * The control plane's secrets: role passwords and API keys. Passwords are stored encrypted, so
 * that connection strings can include them. Only a hash of each API key is stored.
 *
 * A sealed password is: u8 version = 1, 12-byte nonce, ciphertext, 16-byte tag. The cipher is AES-256-GCM with the 32
 * bytes of the key file. The context, which identifies the password's owner, is authenticated data, so the bytes cannot
 * be decrypted in another row.
 */
import { createCipheriv, createDecipheriv, createHash, hkdfSync, randomBytes } from 'node:crypto';
import { chmodSync, readFileSync } from 'node:fs';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import { randomText } from '../../postgres/auth/passwords.ts';

const SEAL_VERSION = 1;
export const PASSWORD_KEY_FILE_NAME = 'password-key';

const KEY_SIZE = 32;
const NONCE_SIZE = 12;
const TAG_SIZE = 16;
const API_KEY_LENGTH = 48;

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

  /** Derives a secret of 32 bytes from the key. Each purpose gets an unrelated secret. */
  derive(purpose: string): Buffer {
    return Buffer.from(hkdfSync('sha256', this.#key, '', createHash('sha256').update(purpose).digest(), KEY_SIZE));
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

export function newApiKey(): string {
  return `strata_${randomText(API_KEY_LENGTH)}`;
}

/** API keys have 280 random bits and cannot be brute-forced, so a plain unsalted hash is enough. */
export function hashApiKey(key: string): string {
  return createHash('sha256').update(key).digest('hex');
}
