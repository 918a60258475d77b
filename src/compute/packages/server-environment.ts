/** The environment variables that a Postgres server needs to use installed extension packages. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { describeMissingBuild, installCommandOf, type InstalledPackage } from '../../api/settings/extensions.ts';
import { buildsOf, EXTENSION_PACKAGES, extensionBuilds, NEEDS_RUNTIME, type PackageName } from './catalog.ts';
import { isInPod, packagePath, packagesDirectory } from './directories.ts';

/**
 * Returns the environment variables for shim/privileges/installed.c: the packages directory, and for every known
 * package the hint to show if it is not installed.
 */
export function packagesEnvironment(pgVersion: number): Readonly<Record<string, string>> {
  return {
    STRATA_PACKAGES_DIR: join(packagesDirectory(), String(pgVersion)),
    STRATA_PACKAGES: EXTENSION_PACKAGES.map((name) => `${name}=${missingHint(name, pgVersion)}`).join('\n'),
  };
}

/** Lists the extension packages that are installed on this host. */
export function installedPackages(): InstalledPackage[] {
  return extensionBuilds().flatMap(({ name, pgVersion }) =>
    existsSync(packagePath(name, pgVersion)) ? { name, pgVersion } : [],
  );
}

function missingHint(name: PackageName, pgVersion: number): string {
  const missing = describeMissingBuild(name, pgVersion, buildsOf(name));
  const how = isInPod() ? 'add it to the image, with this command in the Dockerfile' : 'install it';
  return missing === undefined
    ? `The extension ${name} is not installed on this host. The platform's operator can ${how}: ` +
        installCommandOf(name, pgVersion)
    : `Strata cannot install it, because ${missing}. Use another major version, or your own Postgres build ` +
        '(--pg-bin-dir).';
}

/**
 * Returns the packages' library directories for LD_LIBRARY_PATH. They must come after the Postgres build's own
 * directories, so that Postgres keeps using its own ICU library.
 */
export function runtimeDirectories(pgVersion: number): string[] {
  return NEEDS_RUNTIME.map((name) => join(packagePath(name, pgVersion), 'lib')).filter(existsSync);
}
