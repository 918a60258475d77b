/** Generates the passwords of roles, and their SCRAM verifiers. */
import { createHash, createHmac, pbkdf2, randomBytes, randomInt } from 'node:crypto';
import { promisify } from 'node:util';
import { saslprep } from './saslprep.ts';

/** The default of Postgres' `scram_iterations`. */
const SCRAM_ITERATIONS = 4096;
const SCRAM_SALT_SIZE = 16;
const ALPHANUMERIC = 'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789';
const PASSWORD_LENGTH = 16;
const DISCARDED_SALT = Buffer.from('strata discarded').toString('base64');
const NO_KEY = Buffer.alloc(32).toString('base64');

/** The verifier of a role that has lost an inherited password. It matches no password. */
export const DISCARDED_VERIFIER = `SCRAM-SHA-256$${SCRAM_ITERATIONS}:${DISCARDED_SALT}$${NO_KEY}:${NO_KEY}`;

const pbkdf2Async = promisify(pbkdf2);

export function newPassword(): string {
  return randomText(PASSWORD_LENGTH);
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

/** Compares only the salt, because a stored verifier can have any keys. */
export function isDiscarded(verifier: string): boolean {
  return verifier.includes(`:${DISCARDED_SALT}$`);
}

export function randomText(length: number): string {
  let text = '';
  for (let index = 0; index < length; index++) text += ALPHANUMERIC[randomInt(ALPHANUMERIC.length)];
  return text;
}
