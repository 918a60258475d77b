/** The directories of a Postgres build, for code that adds files to it or compiles against it. */
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { buildDirectories } from '../confinement/build-directories.ts';
import type { PostgresInstallation } from './installation.ts';

export interface BuildFiles {
  /** Undefined if the build has no pg_config, as npm's. */
  readonly pgConfig: string | undefined;
  /** `pg_config --pkglibdir`: the loadable modules. */
  readonly libDir: string;
  /** `pg_config --sharedir`, which contains `extension`. */
  readonly shareDir: string;
}

/** Tries the usual locations first, because the search for others reads the server program. */
export function buildFiles(installation: PostgresInstallation): BuildFiles {
  const root = dirname(installation.binDir);
  const pgConfig = join(installation.binDir, 'pg_config');
  const find = (parent: string, member: string, name: 'libDir' | 'shareDir'): string =>
    [join(root, parent, 'postgresql'), join(root, parent)].find((path) => existsSync(join(path, member))) ??
    buildDirectories(installation.binDir)[name] ??
    join(root, parent);
  return {
    pgConfig: existsSync(pgConfig) ? pgConfig : undefined,
    libDir: find('lib', 'plpgsql.so', 'libDir'),
    shareDir: find('share', 'extension', 'shareDir'),
  };
}
