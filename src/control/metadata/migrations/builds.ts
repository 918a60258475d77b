/**
 * Records the Postgres builds of the branches of releases before 0.16.0. This needs an answer from the agents, so a
 * cluster repeats it in the background. A single machine first asks its uploaded metadata (platform/migrations/).
 */
import type { Agent } from '../../../api/agent.ts';
import { replaceBuild } from '../branch-versions.ts';
import type { Metadata } from '../metadata.ts';
import { db } from '../query.ts';

interface Context extends Pick<Agent, 'computeAdmin'> {
  readonly metadata: Metadata;
}

/**
 * Gives each such branch the build that runs it now, so that it stays there when the options of the start
 * change. A branch keeps no build while the agents of a cluster disagree.
 */
export async function recordBuilds({ metadata, computeAdmin }: Context): Promise<void> {
  for (const pgVersion of majorsWithoutBuild(metadata)) {
    const build = (await computeAdmin.builds(pgVersion, [], false)).find(({ isFallback }) => isFallback);
    if (build !== undefined) replaceBuild(metadata, pgVersion, null, build.name);
  }
}

/**
 * Returns a function that records builds in each round of a cluster's scheduled jobs. It does so as soon as an agent
 * answers. If branches then remain without a build, it asks again only after `intervalMs`.
 */
export function buildRecorder(
  context: Context & { readonly now: () => number },
  intervalMs: number,
): () => Promise<void> {
  const isDone = (): boolean => majorsWithoutBuild(context.metadata).length === 0;
  let dueMs = 0;
  return async () => {
    if (context.now() < dueMs || isDone()) return;
    dueMs = context.now() + intervalMs;
    const hasAnswer = (await context.computeAdmin.builds(null, [], false)).length > 0;
    if (hasAnswer) await recordBuilds(context);
    if (!hasAnswer || isDone()) dueMs = 0;
  };
}

export function majorsWithoutBuild(metadata: Metadata): number[] {
  const unrecorded = db.selectFrom('branches').select('pg_version').distinct().where('pg_build', 'is', null);
  return metadata.all(unrecorded).map((row) => row.pg_version);
}
