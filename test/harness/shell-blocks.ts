/** Extracts the commands from the documentation, for tests that run them verbatim. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';

export const REPOSITORY = resolve(import.meta.dirname, '../..');

/** Returns the `sh` code blocks of a Markdown page, or only of its second-level section `heading`. */
export function shellBlocks(page: string, heading?: string): string[] {
  const whole = readFileSync(join(REPOSITORY, page), 'utf8');
  const text = heading === undefined ? whole : whole.split(/^## /m).find((part) => part.startsWith(`${heading}\n`));
  assert(text !== undefined, `${page} has no section "${heading}"`);
  return Array.from(text.matchAll(/^```sh\n([^]*?)^```$/gm), ([, block]) => block!);
}
