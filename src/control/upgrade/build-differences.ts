/** Compares the Postgres builds on the two sides of an upgrade or a change of build. */
import type { BuildDifferences } from '../../api/agent.ts';
import { deduplicatesBpchar, minorOf, type PgBuild } from '../../api/settings/pg-builds.ts';
import type { UpgradeOptions } from '../../api/v2/branches.ts';
import { StrataError } from '../../base/errors.ts';
import type { ControlContext } from '../core/context.ts';
import { chooseAmong, knownBuilds } from '../core/pg-builds.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export interface BuildChange {
  readonly fromBuild: string | null;
  readonly toBuild: string | null;
  /** True if the request names the build. */
  readonly isAskedFor: boolean;
  /** True if no host has the present build, so that the branch cannot start. */
  readonly isStranded: boolean;
  readonly differences: BuildDifferences;
  readonly buildWarnings: readonly string[];
}

/** A branch on a fallback build can move to the fallback of another major even if no host describes either. */
const FALLBACK_NAMES = [null, 'npm', 'image'];

/**
 * Without a `requested` build, prefers one that has the ICU and the LZ4 of the present build. Throws `unavailable` if
 * the hosts do not describe the new build, because the data could then not be checked against it.
 */
export async function planBuildChange(
  context: ControlContext,
  { pg_version: from, pg_build: fromBuild }: BranchRow,
  { pg_version: to, pg_build: requested }: UpgradeOptions,
): Promise<BuildChange> {
  const ofSource = await knownBuilds(context, from);
  const ofTarget = from === to ? ofSource : await knownBuilds(context, to);
  const find = (builds: readonly PgBuild[], name: string | null): PgBuild | undefined =>
    builds.find((build) => (name === null ? build.isFallback : build.name === name && build.state !== 'installable'));
  const before = find(ofSource, fromBuild);
  const wanted = (['icu', 'lz4'] as const).filter((feature) => before?.features.includes(feature));
  const complete = chooseAmong(ofTarget, to, requested, wanted);
  const candidate = find(ofTarget, complete);
  // The minor releases that stopped deduplicating bpchar also added the column option pg_attver. An earlier one cannot
  // restore a schema that has it.
  const isTooEarly = before && candidate && !deduplicatesBpchar(before) && deduplicatesBpchar(candidate);
  const toBuild = isTooEarly ? chooseAmong(ofTarget, to, requested) : complete;
  const after = find(ofTarget, toBuild);
  const needsComparison = before !== undefined || !FALLBACK_NAMES.includes(fromBuild);
  // The caller rejects a major that is not available.
  if (after === undefined && needsComparison && context.config.availablePgVersions.some((major) => major === to)) {
    throw new StrataError(
      'unavailable',
      `the agents did not report a common build of Postgres ${to}: try again, or name one that "strata builds" lists`,
    );
  }
  const isEarlier = from === to && before !== undefined && after !== undefined && minorOf(after) < minorOf(before);
  return {
    fromBuild,
    toBuild,
    isAskedFor: requested !== undefined,
    isStranded: before === undefined && from === to,
    differences: {
      lacksIcu: after?.features.includes('icu') === false,
      losesLz4: after?.features.includes('lz4') === false && before?.features.includes('lz4') !== false,
      changesIcu: before === undefined || before.libraries['icu'] !== after?.libraries['icu'],
      changesBpchar: after !== undefined && !deduplicatesBpchar(after) && (!before || deduplicatesBpchar(before)),
    },
    buildWarnings: isEarlier ? [`Postgres ${after.fullVersion} lacks the fixes of ${before.fullVersion}`] : [],
  };
}
