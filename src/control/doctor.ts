/**
 * Implements `strata doctor`. Compares the metadata with the actual timelines in the pageserver, their WAL on the
 * safekeepers, computes, deletions and the object store. On request, it repairs the problems that can be repaired
 * without data loss. Other problems are reported with a next step.
 *
 * A timeline is created after its branch's row, and removed before that row. To avoid races, a timeline counts as
 * unknown only if storage lists it both before and after the metadata is read. It counts as missing only if its branch
 * also existed before the listing. An unresponsive service is reported as a finding, and the other checks still run.
 */
import { hostname } from 'node:os';
import { traitsOf } from '../api/jobs/job-kinds.ts';
import type { LogFault, Storage, StoredTimeline } from '../api/control.ts';
import type { HostMemory, MemoryStops } from '../api/settings/host-resources.ts';
import { describeUnavailableBuild, missingSecurityRelease } from '../api/settings/pg-builds.ts';
import { describeOutgrownBuffers } from '../api/settings/shared-buffers.ts';
import type { Finding } from '../api/v2/monitoring.ts';
import { lostWalAdvice } from '../api/wal-status.ts';
import { describeShortage, FREE_SPACE_ADVICE } from '../base/disk/disk-monitor.ts';
import { formatCount } from '../base/format.ts';
import { within } from '../base/time-limit.ts';
import type { Access } from './access/access.ts';
import { examineUploads } from './usage/upload-report.ts';
import { examineStoppedBranches } from './admission/stopped-branches.ts';
import { MEMORY_ADVICE } from './admission/wake-queue.ts';
import type { ControlContext } from './core/context.ts';
import { knownBuilds } from './core/pg-builds.ts';
import { isProductionHome } from './core/production.ts';
import { examineMasks } from './masks/mask-status.ts';
import { examineReferenceCopies } from './shards/reference-copies.ts';
import { labelOf } from './metadata/branch-labels.ts';
import { db, lit } from './metadata/query.ts';
import { type BranchRow, type EndpointRow, type OperationRow, TEMPORARY_ENDPOINT } from './metadata/metadata.ts';
import { hasUnknownKind } from './metadata/branch-kinds.ts';
import type { BranchParts } from './branches/branch-parts.ts';

export const PAGESERVER = 'pageserver';
const LOG_FAULTS = { missing: 'missing', damaged: 'corrupt', refused: 'not writable' } as const;
/**
 * `strata doctor` reports an unfinished operation or a state mismatch only after this long. Starting a compute or
 * creating a branch takes less.
 */
const GRACE_PERIOD_MS = 5 * 60_000;
const SETTINGS_TIMEOUT_MS = 2_000;

export const READY_BRANCHES = db
  .selectFrom('branches')
  .select(['id', 'timeline_id'])
  .where('state', '=', lit('ready'))
  .where('deleted_at', 'is', null);

/** With `access`, the findings omit the stored errors that this caller may not see. */
export async function examine(parts: BranchParts, repair: boolean, access?: Access): Promise<readonly Finding[]> {
  const { metadata, storage } = parts.context;
  const ofOwnership = examineOwnership(parts.context);
  if (ofOwnership.length > 0) return ofOwnership;
  const liveBefore = new Set(metadata.all(READY_BRANCHES).map((row) => row.timeline_id));
  const [found, ofObjectStore] = await Promise.all([storage.listTimelines(), examineObjectStore(storage)]);
  const memory = await parts.context.computes.memory();
  const { timelines, silent, safekeeperCount } = found;
  const stored = new Map(timelines.map((timeline) => [timeline.timelineId, timeline]));
  const projects = new Map(metadata.all(db.selectFrom('projects').selectAll()).map((row) => [row.id, row]));
  const branches = metadata.all(db.selectFrom('branches').selectAll());
  const nameOf = (row: BranchRow): string =>
    `${row.kind === 'branch' ? 'branch ' : ''}${labelOf(metadata, row)} ` +
    `of project ${projects.get(row.project_id)!.name}`;
  return [
    ...examineDisk(parts.context),
    ...examineStoppedBranches(parts.context),
    ...examineMemory(parts),
    ...examineMemoryStops(parts, memory),
    ...parts.endpoints.lifecycle.hangs.examine(),
    ...Array.from(silent, ([place, reason]) => unresponsiveFinding(place, reason, parts.context)),
    ...branches.flatMap((row) => {
      if (row.deleted_at !== null || !liveBefore.has(row.timeline_id)) return [];
      const timeline = stored.get(row.timeline_id);
      return [
        ...(silent.has(PAGESERVER) ? [] : examinePages(nameOf(row), timeline)),
        ...examineLog(nameOf(row), timeline?.logFaults ?? [], safekeeperCount),
      ];
    }),
    ...branches.filter(hasUnknownKind).map((row) => ({
      about: nameOf(row),
      problem: `its kind is unknown (${row.kind}: ${row.holder}), so its data is kept`,
      next_step: 'run the release that created it, or see "Kinds of branches" in docs/internals/control-plane.md',
      is_mended: false,
    })),
    ...examineDeletions(parts, nameOf, repair && silent.size === 0),
    ...examineEndpoints(parts, repair),
    ...examineSizes(parts),
    ...examineOperations(parts, access),
    ...examineMasks(parts.context),
    ...(await examineUnknown(storage, timelines, new Set(branches.map((row) => row.timeline_id)))),
    ...(await lackingBuilds(parts.context, branches)).map((row) => missingBuildFinding(nameOf(row), row)),
    ...ofObjectStore,
    ...(await examineUploads(storage)),
    ...(await examineReferenceCopies(parts, nameOf)),
  ];
}

