/**
 * Creates, renames and deletes branches, and sets the default branch. A branch starts at its parent's head, or at an
 * LSN or a time.
 *
 * Creating a branch copies no data. It writes metadata rows and one timeline in storage:
 *   1. Find the branch point. Nothing is written.
 *   2. Transaction: insert the branch as `init`, its endpoints, roles and databases, and a `running` operation.
 *   3. Storage creates the timeline. This step is idempotent, and a restart repeats it.
 *   4. Transaction: mark the branch `ready` and the operation `finished`.
 *
 * If step 3 fails, the branch is removed.
 *
 * Deletion hides the rows, stops the computes, removes the timeline, and then deletes the rows. A restart resumes an
 * interrupted deletion. A timeline with child timelines is removed together with its last child.
 */
import type { Job } from '../../api/jobs/job.ts';
import type { Principal } from '../../api/access/policy.ts';
import type { BranchPoint } from '../../api/control.ts';
import { MissingBranch } from '../../api/jobs/interruptions.ts';
import type { BranchCreateRequest, BranchUpdateOptions } from '../../api/v2/branches.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import type { QueryOf } from '../../api/v2/routes.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { type Access, type BranchOwner, ownerOf } from '../access/access.ts';
import { passOutbound } from '../access/outbound.ts';
import { forgetTransfers } from '../access/lineage.ts';
import { protectionOf, restrictCopies } from '../access/restriction.ts';
import { assertWithinSandbox } from '../access/sandbox-limits.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { requireCaller } from '../core/caller.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import {
  childrenOf,
  IS_HELD,
  IS_NOT_SHARD,
  IS_STORED,
  IS_UNFINISHED,
  matchesSearch,
  storedOwnerOf,
  visibleBranch,
} from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import { forgetRestores, restoredIdOf } from '../access/restore-chains.ts';
import { homeOf, isShard, retainedShards, updateShardsOf } from '../metadata/shard-layouts.ts';
import { RestrictedRows } from './restricted-rows.ts';
import { ShardCopies } from './shard-copies.ts';
import { type CopyPoint, ShardCuts } from './shard-cuts.ts';
import { insertBranch, readyFrom, startingAt } from './branch-row.ts';
import { BranchPoints, type PointOptions } from './branch-points.ts';
import { assertMayExpire, expiryAt } from './branch-expiry.ts';
import { forgetCacheGroups } from '../access/cache-sharing.ts';
import type { Catalog, NewRole } from '../endpoints/catalog.ts';
import type { ControlContext } from '../core/context.ts';
import type { OperationOutcome } from '../core/operations.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { sequenceOffsetAt, allocateSequenceOffset } from './disjoint-sequences.ts';
import { newBranchId } from '../core/ids.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { forgetMerges, forgetUnreachedMerges } from './merge-records.ts';
import { forgetScripts } from './script-records.ts';
import { type Page, type PageRequest, decodeCursor, encodeCursor } from '../core/pagination.ts';
import type { BranchRow, EndpointRow, ProjectRow, Metadata } from '../metadata/metadata.ts';
import { updateProjectVersion } from '../metadata/branch-versions.ts';
import { uncopiedError } from '../metadata/follows.ts';
import { TemporaryBranches } from './temporary-branches.ts';
import { ORDINARY } from '../metadata/branch-kinds.ts';
import { requireOneMoment } from './source-moments.ts';

export interface BranchCreateOptions extends BranchCreateRequest {
  readonly annotation?: Readonly<Record<string, string>>;
  /** The new branch's owner. By default, it is the parent's owner. */
  readonly owner?: BranchOwner;
  /**
   * True if the new branch is a copy that preserves its parent's state, as a backup does. A copy is restricted whenever
   * its original is (access/restriction.ts).
   */
  readonly isCopy?: boolean;
  /** A password for the default login role, whose verifier is computed while the branch point is found. */
  readonly firstPassword?: Promise<NewRole> | undefined;
}

export interface BranchChange {
  readonly branch: BranchRow;
  readonly endpoints: readonly EndpointRow[];
  readonly operationIds: readonly string[];
}

/** A request for a branch, after its branch point was found. */
export interface BranchRequest {
  readonly project: ProjectRow;
  readonly options: BranchCreateOptions;
  readonly endpointOptions: readonly EndpointOptions[];
  /** The branch that the request names. It differs from `parent` if the point lies in an ancestor's history. */
  readonly asked: BranchRow;
  readonly parent: BranchRow;
  readonly point: CopyPoint;
  readonly isCatalogSeen: boolean;
  readonly isCopy: boolean;
}

