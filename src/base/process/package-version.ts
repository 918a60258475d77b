/** The release of Strata that this process runs. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { StrataError } from '../errors.ts';

export function packageVersion(): string {
  const text = readFileSync(join(import.meta.dirname, '../../../package.json'), 'utf8');
  const { version } = JSON.parse(text) as { version?: string };
  if (version === undefined) throw new StrataError('internal', 'package.json has no version');
  return version;
}
