/** Finds the recovery key in a file as people save it: in UTF-8 or UTF-16, with quotes, labels or `#` comments. */
import { readFileSync } from 'node:fs';
import { StrataError } from '../errors.ts';

/** Throws `bad-request` unless the file contains exactly one key. Does not verify the key's check digits. */
export function findRecoveryKey(path: string): string {
  let text: string;
  try {
    // A key is ASCII, to which UTF-16 adds only zero bytes.
    text = readFileSync(path, 'latin1').replaceAll('\0', '').toLowerCase();
  } catch (error) {
    throw new StrataError('bad-request', `could not read the recovery key: ${(error as Error).message}`);
  }
  const [key, ...others] = new Set(text.replaceAll(/^[^\w\r\n]*#.*/gm, '').match(/strata-recovery-[\w-]+/g));
  if (key !== undefined && others.length === 0) return key;
  const what = key === undefined ? 'no recovery key' : 'several recovery keys';
  throw new StrataError('bad-request', `${path} contains ${what}: expected the output of "strata recovery-key show"`);
}
