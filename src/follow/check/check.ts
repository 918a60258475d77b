/**
 * The check that precedes following. It only reads the source. It finds out which methods are possible, and what the
 * user must change to make the others possible.
 */
import {
  type FollowExclusions,
  type FollowFinding,
  type FollowMethod,
  type SourceConnection,
  withBoundNames,
} from '../../api/follow/follower.ts';
import type { Extension, PackageBuild } from '../../api/settings/extensions.ts';
import type { FollowCheck } from '../../api/v2/follow/follows.ts';
import { librariesFor } from '../../api/settings/preload-libraries.ts';
import { StrataError } from '../../base/errors.ts';
import { checkPhysical, type PhysicalCheck, type PhysicalPlatform } from '../physical/check.ts';
import { sourceLabel } from '../source/source-connection.ts';
import { dedicatedRoleSql } from './dedicated-role.ts';
import { type ExclusionRequest, type ResolvedExclusions, resolveExclusions } from './exclusions.ts';
import { dependentFindings, followedTables, logicalFindings, longSnapshotFindings } from './logical-findings.ts';
import { momentFindings } from './moment-findings.ts';
import { type ObjectCheck, objectFindings } from './object-findings.ts';
import { ADVICE, isKnownService, poolerProviderOf, PROVIDER_NAMES } from './providers.ts';
import { patroniFindings, type PlannedSlot, slotFindings, unlimitedWalFindings } from './slot-findings.ts';
import {
  OLDEST_MAJOR,
  readDependents,
  readFacts,
  readServerFacts,
  readWholeRelations,
  type SourceFacts,
} from './source-facts.ts';

export interface CheckRequest extends ExclusionRequest {
  readonly slot: PlannedSlot;
  /** The requested replication method. If undefined, the logical method is preferred. */
  readonly method: FollowMethod | undefined;
  /** The branch's Postgres version. Undefined means the source's, or else the oldest later one. */
  readonly pgVersion: number | undefined;
  /** Undefined means the build that fits the source best. */
  readonly pgBuild?: string | undefined;
  /** The build of the previous copy. It is kept, unless the major has changed or the build has obstacles. */
  readonly present?: { readonly pgVersion: number; readonly pgBuild: string };
}

export interface PlatformFacts extends PhysicalPlatform {
  readonly builds: readonly PackageBuild[];
  extensions(pgVersion: number): Promise<readonly Extension[]>;
  /** Returns the facts of each build that the branch could get, the preferred one first. */
  candidates?(pgVersion: number, requested: string | undefined, kept?: string): Promise<readonly Candidate[]>;
}

export interface Candidate extends Omit<PlatformFacts, 'candidates'> {
  readonly pgBuild?: string;
}

export interface CheckResult extends ResolvedExclusions {
  readonly report: FollowCheck;
  /** The libraries that the copy must preload for its extensions. */
  readonly libraries: readonly string[];
}

/** The result of checking one method with one build. */
interface Fit extends PhysicalCheck {
  readonly pgBuild?: string | undefined;
}

const CREATED: Readonly<Record<FollowMethod, readonly string[]>> = {
  logical: ['a logical replication slot'],
  physical: ['a physical replication slot'],
};

/** Throws `bad-request` if the source cannot be read, or an exclusion names nothing. */
export async function checkSource(request: CheckRequest, platform: PlatformFacts): Promise<CheckResult> {
  const { source } = request;
  const facts = await factsOf(source);
  const resolved = await resolveExclusions(facts, request);
  const exclusions = withBoundNames(resolved.exclusions);
  const dependents = await readDependents(source, exclusions);
  const lost = facts.tables.filter(({ label }) => dependents.some((d) => d.type === 'table' && d.identity === label));
  const leftOut = { ...exclusions, tables: [...exclusions.tables, ...lost] };
  const pgVersion = request.pgVersion ?? platform.pgVersions.toSorted((a, b) => a - b).find((v) => v >= facts.major);
  const extensions = facts.extensions.flatMap(({ name, schema }) =>
    exclusions.extensions.includes(name) || exclusions.schemas.includes(schema) ? [] : name,
  );
  const checks = {
    logical: async (build: Candidate) => ({
      findings: await logical({ source, facts, exclusions, dependents }, leftOut, pgVersion, build),
      libraries: librariesFor(extensions, facts.preloadedLibraries),
    }),
    physical: (build: Candidate) => physical(request, facts, build),
  };
  const ofSlot = [...(await unlimitedWalFindings(source, facts)), ...slotFindings(facts)];
  const fits = new Map<FollowMethod, Fit>();
  const asked = request.method === undefined ? (['logical', 'physical'] as const) : [request.method];
  const methods = await Promise.all(
    asked.map(async (method) => {
      const major = method === 'logical' ? pgVersion : facts.major;
      const isOffered = major !== undefined && major === pgVersion && platform.pgVersions.includes(major);
      const kept = request.present?.pgVersion === major ? request.present?.pgBuild : undefined;
      const candidates = isOffered ? await platform.candidates?.(major, request.pgBuild, kept) : undefined;
      const fit = await bestFit(candidates?.length ? candidates : [platform], checks[method], kept);
      fits.set(method, fit);
      const { findings } = fit;
      const isPossible = findings.every(({ kind }) => kind !== 'obstacle');
      return {
        method,
        is_possible: isPossible,
        creates: CREATED[method],
        findings: [...findings, ...ofSlot, ...patroniFindings(facts, method, request.slot)],
      };
    }),
  );
  const method = methods.find((each) => each.is_possible)?.method;
  const { pgBuild, libraries = [] } = (method && fits.get(method)) ?? {};
  const tables = followedTables(facts, leftOut).filter(({ isPartitioned }) => !isPartitioned);
  const report = {
    source: sourceLabel(source),
    provider: PROVIDER_NAMES[facts.provider],
    source_pg_version: facts.major,
    table_count: tables.length,
    ...(method !== undefined && { method, pg_version: method === 'logical' ? pgVersion! : facts.major }),
    ...(pgBuild !== undefined && { pg_build: pgBuild }),
    methods,
    role_sql: dedicatedRoleSql(facts, followedTables(facts, leftOut)),
  };
  return { report, ...resolved, libraries };
}

