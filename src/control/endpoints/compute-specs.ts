/** Builds the specification that a compute starts with from the metadata database. */
import type { ComputeSpec, SubscriptionSlot } from '../../api/control.ts';
import { type PgSettings, settingsForVersion } from '../../api/settings/endpoint-settings.ts';
import { JOB_SCHEDULER } from '../../api/settings/preload-libraries.ts';
import { StrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { runsAsProduction } from '../core/production.ts';
import { db, lit } from '../metadata/query.ts';
import { Settings } from '../metadata/settings.ts';
import { homeOf, isPastCopy, servingShards } from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow, Metadata, ProjectRow } from '../metadata/metadata.ts';
import { adoptingOwnerOf, hasOutsidePages, sourceRecordOf, sourceStateOf } from './adoption-notes.ts';
import { cacheSharingOf } from '../access/cache-sharing.ts';
import { mayConnectOut } from '../access/outbound.ts';
import type { Catalog } from './catalog.ts';
import { refuseDisabled } from './client-endpoint.ts';
import type { EndpointRecords } from './endpoint-records.ts';
import { hasLogicalReplication } from './logical-replication.ts';
import { pgSettingsOf, withStandbyMinimums } from './pg-settings.ts';
import { replicaOf } from './replicas.ts';
import type { ShardEndpoints } from './shard-endpoints.ts';
import { isUnsettled } from '../metadata/managed-branches.ts';
import { applicationOf, followOf, uncopiedError, lastFollowOf, methodLeftBy } from '../metadata/follows.ts';

export class ComputeSpecs {
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #records: EndpointRecords;
  readonly #shards: ShardEndpoints;
  /**
   * The IDs of the internal branches that must show the state just before a merge. Their computes roll back that
   * merge's prepared transactions at startup (`withoutJointCommits`).
   */
  readonly #beforeCommits = new Set<string>();

  constructor(context: ControlContext, catalog: Catalog, records: EndpointRecords, shards: ShardEndpoints) {
    this.#context = context;
    this.#catalog = catalog;
    this.#records = records;
    this.#shards = shards;
  }