/** What distinguishes two branches with equal requests. */
interface BranchIdentity {
  readonly columns: Pick<BranchRow, 'id'> & Partial<BranchRow>;
  /** The ID and address of the only endpoint, if they are already chosen. */
  readonly endpoint?: Pick<EndpointRow, 'id' | 'address'>;
  readonly firstPassword: NewRole | undefined;
}

/** Branches that are prepared before their request (spare-branches.ts). */
export interface Spares {
  /** Creates the requested branch from a spare. Resolves to undefined if that is not possible. */
  take(request: BranchRequest): Promise<BranchChange | undefined>;
  noteCreation(request: BranchRequest, created: BranchChange): void;
}

type ListQuery = QueryOf<'GET /projects/:project/branches'>;
type SortedQuery = ListQuery & Required<Pick<ListQuery, 'sort_by' | 'sort_order'>>;

const defaultBranchOf = prepared((projectId: Parameter<string>) =>
  db.selectFrom('branches').selectAll().where('project_id', '=', projectId).where('is_default', '=', lit(1)),
);

const runningRestoreOf = prepared((branchId: Parameter<string>) =>
  db.selectFrom('restores').select('backup_id').where('branch_id', '=', branchId).where('restored_at', 'is', null),
);

interface OwnCreation extends OperationOutcome<Lsn> {
  create(job: Job, timeline: { tenantId: string; timelineId: string; pgVersion: number }): Promise<Lsn>;
}

export class Branches {
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #endpoints: Endpoints;
  readonly points: BranchPoints;
  readonly restrictedRows: RestrictedRows;
  readonly shardCuts: ShardCuts;
  readonly shardCopies: ShardCopies;
  readonly temporary: TemporaryBranches;
  /** `Control` sets this. */
  spares: Spares | undefined;
  /** Serializes timeline removals per project, so that a child's timeline is removed before its parent's. */
  readonly #removals = new KeyedMutex();
  /**
   * Stops replication into a followed branch that was deleted, and resolves when it has stopped. `Follows` sets this.
   */
  stopFollowing: (branch: BranchRow) => Promise<void> = () => Promise.resolve();

  constructor(context: ControlContext, catalog: Catalog, endpoints: Endpoints) {
    this.#context = context;
    this.#catalog = catalog;
    this.#endpoints = endpoints;
    this.points = new BranchPoints(context);
    this.restrictedRows = new RestrictedRows(context, catalog, endpoints);
    this.shardCuts = new ShardCuts(context, endpoints, this.points);
    this.shardCopies = new ShardCopies(context, catalog, endpoints);
    this.temporary = new TemporaryBranches(context, (branch) => this.remove(branch));
  }

  get(projectId: string, branchId: string): BranchRow {
    const row = this.find(branchId);
    if (row?.project_id === projectId) return row;
    const kept = this.#context.metadata.byId('branches', branchId);
    const isDeleted = kept?.project_id === projectId && kept.deleted_at !== null;
    throw new MissingBranch(projectId, branchId, isDeleted ? kept.name : undefined);
  }

  all(projectId: string): BranchRow[] {
    return this.#context.metadata.all(oldestFirst(projectId).where('deleted_at', 'is', null).where(IS_NOT_SHARD));
  }

  /**
   * Returns the project's branches, oldest first. Unlike `all()`, this includes shards, internal branches and deleted
   * branches that can still be recovered.
   */
  kept(projectId: string): BranchRow[] {
    return this.#context.metadata.all(oldestFirst(projectId).where((eb) => eb('deleted_at', 'is', null).or(IS_HELD)));
  }

  /**
   * Returns the branches whose timeline is in storage, including deleted branches that are retained or have child
   * timelines.
   */
  stored(projectId: string): BranchRow[] {
    return this.#context.metadata.all(oldestFirst(projectId).where(IS_STORED));
  }

