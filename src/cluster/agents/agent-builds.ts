/** Pure functions that combine the Postgres builds of a cluster's agents, and find the agents that have a build. */
import { isAbsolute } from 'node:path';
import { describeUnavailableBuild, type PgBuild, type PgBuildName } from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';

/** A build that an agent can run. */
export type ReportedBuild = Pick<PgBuild, 'name' | 'pgVersion'>;

/**
 * Returns the agents that have the build. Throws `unavailable` if there is none. An agent reports an operator's own
 * build only while `--pg-bin-dir` names it, so if no agent does, the chosen agent looks for the directory itself.
 */
export function agentsWithBuild<Agent>(
  agents: readonly Agent[],
  buildsOf: (agent: Agent) => readonly ReportedBuild[] | undefined,
  pgVersion: number,
  name: PgBuildName,
): readonly Agent[] {
  if (name === undefined || name === null) return agents;
  const able = agents.filter((agent) => buildsOf(agent)?.some((b) => b.pgVersion === pgVersion && b.name === name));
  if (able.length > 0) return able;
  if (isAbsolute(name)) return agents;
  throw new StrataError('unavailable', `on the agents that are up, ${describeUnavailableBuild(pgVersion, name)}`);
}

/**
 * Lists each build that some agent has. Strata chooses a build by itself only if all agents have it, so that any agent
 * can take over, and only if it has the same ICU and features on each. If the agents prefer different builds, the
 * default is their common fallback.
 */
export function combineBuilds(ofAgents: readonly (readonly PgBuild[])[]): PgBuild[] {
  const groups = [...Map.groupBy(ofAgents.flat(), ({ pgVersion, name }) => `${pgVersion} ${name}`).values()];
  const everywhere = (group: readonly PgBuild[], flag: 'isDefault' | 'isFallback' | 'isChoosable'): boolean =>
    group.length === ofAgents.length && group.every((build) => build[flag]);
  const isUniform = (group: readonly PgBuild[]): boolean =>
    new Set(group.map(({ libraries, features }) => `${libraries['icu']} ${features.toSorted().join()}`)).size === 1;
  return groups.map((group) => {
    const build = group.find(({ state }) => state !== 'installable') ?? group[0]!;
    const isAgreed = groups.some(
      (other) => other[0]!.pgVersion === build.pgVersion && isUniform(other) && everywhere(other, 'isDefault'),
    );
    const reason = isAgreed ? build.reason : 'the agents prefer different builds';
    return {
      ...build,
      isFallback: everywhere(group, 'isFallback'),
      isChoosable: isUniform(group) && everywhere(group, 'isChoosable'),
      isDefault: isUniform(group) && everywhere(group, isAgreed ? 'isDefault' : 'isFallback'),
      reason: isUniform(group) ? reason : 'its ICU or its features differ between the agents',
    };
  });
}
