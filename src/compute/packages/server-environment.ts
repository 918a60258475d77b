/** What a Postgres server needs in its environment to use installed packages. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { EXTENSION_PACKAGES, findBuild, NEEDS_RUNTIME } from './catalog.ts';
import { packagePath, packagesDirectory } from './directories.ts';

/** For shim/installed.c. Includes packages that are not installed yet. */
export function packagesEnvironment(pgVersion: number): Readonly<Record<string, string>> {
  return {
    STRATA_PACKAGES_DIR: join(packagesDirectory(), String(pgVersion)),
    STRATA_PACKAGES: EXTENSION_PACKAGES.filter((name) => findBuild(name, pgVersion) !== undefined).join(':'),
  };
}

/** For LD_LIBRARY_PATH. They must follow the build's own libraries, so that its ICU stays in use. */
export function runtimeDirectories(pgVersion: number): string[] {
  return NEEDS_RUNTIME.map((name) => join(packagePath(name, pgVersion), 'lib')).filter(existsSync);
}