  /** Returns the compute specification for an endpoint. Throws if the endpoint cannot start now. */
  ofEndpoint(endpointId: string): ComputeSpec {
    const { metadata } = this.#context;
    const endpoint = this.#records.find(endpointId);
    if (endpoint === undefined) throw new StrataError('not-found', `endpoint ${endpointId} was deleted`);
    const branch = metadata.byId('branches', endpoint.branch_id)!;
    const project = metadata.byId('projects', branch.project_id)!;
    refuseDisabled(endpoint);
    requireAllowed(metadata, branch, 'connect');
    if (endpoint.type === 'read_only' && followOf(metadata, branch.id)?.copied_at === null) throw uncopiedError(branch);
    if (branch.state !== 'ready') throw new StrataError('unavailable', `branch ${branch.id} is still being created`);
    const isPointInTime = endpoint.type === 'read_only' && isPastCopy(metadata, branch);
    if (isPointInTime && !this.#catalog.isInSync(branch)) {
      const nextStep = 'connect again, and see the platform log for the cause';
      throw new StrataError(
        'unavailable',
        `could not apply the current passwords to the point-in-time endpoint: ${nextStep}`,
      );
    }
    if (endpoint.type === 'read_only' && (branch.inherited_secrets !== null || this.#catalog.hasWithdrawn(branch))) {
      const nextStep = 'connect again, and see the platform log for the cause';
      throw new StrataError('unavailable', `could not give branch ${branch.name} its own passwords: ${nextStep}`);
    }
    if (endpoint.type === 'read_only' && isUnsettled(metadata, branch)) {
      throw new StrataError(
        'unavailable',
        `an interrupted refresh of branch ${branch.name} is being rolled back: connect again`,
      );
    }
    const sharedId = replicaOf(endpoint);
    const shared = sharedId === undefined ? undefined : this.#records.row(sharedId);
    return {
      ...(endpoint.type === 'read_only'
        ? {
            ...commonSpecOf(metadata, project, branch, endpointId),
            sharing: cacheSharingOf(metadata, branch, false),
            readOnly: true,
          }
        : this.specOf(project, branch, endpointId)),
      ...(isPointInTime ? { isPointInTime } : {}),
      ...namesOf(endpoint),
      ...(shared === undefined ? {} : { replicaOf: namesOf(shared) }),
      pgSettings: this.pgSettings(project, endpoint),
      ...(endpoint.size_cu === null
        ? {}
        : { leastCu: endpoint.autoscaling_limit_min_cu, greatestCu: endpoint.autoscaling_limit_max_cu }),
      ...(isTuned(metadata, branch) && { isTuned: true }),
      ...this.#shardOf(project, branch),
    };
  }

  /**
   * Returns true if the endpoint's running compute, which runs on `timelineId`, can stay in use without a restart.
   * Returns false in these cases:
   * - The endpoint could not be started now.
   * - The endpoint has moved to another timeline.
   * - The endpoint is not meant to serve clients.
   * - A restart would apply pending changes, such as to roles, subscriptions, sequences or shards.
   */
  matchesRunning(endpointId: string, timelineId: string): boolean {
    try {
      const spec = this.ofEndpoint(endpointId);
      const obstacles = [spec.catalog, spec.disableSubscriptions, spec.ownSlots, spec.sequenceSteps, spec.hasNoClients];
      if (spec.readOnly === true && this.#shards.hasChangedSinceStart(this.#records.row(endpointId)!)) return false;
      return spec.timelineId === timelineId && obstacles.every((each) => each === undefined);
    } catch (error) {
      if (error instanceof StrataError) return false;
      throw error;
    }
  }

  /**
   * Returns the specification for starting a read-write compute on the branch. It lacks the fields that depend on the
   * endpoint, such as its address and settings.
   */
  specOf(project: ProjectRow, branch: BranchRow, endpointId: string): ComputeSpec {
    const { metadata } = this.#context;
    const leavesFollow = branch.copies_subscriptions === 1 ? methodLeftBy(metadata, branch) : undefined;
    const isLogicalCopy = (branch.follow_method ?? leavesFollow) === 'logical';
    const { xidEpochMin } = sourceRecordOf(
      this.#context,
      isLogicalCopy ? lastFollowOf(metadata, project.id) : undefined,
    );
    // A temporary branch keeps the slot names, because it never connects to a publisher and may replace production.
    const ownSlots = branch.copies_subscriptions === 0 || branch.kind === 'temporary' ? null : branch.own_slots;
    const recovered =
      hasLogicalReplication(project) && new Settings(metadata).get(`recovered-lsn-${branch.timeline_id}`);
    const catalog = this.#catalog.isInSync(branch) ? undefined : this.#catalog.spec(branch.id);
    // The other temporary branch of a masked copy is its target, which begins a history of its own.
    const isMaskSource =
      branch.kind === 'temporary' && branch.holder === 'mask' && branch.timeline_id !== branch.ancestor_timeline_id;
    return {
      ...commonSpecOf(metadata, project, branch, endpointId),
      // Masking reads its source in several snapshots, so no job may write to it.
      ...(isMaskSource && librariesWithoutScheduler(project)),
      sharing: cacheSharingOf(metadata, branch, true),
      ...(branch.copies_subscriptions === 1 ? { disableSubscriptions: true } : {}),
      ...(ownSlots !== null && { ownSlots: JSON.parse(ownSlots) as SubscriptionSlot[] }),
      ...(recovered && { recoveredLsn: Number(recovered) }),
      ...(leavesFollow && { leavesFollow }),
      ...(leavesFollow && (isMaskSource || branch.holder === 'source_commits') && { keepsFollowState: true }),
      ...(xidEpochMin && { xidEpochMin }),
      ...(applicationOf(metadata, project.id)?.hasStatementStatistics && { hasStatementStatistics: true }),
      ...(branch.ids_apart > branch.ids_ahead ? { sequenceSteps: branch.ids_apart - branch.ids_ahead } : {}),
      ...(isPastCopy(metadata, branch) ? { hasNoClients: true } : {}),
      ...(this.#beforeCommits.has(branch.id) ? { undoesJointCommits: true } : {}),
      ...(!keepsPrepared(homeOf(metadata, branch) ?? branch) && { rollsBackPrepared: true }),
      ...(catalog && { catalog }),
      ...(catalog && catalog.isPasswordsOnly === undefined && this.#adoption(project, branch)),
    };
  }

  /**
   * Returns the specification of a compute that a job starts without an endpoint, to copy from or into the branch.
   * Roles keep their LOGIN attribute, which the compute of a past state would otherwise remove.
   */
  forCopy(branch: BranchRow): ComputeSpec {
    const spec = this.specOf(this.#context.metadata.byId('projects', branch.project_id)!, branch, `ep-${branch.id}`);
    if (spec.catalog === undefined) return spec;
    const { logins: _, ...catalog } = spec.catalog;
    return { ...spec, catalog };
  }

  pgSettings(project: ProjectRow, endpoint: EndpointRow): PgSettings {
    const { pg_version: pgVersion } = this.#context.metadata.byId('branches', endpoint.branch_id)!;
    const settings = settingsForVersion(pgSettingsOf(project, endpoint), pgVersion);
    const writer = endpoint.type === 'read_only' ? this.#records.writerOf(endpoint.branch_id) : undefined;
    return writer === undefined ? settings : withStandbyMinimums(settings, pgSettingsOf(project, writer));
  }

  /**
   * Runs `use` on an internal branch that must show the state just before a merge. A merge of several databases uses
   * two-phase commit, so that state includes the merge's prepared transactions. A compute that starts on the branch
   * during `use` rolls them back.
   */
  async withoutJointCommits<T>({ id }: BranchRow, use: () => Promise<T>): Promise<T> {
    this.#beforeCommits.add(id);
    try {
      return await use();
    } finally {
      this.#beforeCommits.delete(id);
    }
  }

  /**
   * Returns the sharding fields of a compute's specification. For a sharded branch, pg_cron is removed from the
   * preloaded libraries, because its jobs would see only one shard. This case arises when a restore brings a sharded
   * branch into a project that preloads pg_cron.
   */
  #shardOf(
    project: ProjectRow,
    branch: BranchRow,
  ): Pick<ComputeSpec, 'shard' | 'otherShardTimelineIds' | 'preloadLibraries'> {
    const shard = this.#shards.specOf(branch);
    if (shard === undefined) return {};
    const { metadata } = this.#context;
    const home = homeOf(metadata, branch)!;
    const others = [home, ...servingShards(metadata, home)].filter(({ id }) => id !== branch.id);
    return {
      shard,
      otherShardTimelineIds: others.map((each) => each.timeline_id),
      ...librariesWithoutScheduler(project),
    };
  }

  /**
   * For an imported or physically followed project, returns what a compute needs for adoption. Adoption is the first
   * start of the cluster, which makes Strata's role the only superuser. A branch that starts at an LSN from before the
   * adoption must repeat it. That can be true of any branch whose roles have never been read from Postgres.
   */
  #adoption(project: ProjectRow, branch: BranchRow): Pick<ComputeSpec, 'adoption'> {
    const { metadata } = this.#context;
    const ownerName = adoptingOwnerOf(metadata, project.id);
    if (ownerName === undefined || !hasOutsidePages(metadata, branch)) return {};
    const row = metadata.get(
      db
        .selectFrom('passwords')
        .select(['role_name', 'scram_verifier'])
        .where('project_id', '=', project.id)
        .where('role_name', '=', ownerName)
        .orderBy('created_at')
        .limit(lit(1)),
    );
    if (row === undefined) return {};
    const owner = { name: row.role_name, scramVerifier: row.scram_verifier };
    return { adoption: { owner, ...sourceStateOf(this.#context, branch) } };
  }
}

/** An upgrade and a fast-forward must find the prepared transactions of their copies, because they reject them. */
function keepsPrepared({ kind, holder }: Pick<BranchRow, 'kind' | 'holder'>): boolean {
  return kind === 'temporary' ? holder === 'upgrade' || holder === 'fast_forward' : kind !== 'schema_source';
}

function isTuned(metadata: Metadata, branch: BranchRow): boolean {
  const { kind } = homeOf(metadata, branch) ?? branch;
  return kind === 'branch';
}

/** Returns the part of the specification that all computes of a branch share. */
function commonSpecOf(metadata: Metadata, project: ProjectRow, branch: BranchRow, endpointId: string): ComputeSpec {
  return {
    endpointId,
    projectId: project.id,
    branchId: branch.id,
    tenantId: project.tenant_id,
    timelineId: branch.timeline_id,
    pgVersion: branch.pg_version,
    ...(branch.pg_build === null ? {} : { pgBuild: branch.pg_build }),
    isProduction: runsAsProduction(metadata, branch),
    ...(mayConnectOut(metadata, branch) ? {} : { isIsolated: true }),
    ...preloadLibrariesOf(project),
    ...(hasLogicalReplication(project) ? { hasLogicalReplication: true } : {}),
  };
}

function namesOf({ id, address }: EndpointRow): Pick<ComputeSpec, 'endpointId' | 'address'> {
  return { endpointId: id, ...(address === null ? {} : { address }) };
}

function librariesWithoutScheduler(project: ProjectRow): Pick<ComputeSpec, 'preloadLibraries'> {
  const preloadLibraries = preloadLibrariesOf(project).preloadLibraries?.filter((name) => name !== JOB_SCHEDULER);
  return preloadLibraries === undefined ? {} : { preloadLibraries };
}

export function preloadsScheduler(project: Pick<ProjectRow, 'settings'>): boolean {
  return preloadLibrariesOf(project).preloadLibraries?.includes(JOB_SCHEDULER) === true;
}

export function preloadLibrariesOf({ settings }: Pick<ProjectRow, 'settings'>): Pick<ComputeSpec, 'preloadLibraries'> {
  const { preload_libraries: preload } = JSON.parse(settings) as {
    readonly preload_libraries?: { readonly enabled_libraries?: readonly string[] };
  };
  return preload?.enabled_libraries === undefined ? {} : { preloadLibraries: preload.enabled_libraries };
}