  /** With `include_deleted`, also lists the deleted branches that can still be recovered. */
  list(projectId: string, options: SortedQuery, page: PageRequest, viewer: Principal): Page<BranchRow> {
    const key = options.sort_by;
    const withDeleted = options.include_deleted === 'true';
    const [compare, direction] = options.sort_order === 'desc' ? (['<', 'desc'] as const) : (['>', 'asc'] as const);
    const after = page.cursor === undefined ? undefined : decodeCursor(page.cursor);
    if (after !== undefined && (after.length !== 2 || (key === 'name') !== (typeof after[0] === 'string'))) {
      throw new StrataError(
        'bad-request',
        `cursor does not belong to a list sorted by ${key}: ${JSON.stringify(page.cursor)}`,
      );
    }
    const ids = options.lookup === undefined ? undefined : this.#idsFor(projectId, options.lookup, withDeleted);
    const baseId = viewer.sandbox_branch_id;
    const recoverableAt = withDeleted ? this.#context.now() : Number.MAX_SAFE_INTEGER;
    const rows = this.#context.metadata.all(
      searched(projectId, options.search, viewer)
        .selectAll()
        .where((eb) => eb('deleted_at', 'is', null).or('recoverable_until', '>', recoverableAt))
        .$if(ids !== undefined, (query) => query.where('id', 'in', ids!))
        .$if(options.default === 'true', (query) =>
          baseId === undefined ? query.where('is_default', '=', lit(1)) : query.where('id', '=', baseId),
        )
        .$if(after !== undefined, (query) =>
          query.where((eb) => eb(eb.refTuple(key, 'id'), compare, eb.tuple(after![0]!, after![1] as string))),
        )
        .orderBy(key, direction)
        .orderBy('id', direction)
        .limit(page.limit + 1),
    );
    const items = rows.slice(0, page.limit);
    const last = items.at(-1);
    return { items, ...(rows.length > items.length && last ? { cursor: encodeCursor([last[key], last.id]) } : {}) };
  }

  /** Returns the IDs that a name or ID can mean. With OR in the list's query, SQLite would read the whole project. */
  #idsFor(projectId: string, wanted: string, withDeleted: boolean): string[] {
    const named = db
      .selectFrom('branches')
      .select('id')
      .where('project_id', '=', projectId)
      .where('name', '=', wanted)
      .$if(!withDeleted, (all) => all.where('deleted_at', 'is', null));
    return [wanted, ...this.#context.metadata.all(named).map(({ id }) => id)];
  }

  count(projectId: string, search?: string, viewer?: Principal): number {
    const query = searched(projectId, search, viewer)
      .select((eb) => eb.fn.countAll<number>().as('count'))
      .where('deleted_at', 'is', null);
    return this.#context.metadata.get(query)!.count;
  }

  defaultBranch(projectId: string): BranchRow {
    const row = this.#context.metadata.get(defaultBranchOf(projectId));
    if (row === undefined) throw new StrataError('not-found', `project ${projectId} has no default branch`);
    return row;
  }

  /** Returns the branch, or throws `locked` while it is being created or restored. */
  ready(projectId: string, branchId: string): BranchRow {
    const branch = this.get(projectId, branchId);
    this.#refuseUnready(branch);
    return branch;
  }

  /** Returns the branch, or throws `locked` while it is being created or any kind of restore is running. */
  changeable(projectId: string, branchId: string): BranchRow {
    const branch = this.ready(projectId, branchId);
    this.#context.operations.locks.check('change', { branchId });
    return branch;
  }

  /**
   * Reads a branch's metadata row again after an `await`; `before` is the row as read earlier. Throws `conflict` if a
   * snapshot restore has replaced the branch meanwhile, because its name and endpoints then belong to another branch.
   */
  refuseReplaced(before: BranchRow): BranchRow {
    if (this.find(before.id) === undefined) throw new MissingBranch(before.project_id, before.id, before.name);
    const branch = this.ready(before.project_id, before.id);
    if (branch.name === before.name || branch.state_changed_at === before.state_changed_at) return branch;
    throw new StrataError(
      'conflict',
      `a snapshot restore of branch ${before.name} was finalized during this request, ` +
        'so nothing was changed: try again',
    );
  }

  /**
   * Creates a branch. By default it starts at a consistent point of all shards of its parent. An internal branch that
   * needs only the home shard, such as one for a schema diff, passes its own `findPoint`.
   */
  async create(
    project: ProjectRow,
    options: BranchCreateOptions,
    endpointOptions: readonly EndpointOptions[],
    temporary?: Pick<BranchRow, 'id' | 'kind' | 'holder'>,
    findPoint = (parent: BranchRow, at: PointOptions): Promise<CopyPoint> => this.shardCuts.find(parent, at),
  ): Promise<BranchChange> {
    refuseUnsupported(options, endpointOptions);
    const { metadata, operations } = this.#context;
    this.refuseNameInUse(project.id, options.name);
    const asked = this.ready(project.id, options.parent_id ?? this.defaultBranch(project.id).id);
    // Refresh the stored copy of the parent's roles and databases before reading its head LSN. Every role and database
    // in that copy then exists in the new branch.
    await this.#endpoints.catalogSync.look(asked.id);
    const isCatalogSeen = this.#catalog.isRead(this.get(project.id, asked.id));
    const at = { lsn: options.parent_lsn, timestamp: options.parent_timestamp };
    const point = await findPoint(asked, at);
    if (temporary === undefined && options.isCopy !== true) requireOneMoment(this.#context, point);
    if (options.disjoint_sequences === true && point.cut !== undefined)
      requireAllowed(metadata, point.keeper, 'disjoint_sequences');
    const parent = this.#parentFor(asked, point.branch);

    const isCopy = temporary !== undefined || options.isCopy === true;
    const request = { project, options, endpointOptions, asked, parent, point, isCatalogSeen, isCopy };
    const createNew = async (): Promise<BranchChange> => {
      const columns = temporary ?? { id: newBranchId() };
      const firstPassword = await options.firstPassword;
      const begun = metadata.transaction(() => {
        if (temporary === undefined) requireCaller();
        const endpoints = this.insert(request, { columns, firstPassword });
        const operationId = operations.begin('create_branch', { projectId: project.id, branchId: columns.id });
        return { endpoints, operationId };
      });
      await this.finishCreate(begun.operationId, columns.id);
      const branch = this.get(project.id, columns.id);
      return { branch, endpoints: begun.endpoints, operationIds: [begun.operationId] };
    };
    const created = (await this.spares?.take(request)) ?? (await createNew());
    this.spares?.noteCreation(request, created);
    return created;
  }

  /** Inserts the rows of a new branch, and returns its endpoints. Call it in a transaction. */
  insert(request: BranchRequest, { columns, endpoint, firstPassword }: BranchIdentity): EndpointRow[] {
    const { metadata, now } = this.#context;
    const { project, options, asked, parent, point } = request;
    const { id } = columns;
    const createdAt = now();
    const expiry = expiryAt(options.expires_at, createdAt);
    this.refuseReplaced(parent);
    this.refuseNameInUse(project.id, options.name);
    const branch = insertBranch(metadata, {
      project_id: project.id,
      ...startingAt(point.branch, point.lsn),
      parent_id: parent.id,
      parent_lsn: point.lsn,
      parent_timestamp_us: point.timestampUs ?? null,
      name: options.name ?? id,
      ...protectionOf(metadata, options),
      ...(request.isCopy && { copy_of: asked.id, restricted: this.get(project.id, asked.id).restricted }),
      catalog_is_seen: point.isHead && request.isCatalogSeen ? 1 : 0,
      disabled_subscriptions: this.#endpoints.records.subscriptionsOf(parent.id),
      ids_ahead: sequenceOffsetAt(metadata, point.branch, point.lsn),
      ids_apart: options.disjoint_sequences === true ? allocateSequenceOffset(metadata, project.id) : 0,
      annotation: JSON.stringify(options.annotation ?? {}),
      ...columns,
      ...ownerOf(options.owner ?? asked),
      // A child branch without an expiration time of its own inherits its parent's.
      ...(expiry ?? { expires_at: parent.expires_at, ttl_seconds: parent.ttl_seconds }),
      created_at: createdAt,
    });
    assertMayExpire(metadata, branch);
    assertWithinSandbox(metadata, branch);
    // For a point-in-time connection, copy the roles and passwords of the branch that the client named, even if the
    // point lies in an ancestor's history.
    this.#catalog.inherit(id, asked, point, branch.kind === 'branch' ? parent : asked);
    if (firstPassword !== undefined) this.#catalog.setFirstPassword(branch, firstPassword);
    const { records } = this.#endpoints;
    const endpoints = request.endpointOptions.map((each) => records.insert(project, id, each, undefined, endpoint));
    this.shardCopies.insert(id, point.cut);
    return endpoints;
  }

  /**
   * Creates an internal branch at a timeline and LSN. The caller must know that storage still has that point. The
   * timeline can be that of a deleted branch.
   */
  async createAt(
    { timelineId, lsn }: BranchPoint,
    retained: Pick<BranchRow, 'kind' | 'holder'> & Partial<Pick<BranchRow, 'id' | 'name' | 'deleted_at'>>,
    endpoint?: EndpointOptions,
  ): Promise<BranchRow> {
    const { metadata, operations, now } = this.#context;
    const { id = newBranchId() } = retained;
    const operationId = metadata.transaction(() => {
      const owner = metadata.get(storedOwnerOf(timelineId));
      if (owner === undefined)
        throw new StrataError('unavailable', 'a required branch was removed concurrently: try again');
      const { project_id: projectId } = owner;
      insertBranch(metadata, {
        ...{ id, name: id, project_id: projectId, created_at: now() },
        ...startingAt(owner, lsn),
        parent_id: owner.id,
        parent_lsn: lsn,
        restricted: owner.restricted,
        ...retained,
      });
      this.#catalog.inherit(id, owner, { branch: owner, keeper: owner, lsn, isHead: false });
      if (endpoint !== undefined) this.#endpoints.records.insert(metadata.byId('projects', projectId)!, id, endpoint);
      return operations.begin('create_branch', { projectId, branchId: id });
    });
    await this.finishCreate(operationId, id);
    return metadata.byId('branches', id)!;
  }

  /**
   * Creates the branch's timeline in storage, and marks the create operation as finished. On failure, removes the
   * branch, and also the project if this is its first branch. An import passes its own way to `create` the timeline.
   */
  finishCreate(operationId: string, branchId: string, own?: OwnCreation): Promise<Lsn> {
    const { metadata, operations, storage, now } = this.#context;
    const branch = metadata.byId('branches', branchId)!;
    const project = metadata.byId('projects', branch.project_id)!;
    const timeline = { tenantId: project.tenant_id, timelineId: branch.timeline_id, pgVersion: branch.pg_version };
    const work = async (job: Job): Promise<Lsn> => {
      job.signal.throwIfAborted();
      if (branch.is_default === 1) {
        await storage.setRetention(project.tenant_id, project.history_retention_seconds);
      }
      if (own !== undefined) return own.create(job, timeline);
      await this.shardCopies.createTimelines(branch);
      job.signal.throwIfAborted();
      return branch.ancestor_lsn;
    };
    return operations.run(operationId, work, {
      onFinished: (lsn) => {
        metadata.update('branches', branchId, readyFrom(lsn, now()));
        this.shardCopies.setReady(branch);
        own?.onFinished?.(lsn);
      },
      onFailed: (error) => {
        own?.onFailed?.(error);
        // Storage may have created the timeline despite the error, so delete the branch in the normal way, which also
        // removes its timeline.
        if (branch.is_default === 1) metadata.update('projects', project.id, { deleted_at: now() });
        this.remove(branch, ', which could not be created,');
      },
    });
  }

  update(projectId: string, branchId: string, options: BranchUpdateOptions): BranchRow {
    const { metadata, now } = this.#context;
    const expiry = expiryAt(options.expires_at, now());
    return metadata.transaction(() => {
      const branch = this.get(projectId, branchId);
      if (options.name !== branch.name) this.refuseNameInUse(projectId, options.name);
      metadata.update('branches', branchId, {
        ...(options.name === undefined ? {} : { name: options.name }),
        ...protectionOf(metadata, options, branch),
        ...expiry,
        updated_at: now(),
      });
      updateShardsOf(metadata, branchId);
      if (options.restricted !== undefined) restrictCopies(metadata, projectId);
      const updated = this.get(projectId, branchId);
      if (updated.protected > branch.protected) requireAllowed(metadata, updated, 'protect');
      return assertMayExpire(metadata, updated);
    });
  }

  setDefault(projectId: string, branchId: string): BranchRow {
    const { metadata, now } = this.#context;
    return metadata.transaction(() => {
      const branch = this.get(projectId, branchId);
      passOutbound(metadata, this.defaultBranch(projectId), branch);
      metadata.run(
        db
          .updateTable('branches')
          .set({ is_default: 0 })
          .where('project_id', '=', projectId)
          .where('is_default', '=', lit(1)),
      );
      metadata.update('branches', branchId, { is_default: 1, updated_at: now() });
      updateProjectVersion(metadata, branchId);
      return assertMayExpire(metadata, this.get(projectId, branchId));
    });
  }

  /**
   * Checks that the branch can be deleted, and reassigns its children to its parent. Call it in the transaction that
   * deletes the branch. `access` is the caller, if a request deletes it.
   */
  deletable(projectId: string, branchId: string, access?: Access): BranchRow {
    const row = this.get(projectId, branchId);
    this.#refuseDelete(row, access);
    this.#context.operations.locks.check('deletion', { branchId });
    this.reassignChildren(row);
    return row;
  }

  /** Gives the children of a branch that is being deleted to its parent. */
  reassignChildren({ id, parent_id: parentId }: BranchRow): void {
    const children = db.updateTable('branches').where('parent_id', '=', id).where('kind', '=', lit('branch'));
    this.#context.metadata.run(children.set({ parent_id: parentId, parent_lsn: null, parent_timestamp_us: null }));
  }

  /**
   * Removes a branch permanently, and returns the ID of that operation. Its computes and timeline are destroyed in the
   * background, and only if the caller's transaction commits. `why` describes the branch in the log if that fails.
   */
  remove(branch: BranchRow, why = ''): string {
    return this.#context.metadata.transaction(() => {
      this.#hide(branch);
      return this.#beginRemoval(branch, why);
    });
  }

  /** Removes a visible branch that a failed job has created, unless someone has begun to use it since. */
  removeIfUnused(created: BranchRow): void {
    const branch = this.find(created.id);
    if (branch === undefined || this.#hasChildTimelines(branch)) return;
    const columns = ['name', 'timeline_id', 'protected', 'is_default'] as const;
    if (columns.some((column) => branch[column] !== created[column])) return;
    const ofProject = db.selectFrom('operations').select('id').where('project_id', '=', branch.project_id);
    const uses = [
      ofProject.where('branch_id', '=', branch.id).where('action', '=', lit('start_compute')),
      db.selectFrom('branches').select('id').where('schema_source_id', '=', branch.id),
      db.selectFrom('masked_branches').select('id').where('source_branch_id', '=', branch.id),
      db.selectFrom('api_keys').select('sandbox_branch_id').where('sandbox_branch_id', '=', branch.id),
    ];
    if (!uses.some((use) => this.#context.metadata.has(use))) this.remove(branch);
  }

  #hide(branch: BranchRow): void {
    const { metadata, now } = this.#context;
    // An internal branch loses its kind here, so its label becomes its name.
    const name = labelOf(metadata, branch);
    const hidden = { deleted_at: now(), recoverable_until: null, ...ORDINARY, is_default: 0 } as const;
    // A shard that other timelines still need goes on counting towards the quotas of its branch's owner.
    const owner = ownerOf(homeOf(metadata, branch) ?? branch);
    metadata.update('branches', branch.id, branch.kind === 'branch' ? hidden : { ...hidden, ...owner, name });
    updateShardsOf(metadata, branch.id);
    metadata.run(
      db
        .updateTable('endpoints')
        .set({ deleted_at: now() })
        .where('branch_id', '=', branch.id)
        .where('deleted_at', 'is', null),
    );
  }

  /** Destroys the computes and the timeline of a deleted branch, and then deletes its metadata rows. */
  async #finishDelete(operationId: string, branch: BranchRow): Promise<void> {
    const { metadata, operations, storage } = this.#context;
    const { tenant_id: tenantId } = metadata.byId('projects', branch.project_id)!;
    const work = async (): Promise<boolean> => {
      if (branch.follow_method !== null) await this.stopFollowing(branch);
      for (const shard of retainedShards(metadata, branch)) this.remove(shard);
      // Discard any WAL that the branch's compute has not yet sent to the safekeepers. On a full disk they could not
      // store it, so the deletion would wait for the space that it is meant to free.
      await this.#context.computeFiles.discardWal(branch.timeline_id);
      const endpoints = metadata.all(endpointIdsOf(branch.id));
      await Promise.all(endpoints.map((endpoint) => this.#endpoints.lifecycle.destroyCompute(endpoint.id)));
      if (this.#hasChildTimelines(branch)) return false;
      await this.#context.computeFiles.discardBases(branch.timeline_id);
      await storage.deleteTimeline(tenantId, branch.timeline_id);
      return true;
    };
    const onFinished = (isRemoved: boolean) => {
      metadata.run(db.deleteFrom('endpoints').where('branch_id', '=', branch.id));
      if (!isRemoved) return;
      forgetMerges(metadata, branch);
      forgetTransfers(metadata, branch);
      metadata.run(db.deleteFrom('shard_layouts').where('timeline_id', '=', branch.timeline_id));
      metadata.run(db.deleteFrom('ids_moves').where('timeline_id', '=', branch.timeline_id));
      metadata.run(db.deleteFrom('masked_refreshes').where('timeline_id', '=', branch.timeline_id));
      // Deleting the branch's row also deletes its roles and databases.
      metadata.run(db.deleteFrom('branches').where('id', '=', branch.id));
      this.#catalog.forgetPasswordsOf(branch);
      forgetRestores(metadata, branch);
      purgeProject(metadata, branch.project_id);
    };
    await this.#removals.run(branch.project_id, () => operations.run(operationId, work, { retry: true, onFinished }));
    this.#removeWaiting(branch.ancestor_timeline_id);
  }

  /** Resumes branch deletions that a restart interrupted or that ran out of retries. */
  resumeDeletions(): void {
    for (const branch of this.interruptedDeletions()) this.#beginRemoval(branch);
  }

  interruptedDeletions(): BranchRow[] {
    const { metadata, operations } = this.#context;
    const busy = new Set(operations.unfinished().map((operation) => operation.branch_id));
    const deleted = metadata.all(removable());
    return deleted.toReversed().filter((branch) => {
      const hasEndpoints = metadata.has(endpointIdsOf(branch.id));
      return !busy.has(branch.id) && (hasEndpoints || !this.#hasChildTimelines(branch));
    });
  }

  /**
   * Resumes the removal of a deleted branch that had to wait for its child timelines. Does nothing unless the branch
   * that owns `timelineId` is deleted and has no child timeline left.
   */
  #removeWaiting(timelineId: string): void {
    const { metadata } = this.#context;
    const branch = metadata.get(removable().where('timeline_id', '=', timelineId));
    if (branch === undefined || this.#hasChildTimelines(branch)) return;
    const running = db.selectFrom('operations').select('id').where('branch_id', '=', branch.id).where(IS_UNFINISHED);
    if (!metadata.has(running.where('action', '=', lit('delete_timeline')))) this.#beginRemoval(branch);
  }

  #beginRemoval(branch: BranchRow, why = ''): string {
    const { metadata, operations } = this.#context;
    return metadata.transaction(() => {
      const id = operations.begin('delete_timeline', { projectId: branch.project_id, branchId: branch.id });
      const what = `deletion of branch ${branch.id}${why}`;
      metadata.afterCommit(() => operations.inBackground(what, this.#finishDelete(id, branch)));
      return id;
    });
  }

  /** Returns true if another branch was created from this branch's timeline. */
  #hasChildTimelines({ id, timeline_id: timelineId }: BranchRow): boolean {
    return this.#context.metadata.has(
      db.selectFrom('branches').select('id').where('ancestor_timeline_id', '=', timelineId).where('id', '<>', id),
    );
  }

  find(branchId: string): BranchRow | undefined {
    const branch = this.#context.metadata.get(visibleBranch(branchId));
    return branch === undefined || isShard(branch) ? undefined : branch;
  }

  /**
   * Returns the branch to record as the parent of a new branch that starts in the timeline of `owner`. Normally this is
   * `owner`. If `owner` is a backup branch that a restore created, the parent is the branch that was restored.
   */
  #parentFor(asked: BranchRow, owner: BranchRow): BranchRow {
    const { metadata } = this.#context;
    for (let parent: BranchRow | undefined = owner; parent !== undefined && parent.id !== asked.id;) {
      const restored: BranchRow | undefined = metadata.byId('branches', restoredIdOf(metadata, parent.id) ?? null);
      if (restored === undefined) return parent.deleted_at === null ? parent : asked;
      parent = restored;
    }
    return asked;
  }

  #refuseUnready(branch: BranchRow): void {
    const { metadata } = this.#context;
    if (branch.state !== 'ready' && branch.follow_method !== null) throw uncopiedError(branch);
    if (branch.state !== 'ready') throw new StrataError('locked', `branch ${branch.name} is still being created`);
    if (!metadata.has(runningRestoreOf(branch.id))) return;
    throw new StrataError('locked', `branch ${branch.name} is being restored: try again in a moment`);
  }

  refuseNameInUse(projectId: string, name: string | undefined): void {
    if (name === undefined) return;
    const holder = this.#context.metadata.get(branchNamed(projectId, name));
    if (holder === undefined) return;
    throw new StrataError('conflict', `branch name ${JSON.stringify(name)} is already in use by ${holder.id}`);
  }

  #refuseDelete(branch: BranchRow, access: Access | undefined): void {
    requireAllowed(this.#context.metadata, branch, 'delete');
    // A masked or followed branch may be deleted before it is ready. That cancels its initial copy, which can take
    // hours.
    if (branch.init_source !== 'masked' && branch.follow_method === null) this.#refuseUnready(branch);
    // Find the child branches that the user must delete before this branch. Internal branches do not count. Neither
    // do the default branch and those that the caller may not delete, which would block the deletion forever.
    const children = this.#context.metadata.all(childrenOf(branch.id).where('is_default', '=', lit(0)));
    const blocking = children.filter((child) => access?.may('branch.manage', child) ?? true).slice(0, 5);
    if (blocking.length === 0) return;
    const names = blocking.map((child) => child.name).join(', ');
    throw new StrataError(
      'conflict',
      `branch ${branch.name} has child branches and cannot be deleted: delete ${names} first`,
    );
  }
}

export function refuseUnsupported(options: BranchCreateOptions, endpoints: readonly EndpointOptions[]): void {
  const writerCount = endpoints.filter(({ type = 'read_write' }) => type === 'read_write').length;
  if (writerCount > 1) {
    throw new StrataError(
      'bad-request',
      `a branch can have only one read-write endpoint, but the request has ${writerCount}`,
    );
  }
  if (options.archived)
    throw new StrataError('not-implemented', 'archived branches are not supported yet (archived: true)');
  if (options.init_source !== undefined && !['parent-data', 'schema-only'].includes(options.init_source)) {
    const given = JSON.stringify(options.init_source);
    throw new StrataError('bad-request', `init_source must be "parent-data" or "schema-only", not ${given}`);
  }
  if (options.disjoint_sequences === true && options.init_source === 'schema-only') {
    throw new StrataError(
      'bad-request',
      'cannot use disjoint_sequences with a schema-only branch: it copies no rows, and its sequences restart',
    );
  }
}

/** Removes a deleted project's last rows once no branch of it is left. */
export function purgeProject(metadata: Metadata, projectId: string): void {
  const branches = db.selectFrom('branches').select('id').where('project_id', '=', projectId);
  const retained = db
    .selectFrom('projects')
    .select('id')
    .where('id', '=', projectId)
    .where((eb) => eb('deleted_at', 'is', null).or(eb.exists(branches)));
  if (metadata.has(retained)) return;
  metadata.run(db.deleteFrom('operations').where('project_id', '=', projectId));
  metadata.run(db.deleteFrom('imports').where('project_id', '=', projectId).where('state', '<>', lit('failed')));
  metadata.run(db.deleteFrom('api_keys').where('project_id', '=', projectId));
  metadata.run(db.deleteFrom('projects').where('id', '=', projectId));
  forgetCacheGroups(metadata, projectId);
  forgetScripts(metadata, projectId);
  forgetUnreachedMerges(metadata);
}

/** Selects the branch with the given name. Deleted branches do not reserve their names. */
export const branchNamed = prepared((projectId: Parameter<string>, name: Parameter<string>) =>
  db
    .selectFrom('branches')
    .selectAll()
    .where('project_id', '=', projectId)
    .where('name', '=', name)
    .where('deleted_at', 'is', null),
);

function oldestFirst(projectId: string) {
  return db.selectFrom('branches').selectAll().where('project_id', '=', projectId).orderBy('created_at').orderBy('id');
}

/**
 * Selects the project's branches that match `search`. A sandbox key sees only the branches that it created, and the
 * branch from which it creates them.
 */
function searched(projectId: string, search: string | undefined, viewer: Principal | undefined) {
  const { sandbox_branch_id: baseId, key_id: keyId } = viewer ?? {};
  return db
    .selectFrom('branches')
    .where('project_id', '=', projectId)
    .where('kind', '<>', lit('temporary'))
    .where(IS_NOT_SHARD)
    .where(matchesSearch('branches', search))
    .$if(baseId !== undefined, (all) => all.where((eb) => eb('id', '=', baseId!).or('owner_key_id', '=', keyId!)));
}

/**
 * Selects the deleted branches that can be removed for good: users can no longer recover them, and Strata does not
 * retain them as internal branches.
 */
function removable() {
  return db
    .selectFrom('branches')
    .selectAll()
    .where('deleted_at', 'is not', null)
    .where((eb) => eb.not(IS_HELD));
}

function endpointIdsOf(branchId: string) {
  return db.selectFrom('endpoints').select('id').where('branch_id', '=', branchId);
}
