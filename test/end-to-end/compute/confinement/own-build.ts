/** An operator's own Postgres build, with the extension of probe.c. */
import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import {
  findInstallation,
  reachableInstallation,
  type UnixUser,
} from '../../../../src/compute/process/installation.ts';

export function compile(output: string, source: string, ...flags: string[]): void {
  execFileSync('cc', ['-shared', '-fPIC', '-o', output, join(import.meta.dirname, source), ...flags]);
}

/** Returns the bin directory. The build's libraries are links, and the extension loads a library from elsewhere. */
export function makeOwnBuild(directory: string, user: UnixUser | undefined): string {
  const origin = dirname(reachableInstallation(findInstallation({ pgVersion: 17 }), user, directory).binDir);
  const [root, elsewhere] = [join(directory, 'build'), join(directory, 'elsewhere')];
  for (const part of ['bin', 'share']) cpSync(join(origin, part), join(root, part), { recursive: true });
  const inner = existsSync(join(origin, 'lib/postgresql')) ? 'postgresql' : '';
  for (const part of new Set(['lib', join('lib', inner)])) {
    mkdirSync(join(root, part));
    for (const name of readdirSync(join(origin, part)))
      if (name !== inner) symlinkSync(join(origin, part, name), join(root, part, name));
  }
  mkdirSync(elsewhere);
  const input = 'int dependency(void) { return 0; }';
  execFileSync('cc', ['-shared', '-fPIC', '-o', join(elsewhere, 'libdependency.so'), '-xc', '-'], { input });
  compile(join(root, 'lib', inner, 'probe.so'), 'probe.c', `-L${elsewhere}`, '-ldependency', `-Wl,-rpath,${elsewhere}`);
  // Debian links the dictionaries of hunspell in this way.
  const dictionaries = join(directory, 'dictionaries');
  mkdirSync(dictionaries);
  writeFileSync(join(dictionaries, 'linked.syn'), 'feline cat\n');
  symlinkSync(join(dictionaries, 'linked.syn'), join(root, 'share', inner, 'tsearch_data/linked.syn'));
  const extension = join(root, 'share', inner, 'extension');
  writeFileSync(join(extension, 'probe.control'), "default_version = '1'\n");
  const definition = "CREATE FUNCTION probe(cstring, cstring) RETURNS int AS '$libdir/probe' LANGUAGE c STRICT;";
  writeFileSync(join(extension, 'probe--1.sql'), definition);
  return join(root, 'bin');
}
