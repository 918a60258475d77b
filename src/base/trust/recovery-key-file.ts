/**
 * Reads a recovery key as people save it: in UTF-8 or UTF-16, with quotes, labels or `#` comments. A key is written as
 * `strata-recovery-1-`, its 64 hex digits, and the first 4 digits of its ID. No error message contains a key.
 */
import { readFileSync } from 'node:fs';
import { buffer } from 'node:stream/consumers';
import { StrataError } from '../errors.ts';
import { keyIdOf } from './derived-keys.ts';

const RECOVERY_KEY = /^strata-recovery-1-([0-9a-f]{64})([0-9a-f]{4})$/;
const REASONS: Readonly<Record<string, string>> = {
  ENOENT: 'it does not exist',
  EISDIR: 'it is a directory',
  EACCES: 'permission denied',
};

/** Reads the file of the option `--key-file`, where `-` is standard input. */
export async function readKeyFile(path: string): Promise<string> {
  return path === '-' ? findKey(await buffer(process.stdin), 'standard input') : readRecoveryKey(path);
}

/** Throws `bad-request` unless the file can be read and contains exactly one valid key. */
export function readRecoveryKey(path: string): string {
  let bytes: Buffer;
  try {
    bytes = readFileSync(path);
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException;
    const message = /strata-recovery-1-[0-9a-f]{8}|^\s*[0-9a-f]{64}/i.test(path)
      ? '--key-file takes the name of a file, not the key: save the key in a file, or pipe it to "--key-file -"'
      : `cannot read the recovery key in ${path}: ${REASONS[code] ?? code}`;
    throw new StrataError('bad-request', message);
  }
  return findKey(bytes, path);
}

/** Verifies the check digits, and returns the 64 digits of the key. */
export function parseRecoveryKey(text: string, what = 'the given text'): string {
  const [, key, check = ''] = RECOVERY_KEY.exec(text.trim()) ?? [];
  if (key !== undefined && keyIdOf(key).startsWith(check)) return key;
  const why = key === undefined ? 'expected strata-recovery-1- and 68 hex digits on one line' : 'it has a typing error';
  throw new StrataError('bad-request', `${what} is not a valid recovery key: ${why}`);
}

function findKey(bytes: Buffer, source: string): string {
  // A key is ASCII, to which UTF-16 adds only zero bytes.
  const text = bytes.toString('latin1').replaceAll('\0', '').toLowerCase();
  const [key, ...others] = new Set(text.replaceAll(/^[^\w\r\n]*#.*/gm, '').match(/strata-recovery-\d+-[\w-]+/g));
  if (key === undefined || others.length > 0) {
    const what = key === undefined ? 'no recovery key' : 'several recovery keys';
    throw new StrataError(
      'bad-request',
      `${source} contains ${what}: expected the output of "strata recovery-key show"`,
    );
  }
  parseRecoveryKey(key, `the content of ${source}`);
  return key;
}
