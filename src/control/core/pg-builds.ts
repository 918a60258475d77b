/** Chooses and records the Postgres builds of branches (api/settings/pg-builds.ts). */
import { isAbsolute } from 'node:path';
import {
  type BuildFeature,
  BUILDS_CLUSTER_VERSION,
  choosableBuilds,
  installCommandOfBuild,
  type PgBuild,
} from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import { db } from '../metadata/query.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import type { ControlContext } from './context.ts';

type Context = Pick<ControlContext, 'metadata' | 'computeAdmin'>;

/** Lists the builds that the hosts offer. Empty while a cluster has agents that ignore builds. */
export async function offeredBuilds({ metadata, computeAdmin }: Context, pgVersion?: number, ownDirs: string[] = []) {
  if (clusterVersionObstacle(metadata, BUILDS_CLUSTER_VERSION) !== undefined) return [];
  return computeAdmin.builds(pgVersion ?? null, ownDirs);
}

/** Also lists the operator's earlier builds that branches still use. */
export function knownBuilds(context: Context, pgVersion?: number): Promise<readonly PgBuild[]> {
  const recorded = context.metadata.all(db.selectFrom('branches').select('pg_build').distinct());
  const ownDirs = recorded.flatMap(({ pg_build: name }) => (name !== null && isAbsolute(name) ? name : []));
  return offeredBuilds(context, pgVersion, ownDirs);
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
  if (requested === undefined) {
    const builds = choosableBuilds(await offeredBuilds(context, pgVersion), pgVersion);
    if (builds[0]?.isDefault !== true) return null;
    return (builds.find(({ features }) => wanted.every((each) => features.includes(each))) ?? builds[0]).name;
  }
  const obstacle = clusterVersionObstacle(context.metadata, BUILDS_CLUSTER_VERSION);
  if (obstacle !== undefined) throw new StrataError('conflict', `cannot choose a build yet, because ${obstacle}`);
  const builds = await knownBuilds(context, pgVersion);
  const names = builds.filter(({ state }) => state !== 'installable').map(({ name }) => name);
  if (names.includes(requested)) return requested;
  const steps = new Map([
    ['conda-forge', builds.some(({ name }) => name === requested) && `run "${installCommandOfBuild(pgVersion)}"`],
    ['distribution', `install it ("apt-get install postgresql-${pgVersion}")`],
  ]);
  throw new StrataError(
    'bad-request',
    `Postgres ${pgVersion} has no build ${JSON.stringify(requested)} (available: ${names.join(', ') || 'none'}): ` +
      (steps.get(requested) || 'choose one that "strata builds" lists'),
  );
}

/**
 * Gives each branch of an earlier release the build that runs it now, so that it stays there when the options of the
 * start change. A branch keeps no build while the agents of a cluster disagree.
 */
export async function recordBuilds(context: Context): Promise<void> {
  const { metadata } = context;
  const unrecorded = db.selectFrom('branches').select('pg_version').distinct().where('pg_build', 'is', null);
  for (const { pg_version: pgVersion } of metadata.all(unrecorded)) {
    const build = (await offeredBuilds(context, pgVersion)).find(({ isFallback }) => isFallback);
    if (build === undefined) continue;
    metadata.transaction(() => {
      for (const table of ['branches', 'projects'] as const) {
        const rows = db.updateTable(table).where('pg_version', '=', pgVersion).where('pg_build', 'is', null);
        metadata.run(rows.set({ pg_build: build.name }));
      }
    });
  }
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
