/** Derives keys and IDs from a secret key. All are written as hex digits. */
import { hkdfSync } from 'node:crypto';

export const KEY_BYTES = 32;

export function deriveKey(key: string, purpose: string): string {
  return Buffer.from(hkdfSync('sha256', Buffer.from(key, 'hex'), '', `strata ${purpose}`, KEY_BYTES)).toString('hex');
}

/** Returns 16 hex digits that identify a key, and are not secret. */
export function keyIdOf(key: string): string {
  return deriveKey(key, 'key id').slice(0, 16);
}