/**
 * Lists the production endpoints whose data has outgrown the shared buffers of their start. An endpoint that is always
 * in use would keep those buffers, because Strata never restarts it for them.
 */
export async function restartAdvice({ context, endpoints }: BranchParts): Promise<string[]> {
  const { metadata, computes } = context;
  const advise = async (row: EndpointRow): Promise<string[]> => {
    const branch = metadata.byId('branches', row.branch_id);
    if (branch?.kind !== 'branch' || !isProductionHome(branch)) return [];
    const project = metadata.byId('projects', row.project_id)!;
    const settings = await within(SETTINGS_TIMEOUT_MS, computes.tunedSettings(row.id)).catch(() => undefined);
    const advice = describeOutgrownBuffers(row.id, project.id, settings);
    return advice === undefined ? [] : [`branch ${branch.name} of project ${project.name}: ${advice}`];
  };
  const rows = endpoints.records.active().filter((row) => row.creation_source !== TEMPORARY_ENDPOINT);
  return (await Promise.all(rows.filter((row) => row.size_cu === null).map(advise))).flat();
}

/** Lists the builds of production branches that lack security fixes. */
export async function buildAdvice(context: ControlContext): Promise<string[]> {
  const branches = context.metadata.all(db.selectFrom('branches').selectAll().where('deleted_at', 'is', null));
  const used = new Set(branches.filter(isProductionHome).map((row) => `${row.pg_version} ${row.pg_build}`));
  const builds = await within(SETTINGS_TIMEOUT_MS, knownBuilds(context)).catch(() => undefined);
  return (builds ?? []).flatMap((build) => {
    const fixed = missingSecurityRelease(build);
    // A branch without a recorded build runs the one that comes with Strata.
    const names = [build.name, ...(['npm', 'image'].includes(build.name) ? [null] : [])];
    if (fixed === undefined || !names.some((name) => used.has(`${build.pgVersion} ${name}`))) return [];
    const next = `install ${fixed} or later, and run "strata builds change" if that is another build`;
    return `Postgres ${build.fullVersion} (${build.name}) has known vulnerabilities that a role can use: ${next}`;
  });
}

/** Returns the production branches whose build no host has. npm's and the image's builds come with Strata. */
export async function lackingBuilds(context: ControlContext, branches: readonly BranchRow[]): Promise<BranchRow[]> {
  const examined = branches.filter((row) => isProductionHome(row) && row.deleted_at === null);
  const recorded = examined.filter(({ pg_build: name }) => name !== null && name !== 'npm' && name !== 'image');
  const builds = recorded.length === 0 ? [] : await knownBuilds(context, undefined, true);
  // No build is listed while an agent does not answer.
  if (builds.length === 0) return [];
  const present = builds.filter(({ state }) => state !== 'installable');
  return recorded.filter(
    (row) => !present.some(({ name, pgVersion }) => name === row.pg_build && pgVersion === row.pg_version),
  );
}

