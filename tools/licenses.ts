/**
 * Collects the name, version, licence and licence texts of each library in a JavaScript bundle. Every copy of the
 * bundle must include these notices.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Metafile } from 'esbuild';

const PACKAGE = /^.*node_modules\/(?:@[^/]+\/)?[^/]+(?=\/)/;
const TEXT = /^(licen[cs]e|copying|notice)/i;

export function licensesOf(metafiles: readonly Metafile[]): string {
  const files = metafiles.flatMap(({ outputs }) => Object.values(outputs).flatMap(({ inputs }) => Object.keys(inputs)));
  const directories = new Set(files.flatMap((file) => PACKAGE.exec(file) ?? []));
  const packages = Array.from(directories, (directory) => {
    const { name, version, license } = JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8'));
    const texts = readdirSync(directory).filter((file) => TEXT.test(file));
    const contents = texts.map((file) => readFileSync(join(directory, file), 'utf8').trim());
    return [`${name} ${version} (${license})`, ...contents].join('\n\n');
  });
  return `${[...new Set(packages)].sort().join(`\n\n${'-'.repeat(80)}\n\n`)}\n`;
}

/** The notice for the only third-party files that come from no npm package. */
export const LOCALE_NOTICE = `

compute/process/locale-sources.tar.zst (LGPL-2.1-or-later)

This archive contains unchanged locale definitions of the GNU C Library 2.36 (https://www.gnu.org/software/libc/), in
source form. The licence is at https://www.gnu.org/licenses/old-licenses/lgpl-2.1.html.
`;
