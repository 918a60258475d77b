/**
 * Provides the programs that npm's Postgres builds lack, such as pg_upgrade and pg_dump. They come from a separately
 * downloaded Postgres build, which is never used to run a compute.
 */
import { existsSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { installCommandOf } from '../../api/settings/extensions.ts';
import { StrataError } from '../../base/errors.ts';
import { findBuild } from './catalog.ts';
import { packagePath } from './directories.ts';

/**
 * Whether a downloadable build of the Postgres tools is listed for this major and architecture. Does not use the
 * network.
 */
export function hasPostgresTools(pgVersion: number): boolean {
  return findBuild('pg_upgrade', pgVersion) !== undefined;
}

/**
 * The bin directory of a whole Postgres build, which is downloaded on first use. Its programs need no environment.
 * Throws `unavailable` if the download fails.
 */
export async function providePostgresTools(
  pgVersion: number,
  progress: (text: string) => void,
  signal?: AbortSignal,
): Promise<string> {
  const binDir = join(packagePath('pg_upgrade', pgVersion), 'bin');
  if (!existsSync(binDir)) {
    const build = findBuild('pg_upgrade', pgVersion);
    if (build === undefined) {
      throw new StrataError(
        'bad-request',
        `pg_upgrade is not available for Postgres ${pgVersion} on ${process.arch}: upgrade by dump and restore`,
      );
    }
    const { installBuild } = await import('./install.ts');
    await installBuild(build, { progress, signal }).catch((error: unknown) => {
      if (!(error instanceof StrataError) || signal?.aborted === true) throw error;
      const nextStep = `run "${installCommandOf('pg_upgrade', pgVersion)}" first, or use the upgrade method "dump"`;
      throw new StrataError(error.code, `could not install pg_upgrade (${nextStep}): ${error.message}`, {
        cause: error,
      });
    });
  }
  return realpathSync(binDir);
}
