/** `\copy`: COPY to or from a file on the client. */
import { createReadStream } from 'node:fs';
import { fileError, unsupportedError } from './errors.ts';
import { openFile, type ShellSession } from './session.ts';
import { StreamLines } from './source-lines.ts';

/** Captures the parenthesized query or the table with its columns, then the direction, the file and the options. */
const FORM = /^(\(.*\)|(?:"[^"]*"|[^\s("])+\s*(?:\([^)]*\))?)\s*\b(from|to)\s+('(?:[^']|'')*'|\S+)(.*)$/is;

export async function copyCommand(session: ShellSession, written: string): Promise<boolean> {
  const match = FORM.exec(written);
  if (match === null) throw new Error(`\\copy: parse error; use \\copy TABLE FROM 'FILE' or \\copy (QUERY) TO 'FILE'`);
  const [, what, direction, place, options] = match;
  if (/^program$/i.test(place!)) throw unsupportedError('\\copy with a program');
  const isFrom = direction!.toLowerCase() === 'from';
  const isStandard = /^p?std(?:in|out)$/i.test(place!);
  const path = place!.startsWith("'") ? place!.slice(1, -1).replaceAll("''", "'") : place!;
  const text = `COPY ${what} ${isFrom ? 'FROM STDIN' : 'TO STDOUT'}${options}`;
  if (isStandard) return session.run(text);
  if (isFrom) {
    const file = createReadStream(path);
    await new Promise((resolve, reject) => {
      file.once('open', resolve);
      file.once('error', (error) => reject(fileError(error)));
    });
    return session.run(text, { copySource: new StreamLines(file) });
  }
  const file = openFile(path);
  const isFine = await session.run(text, { copyTarget: file });
  file.end?.();
  return isFine;
}