export function missingBuildFinding(about: string, row: BranchRow): Finding {
  const advice = describeUnavailableBuild(row.pg_version, row.pg_build!);
  return { about, problem: 'its endpoints cannot start', next_step: advice, is_mended: false };
}

export function examineOwnership({ ownership }: ControlContext): readonly Finding[] {
  if (ownership?.replaced === undefined) return [];
  const next = 'export the branches that you need, and then stop this platform';
  return [{ about: 'platform', problem: ownership.replaced.message, next_step: next, is_mended: false }];
}

export function examineDisk({ disk, config }: ControlContext): readonly Finding[] {
  const shortage = disk?.shortage();
  if (shortage === undefined) return [];
  if (config.hasStandbys === true) {
    const fact = `on host ${hostname()}, ${describeShortage(shortage)} at ${shortage.path}`;
    const problem = `${fact}, so the API creates nothing`;
    const next = 'free some space on that disk; or start a standby, which then takes over';
    return [{ about: 'control', problem, next_step: next, is_mended: false }];
  }
  const problem = `${describeShortage(shortage)}, so writes are rejected`;
  return [{ about: shortage.path, problem, next_step: FREE_SPACE_ADVICE, is_mended: false }];
}

export function examineMemory({ context, endpoints }: BranchParts): readonly Finding[] {
  const { rejectedCount, lastRejectedAtMs = -Infinity } = endpoints.lifecycle.wakes.status;
  if (lastRejectedAtMs < context.now() - GRACE_PERIOD_MS) return [];
  const failed = formatCount(rejectedCount, 'wake has', 'wakes have');
  const problem = `${failed} failed for lack of memory, most recently at ${new Date(lastRejectedAtMs).toISOString()}`;
  return [{ about: 'compute memory', problem, next_step: MEMORY_ADVICE, is_mended: false }];
}

/** These findings count as repaired, because production got its memory. */
function examineMemoryStops({ context, endpoints }: BranchParts, memory: HostMemory): readonly Finding[] {
  const describe = (stops: MemoryStops | undefined, what: string): Finding[] => {
    if (stops === undefined || stops.lastAtMs < context.now() - GRACE_PERIOD_MS) return [];
    const last = `most recently ${stops.lastEndpointId} at ${new Date(stops.lastAtMs).toISOString()}`;
    const problem = `${what} (${formatCount(stops.count, 'time')}, ${last})`;
    return [{ about: 'non-production computes', problem, is_mended: true }];
  };
  return [
    ...describe(endpoints.lifecycle.wakes.status.evictions, 'suspended so that production could wake'),
    ...(memory.hosts ?? [memory]).flatMap(({ stops }) => describe(stops, 'stopped because memory ran short')),
  ];
}

export function unresponsiveFinding(place: string, reason: string, { config }: ControlContext): Finding {
  return {
    about: place,
    problem: `not responding, so its timelines were not checked: ${reason}`,
    next_step:
      config.hasStandbys === true
        ? '"strata cluster status" shows which node is down; start it, or wait for the failover'
        : `the platform restarts the process; "strata logs ${place.replace(' ', '-')}" shows why it exited`,
    is_mended: false,
  };
}

/** Gets the object store's status from the pageserver. An unresponsive pageserver is reported as a separate finding. */
async function examineObjectStore(storage: Storage): Promise<readonly Finding[]> {
  const status = await storage.objectStore().catch(() => undefined);
  if (status?.failure === undefined) return [];
  const next =
    'check the object store and its credentials; ' +
    'uploads are retried, and commits continue until the local disk is full';
  return [{ about: 'object store', problem: `uploads fail: ${status.failure}`, next_step: next, is_mended: false }];
}

export function examinePages(about: string, timeline: StoredTimeline | undefined): readonly Finding[] {
  if (timeline?.places.includes(PAGESERVER) !== true) {
    const next =
      'restore the missing objects in the object store, or restore a backup; ' +
      'to abandon the branch, run "strata branches delete"';
    return [{ about, problem: 'its timeline is missing from storage', next_step: next, is_mended: false }];
  }
  if (timeline.failure === undefined) return [];
  const next = 'run "strata scrub --repair" to restore corrupt data from an intact copy, if one exists';
  return [{ about, problem: timeline.failure, next_step: next, is_mended: false }];
}

