/** Tells the check what this platform's Postgres builds offer. */
import { choosableBuilds, type PgBuildName } from '../../api/settings/pg-builds.ts';
import { toStrataError } from '../../base/errors.ts';
import type { PlatformFacts } from '../../follow/check/check.ts';
import type { ControlContext } from '../core/context.ts';
import { chooseAmong, knownBuilds } from '../core/pg-builds.ts';

export function platformFacts(context: ControlContext, pgBuild?: PgBuildName): PlatformFacts {
  const { config, computeAdmin } = context;
  return {
    candidates: async (pgVersion, requested, kept) => {
      const known = await knownBuilds(context, pgVersion);
      const first = chooseAmong(known, pgVersion, requested);
      if (first === null) return [];
      const others = requested === undefined ? choosableBuilds(known, pgVersion) : [];
      // A build is not downloaded only to be compared.
      const installed = others.filter(({ state }) => state === 'installed').map(({ name }) => name);
      const present = known.filter(
        ({ name, state }) => requested === undefined && name === kept && state !== 'installable',
      );
      const names = new Set([...present.map(({ name }) => name), first, ...installed]);
      return [...names].map((name) => ({ ...platformFacts(context, name), pgBuild: name }));
    },
    pgVersions: config.availablePgVersions,
    builds: config.extensionBuilds,
    extensions: (pgVersion) => computeAdmin.extensions(pgVersion, pgBuild),
    preloadLibraries: (pgVersion) => computeAdmin.preloadLibraries(pgVersion, pgBuild),
    icuCollations: (pgVersion) => computeAdmin.icuCollations(pgVersion, pgBuild),
    hasLz4: (pgVersion) =>
      computeAdmin.checkSettings(pgVersion, { default_toast_compression: 'lz4' }, pgBuild).then(
        () => true,
        (error: unknown) => (toStrataError(error).code === 'bad-request' ? false : Promise.reject(error)),
      ),
  };
}
