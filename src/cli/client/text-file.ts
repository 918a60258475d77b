/**
 * Reads a text file that a person has written. `legacyHookDecode` is the Encoding Standard's "decode": the text is
 * UTF-8, unless a byte order mark says that it is UTF-16, which Windows PowerShell writes.
 */
import { readFileSync } from 'node:fs';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { CliError } from '../../base/cli-error.ts';

/** `description` names the file in the error message. `nextStep` ends the message if the file cannot be opened. */
export function readTextFile(path: string, description: string, nextStep: string): string {
  let text: string;
  try {
    text = legacyHookDecode(readFileSync(path));
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    const reason = code === 'ENOENT' ? 'it does not exist' : code === 'EISDIR' ? 'it is a directory' : message;
    throw new CliError(`cannot read ${description}: ${reason}; ${nextStep}`, 2);
  }
  if (!text.includes('\0')) return text;
  throw new CliError(`${description} is neither UTF-8 nor UTF-16 with a byte order mark: save it as UTF-8`, 2);
}