export function examineLog(about: string, faults: readonly LogFault[], safekeeperCount: number): readonly Finding[] {
  const lostBy = faults.flatMap(({ kind, safekeeper }) => (kind === 'refused' ? [] : [safekeeper]));
  return faults.map(({ safekeeper, kind, reason }) => ({
    about,
    problem: `its WAL is ${LOG_FAULTS[kind]} on safekeeper ${safekeeper}${reason === undefined ? '' : `: ${reason}`}`,
    next_step:
      kind === 'refused'
        ? `check that safekeeper's disk; "strata logs safekeeper-${safekeeper}" has details`
        : lostWalAdvice(lostBy, safekeeperCount),
    is_mended: false,
  }));
}

/**
 * Reports timelines that belong to no branch. They are never removed automatically: if the metadata database was
 * restored from an older copy, they may hold the data of newer branches.
 */
async function examineUnknown(
  storage: Storage,
  listed: readonly StoredTimeline[],
  known: ReadonlySet<string>,
): Promise<readonly Finding[]> {
  const unknown = listed.filter(({ timelineId, isTemplate }) => !isTemplate && !known.has(timelineId));
  const unknownIds = new Set(unknown.map(({ timelineId }) => timelineId));
  if (unknownIds.size === 0) return [];
  return (await storage.listTimelines()).timelines
    .filter(({ timelineId }) => unknownIds.has(timelineId))
    .map(({ timelineId, places }) => ({
      about: `timeline ${timelineId}`,
      problem: `stored on ${places.join(' and ')}, but belongs to no branch`,
      next_step:
        'if you restored an older state.db, restore the newer one; otherwise the timeline only uses disk space',
      is_mended: false,
    }));
}

function examineDeletions(parts: BranchParts, nameOf: (row: BranchRow) => string, repair: boolean): readonly Finding[] {
  const interrupted = parts.branches.interruptedDeletions();
  if (repair) parts.branches.resumeDeletions();
  return interrupted.map((row) => ({
    about: nameOf(row),
    problem: 'deleted, but still uses disk space',
    is_mended: repair,
  }));
}

function examineEndpoints(parts: BranchParts, repair: boolean): readonly Finding[] {
  const { metadata, computes, now } = parts.context;
  const rows = metadata.all(
    db.selectFrom('endpoints').selectAll().where('deleted_at', 'is', null).where('pending_state', 'is', null),
  );
  return rows
    .filter(({ id, state: said, updated_at }) => {
      const runs = computes.running(id) !== undefined;
      return runs !== (said === 'active') && updated_at < now() - GRACE_PERIOD_MS;
    })
    .map(({ id, state: said }) => {
      if (repair) parts.endpoints.lifecycle.noteStopped(id);
      const isRepaired = repair && said === 'active';
      return {
        about: `endpoint ${id}`,
        problem: `recorded as ${said}, but its compute is ${said === 'active' ? 'not running' : 'running'}`,
        is_mended: isRepaired,
      };
    });
}

function examineSizes({ endpoints }: BranchParts): readonly Finding[] {
  const refusal = endpoints.lifecycle.sizes?.refusal;
  if (refusal === undefined) return [];
  const sized = endpoints.records.active().filter((row) => row.size_cu !== null);
  return sized.map(({ id }) => ({
    about: `endpoint ${id}`,
    problem: `its compute size is not enforced, so it can use the whole machine: ${refusal}`,
    is_mended: false,
  }));
}

function examineOperations(parts: BranchParts, access: Access | undefined): readonly Finding[] {
  const { now } = parts.context;
  const since = ({ created_at }: OperationRow): number => Math.round((now() - created_at) / 60_000);
  return parts.context.operations
    .unfinished()
    .filter((row) => traitsOf(row).isShort && row.created_at < now() - GRACE_PERIOD_MS)
    .map((row) => ({
      about: `operation ${row.id}`,
      problem:
        `${row.kind ?? row.action} has been ${row.status} for ${since(row)} minutes` +
        (row.error === null || access?.seesErrorsOf(row.project_id, row.branch_id) === false ? '' : `: ${row.error}`),
      next_step: 'see logs/platform.log for the cause; restarting the platform resumes the operation',
      is_mended: false,
    }));
}
