/**
 * Computes the hash that identifies a template. It does not depend on file times or on the location of the checkout.
 */
import { createHash } from 'node:crypto';
import { createReadStream, existsSync } from 'node:fs';
import { sep } from 'node:path';
import { convertPathToPattern, glob } from 'tinyglobby';
import { StrataError } from '../base/errors.ts';
import type { TemplateOptions } from './contract.ts';

/** Raising this rebuilds all templates. Those before revision 2 have the passwords of the default branch. */
const REVISION = 2;

export async function templateHash({ files = [], key, setup, superuser }: TemplateOptions): Promise<string> {
  if (key === undefined && setup?.toString().endsWith('{ [native code] }')) {
    throw new StrataError(
      'bad-request',
      'a bound setup function has no source text to identify its template: add a "key"',
    );
  }
  const hash = createHash('sha256').update(JSON.stringify([REVISION, key, setup?.toString()]));
  if (superuser === false) hash.update('as an owner\0');
  for (const path of await findFiles(files)) {
    const contents = createHash('sha256');
    for await (const chunk of createReadStream(path)) contents.update(chunk as Buffer);
    hash.update(`${path}\0`).update(contents.digest());
  }
  return hash.digest('hex');
}

/**
 * Every pattern for the template's input files must match: a misspelled one would leave the template stale without any
 * sign.
 */
async function findFiles(files: readonly string[]): Promise<string[]> {
  const cwd = process.cwd();
  const patterns = files.map((entry) => (existsSync(entry) ? convertPathToPattern(entry) : entry.replaceAll(sep, '/')));
  const excluding = patterns.filter((pattern) => pattern.startsWith('!'));
  const paths = new Set<string>();
  for (const pattern of patterns.filter((each) => !excluding.includes(each))) {
    const found = await glob([pattern, ...excluding], { cwd });
    if (found.length === 0) {
      throw new StrataError('bad-request', `no file matches "${pattern}" in ${cwd}: correct the files of the template`);
    }
    for (const path of found) paths.add(path);
  }
  return [...paths].sort();
}
