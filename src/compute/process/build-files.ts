/** The directories of a Postgres build, for code that adds files to it or compiles against it. */
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { installationEnvironment, type PostgresInstallation } from './installation.ts';

export interface BuildFiles {
  /** Undefined if the build has no pg_config, as npm's. */
  readonly pgConfig: string | undefined;
  /** `pg_config --pkglibdir`: the loadable modules. */
  readonly libDir: string;
  /** `pg_config --sharedir`, which contains `extension`. */
  readonly shareDir: string;
}

/** Tries the usual locations first, because some builds lack pg_config. */
export function buildFiles(installation: PostgresInstallation): BuildFiles {
  const root = dirname(installation.binDir);
  const pgConfig = join(installation.binDir, 'pg_config');
  const find = (parent: string, member: string, option: string): string =>
    [join(root, parent, 'postgresql'), join(root, parent)].find((path) => existsSync(join(path, member))) ??
    (existsSync(pgConfig)
      ? execFileSync(pgConfig, [option], { env: installationEnvironment(installation), encoding: 'utf8' }).trim()
      : join(root, parent));
  return {
    pgConfig: existsSync(pgConfig) ? pgConfig : undefined,
    libDir: find('lib', 'plpgsql.so', '--pkglibdir'),
    shareDir: find('share', 'extension', '--sharedir'),
  };
}
