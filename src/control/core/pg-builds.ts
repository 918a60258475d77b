/** Chooses and records the Postgres builds of branches (api/settings/pg-builds.ts). */
import { isAbsolute } from 'node:path';
import {
  type BuildFeature,
  choosableBuilds,
  installCommandOfBuild,
  minorOf,
  type PgBuild,
} from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import { replaceBuild } from '../metadata/branch-versions.ts';
import { db } from '../metadata/query.ts';
import { Settings } from '../metadata/settings.ts';
import type { ControlContext } from './context.ts';

type Context = Pick<ControlContext, 'metadata' | 'computeAdmin'>;

/** Lists the builds that the hosts offer. */
export async function offeredBuilds(
  { computeAdmin }: Context,
  pgVersion?: number,
  ownDirs: string[] = [],
  needsAllHosts = false,
) {
  return computeAdmin.builds(pgVersion ?? null, ownDirs, needsAllHosts);
}

/** Also lists the operator's earlier builds that branches still use. */
export function knownBuilds(context: Context, pgVersion?: number, needsAllHosts = false): Promise<readonly PgBuild[]> {
  const recorded = context.metadata.all(db.selectFrom('branches').select('pg_build').distinct());
  const ownDirs = recorded.flatMap(({ pg_build: name }) => (name !== null && isAbsolute(name) ? name : []));
  return offeredBuilds(context, pgVersion, ownDirs, needsAllHosts);
}

/**
 * Returns the name of the build for new data: the requested one, or else the default. If the default lacks one of the
 * `wanted` features and another build has them all, returns that build. A request can name only a known build, so that
 * no client can make a host run the programs of a directory.
 */
export async function chooseBuild(
  context: Context,
  pgVersion: number,
  requested: string | undefined,
  wanted: readonly BuildFeature[] = [],
): Promise<string | null> {
  const known = await (requested === undefined ? offeredBuilds : knownBuilds)(context, pgVersion);
  return chooseAmong(known, pgVersion, requested, wanted);
}

/** Chooses as `chooseBuild` does, for a caller that has the `known` builds of the major. */
export function chooseAmong(
  known: readonly PgBuild[],
  pgVersion: number,
  requested: string | undefined,
  wanted: readonly BuildFeature[] = [],
): string | null {
  if (requested === undefined) {
    const builds = choosableBuilds(known, pgVersion);
    if (builds[0]?.isDefault !== true) return null;
    return (builds.find(({ features }) => wanted.every((each) => features.includes(each))) ?? builds[0]).name;
  }
  const names = known.filter(({ state }) => state !== 'installable').map(({ name }) => name);
  if (names.includes(requested)) return requested;
  const steps = new Map([
    ['conda-forge', known.some(({ name }) => name === requested) && `run "${installCommandOfBuild(pgVersion)}"`],
    ['distribution', `install it ("apt-get install postgresql-${pgVersion}")`],
  ]);
  throw new StrataError(
    'bad-request',
    `Postgres ${pgVersion} has no build ${JSON.stringify(requested)} (available: ${names.join(', ') || 'none'}): ` +
      (steps.get(requested) || 'choose one that "strata builds" lists'),
  );
}

type BuildFacts = Pick<PgBuild, 'fullVersion' | 'libraries' | 'features'>;

/**
 * Stores what the operator's own builds contain. If the directory of one is gone, gives its branches the build of
 * `--pg-bin-dir`, provided that the stored facts show that this build reads their data in the same way.
 */
export async function trackOwnBuilds(context: Context & Pick<ControlContext, 'config'>): Promise<void> {
  const { metadata, config } = context;
  const settings = new Settings(metadata);
  const used = [
    ...metadata.all(db.selectFrom('branches').select(['pg_version', 'pg_build']).distinct()),
    { pg_version: config.defaultPgVersion, pg_build: config.requestedPgBuild ?? null },
  ].flatMap(({ pg_version: major, pg_build: name }) => (name !== null && isAbsolute(name) ? { major, name } : []));
  for (const { major, name } of used) {
    const builds = await knownBuilds(context, major);
    const key = `build-${major}-${name}` as const;
    const [stored, present] = [settings.get(key), builds.find((build) => build.name === name)];
    if (present !== undefined) {
      const { fullVersion, libraries, features } = present;
      const facts = JSON.stringify({ fullVersion, libraries, features } satisfies BuildFacts);
      if (facts !== stored) settings.set(key, facts);
      continue;
    }
    if (stored === undefined) continue;
    // An agent that is down or slow may still have the directory.
    const ofAll = await knownBuilds(context, major, true);
    if (ofAll.some((build) => build.name === name)) continue;
    const next = ofAll.find((build) => build.isFallback && build.name !== 'npm' && build.name !== 'image');
    if (next !== undefined && canReplace(JSON.parse(stored) as BuildFacts, next)) {
      replaceBuild(metadata, major, name, next.name);
    }
  }
}

function canReplace(gone: BuildFacts, next: BuildFacts): boolean {
  return (
    gone.libraries['icu'] === next.libraries['icu'] &&
    minorOf(next) >= minorOf(gone) &&
    (next.features.includes('lz4') || !gone.features.includes('lz4'))
  );
}

/** Tells an operator who has given `--pg-bin-dir` about the projects of its major that do not run on it. */
export function otherBuildNotes(context: Pick<ControlContext, 'metadata' | 'config'>): string[] {
  const { defaultPgVersion: pgVersion, requestedPgBuild: requested } = context.config;
  if (requested === undefined) return [];
  const projects = db.selectFrom('projects').select('pg_build').distinct().where('deleted_at', 'is', null);
  return context.metadata
    .all(projects.where('pg_version', '=', pgVersion).where('pg_build', '<>', requested))
    .map(
      ({ pg_build: name }) =>
        `some projects of Postgres ${pgVersion} have the build ${name}, and not that of --pg-bin-dir: ` +
        `move each with "strata builds change ${requested}"`,
    );
}