/** The part of the check that applies when a slot moves to another server. */
export async function checkWalLimit(source: SourceConnection): Promise<FollowFinding[]> {
  return unlimitedWalFindings(source, await readServerFacts(source));
}

/** Returns `kept` if it has no obstacles, or else the first build with the fewest obstacles and then warnings. */
async function bestFit(
  builds: readonly Candidate[],
  check: (build: Candidate) => Promise<Fit>,
  kept: string | undefined,
): Promise<Fit> {
  const results = [];
  for (const build of builds) {
    const { findings, libraries } = await check(build);
    const obstacleCount = findings.filter(({ kind }) => kind === 'obstacle').length;
    results.push({ pgBuild: build.pgBuild, findings, libraries, obstacleCount });
    if (findings.length === 0 || (obstacleCount === 0 && build.pgBuild === kept)) break;
  }
  return results.toSorted((a, b) => a.obstacleCount - b.obstacleCount || a.findings.length - b.findings.length)[0]!;
}

async function factsOf(source: SourceConnection): Promise<SourceFacts> {
  const pooler = poolerProviderOf(source['host']!);
  if (pooler !== undefined) {
    const message = `${source['host']} is a connection pooler, which cannot replicate`;
    throw new StrataError('bad-request', `${message}: ${ADVICE[pooler].connectDirectly}`);
  }
  const facts = await readFacts(source).catch((error: unknown) => {
    const message = `could not read the source ${sourceLabel(source)}: ${(error as Error).message}`;
    throw new StrataError('bad-request', message);
  });
  if ('tables' in facts) return facts;
  throw new StrataError(
    'bad-request',
    `the source runs Postgres ${facts.major}, but following needs ${OLDEST_MAJOR} or later: use "strata import --from"`,
  );
}

async function logical(
  check: Omit<ObjectCheck, 'icuCollations'>,
  leftOut: FollowExclusions,
  pgVersion: number | undefined,
  platform: PlatformFacts,
): Promise<readonly FollowFinding[]> {
  const { source, facts, dependents } = check;
  if (pgVersion === undefined || pgVersion < facts.major || !platform.pgVersions.includes(pgVersion)) {
    const message = `the branch needs Postgres ${facts.major} or later, as the source has`;
    return [{ kind: 'obstacle', message, fix: `this platform has Postgres ${platform.pgVersions.join(', ')}` }];
  }
  const extensions = await platform.extensions(pgVersion);
  return [
    ...logicalFindings(facts, leftOut, { pgVersion, extensions, builds: platform.builds }),
    ...dependentFindings(dependents),
    ...(await objectFindings({ ...check, icuCollations: () => platform.icuCollations(pgVersion) })),
    ...longSnapshotFindings(await readWholeRelations(source, leftOut)),
    ...(await momentFindings(source, leftOut)),
  ];
}

async function physical(
  { source, exclusions = {}, pgVersion }: CheckRequest,
  facts: SourceFacts,
  platform: PlatformFacts,
): Promise<Fit> {
  const obstacle = (message: string): Fit => ({ findings: [{ kind: 'obstacle', message }], libraries: [] });
  if (Object.values(exclusions).some((names) => names.length > 0)) {
    return obstacle('the physical method copies every page, so it cannot exclude anything');
  }
  if (pgVersion !== undefined && pgVersion !== facts.major) {
    return obstacle(`the physical method keeps the source's version, Postgres ${facts.major}`);
  }
  const fit = await checkPhysical(source, platform).catch((error: unknown) =>
    obstacle(`could not check the source: ${(error as Error).message}`),
  );
  // For a managed service, report a single obstacle, because its users cannot follow advice such as editing
  // pg_hba.conf.
  if (!isKnownService(facts.provider) || fit.findings.every(({ kind }) => kind !== 'obstacle')) return fit;
  return obstacle(`${PROVIDER_NAMES[facts.provider]} allows no physical replication`);
}
