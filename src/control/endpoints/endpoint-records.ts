/**
 * The endpoint rows of the metadata database. Nothing here starts, stops or contacts a compute (see
 * endpoint-lifecycle.ts).
 */
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { StrataError } from '../../base/errors.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { settingsJson } from '../core/settings-json.ts';
import { newEndpointId } from '../core/ids.ts';
import { IS_LISTED_ENDPOINT, IS_LIVE_ENDPOINT, IS_VISIBLE_ENDPOINT } from '../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import { type BranchRow, type EndpointRow, type ProjectRow, TEMPORARY_ENDPOINT } from '../metadata/metadata.ts';
import { isPastCopy } from '../metadata/shard-layouts.ts';
import { sizeLimitCu } from '../quotas/compute-quotas.ts';
import { hasSizeOptions, sizeColumns, sizeLimits } from './compute-size.ts';
import { newEndpointAddress } from './endpoint-addresses.ts';
import { unknownNextJob } from './pg-settings.ts';
import { NEVER_SUSPEND } from './suspend.ts';

/** The `creation_source` that Neon reports for an endpoint that a user created. */
const BY_USER = 'console';

const endpoints = db.selectFrom('endpoints').selectAll();
/** Sorts the read-write endpoint first, because callers that take a branch's first endpoint expect that one. */
const writersFirst = endpoints
  .orderBy((eb) => eb('type', '=', lit('read_only')))
  .orderBy('created_at')
  .orderBy('id');

// These queries are compiled once, because every connection or every poll of the idle monitor runs them.
const liveById = prepared((id: Parameter<string>) => endpoints.where('id', '=', id).where(IS_LIVE_ENDPOINT));
const ofBranch = prepared((branchId: Parameter<string>) =>
  writersFirst.where('branch_id', '=', branchId).where('deleted_at', 'is', null),
);
const activeEndpoints = endpoints.where('state', '=', lit('active')).where('deleted_at', 'is', null);
const active = prepared(() => activeEndpoints);
const activeReplicas = prepared(() => activeEndpoints.where('type', '=', lit('read_only')));
const dueForJobs = prepared((atMs: Parameter<number>) =>
  endpoints
    .where('next_job_at', '<=', atMs)
    .where('type', '=', lit('read_write'))
    .where('state', '=', lit('idle'))
    .where('pending_state', 'is', null)
    .where('disabled', '=', lit(0))
    .where(IS_VISIBLE_ENDPOINT),
);
const stoppedSubscribers = prepared(() =>
  endpoints
    .where('subscriptions', '<>', lit('[]'))
    .where('state', '=', lit('idle'))
    .where('pending_state', 'is', null)
    .where('suspended_by_user', '=', lit(0))
    .where('disabled', '=', lit(0))
    .where(IS_VISIBLE_ENDPOINT),
);

export class EndpointRecords {
  readonly #context: ControlContext;

  constructor(context: ControlContext) {
    this.#context = context;
  }

  list(projectId: string): EndpointRow[] {
    return this.#context.metadata.all(writersFirst.where('project_id', '=', projectId).where(IS_LIVE_ENDPOINT));
  }

  /** Like `list`, but returns only the endpoints that users see. `id` selects one endpoint, or those of one branch. */
  listed(projectId: string, id?: string): EndpointRow[] {
    const { metadata } = this.#context;
    const listed = writersFirst.where(IS_VISIBLE_ENDPOINT).where(IS_LISTED_ENDPOINT);
    if (id === undefined) return metadata.all(listed.where('project_id', '=', projectId));
    const rows = metadata.all(listed.where((eb) => eb('id', '=', id).or('branch_id', '=', id)));
    return rows.filter((row) => row.project_id === projectId);
  }

  exists(endpointId: string): boolean {
    return this.find(endpointId) !== undefined;
  }

  /**
   * Returns whether clients can connect to the endpoint. Returns false for the endpoint of an internal branch that a
   * diff or merge reads. past-branches.ts decides when such an endpoint stops.
   */
  hasClients({ branch_id: branchId, suspend_timeout_seconds: timeout }: EndpointRow): boolean {
    const { metadata } = this.#context;
    const branch = metadata.byId('branches', branchId);
    return timeout !== NEVER_SUSPEND || branch === undefined || !isPastCopy(metadata, branch);
  }

  /** Returns the branch's endpoints, except temporary ones. */
  ofBranch(branchId: string): EndpointRow[] {
    return this.allOfBranch(branchId).filter((row) => row.creation_source !== TEMPORARY_ENDPOINT);
  }

  /** Returns the branch's read-write endpoint, which may be a temporary one. */
  writerOf(branchId: string): EndpointRow | undefined {
    return this.allOfBranch(branchId).find((endpoint) => endpoint.type === 'read_write');
  }

  allOfBranch(branchId: string): EndpointRow[] {
    return this.#context.metadata.all(ofBranch(branchId));
  }

  /** Returns the endpoints of all projects that are recorded as active. */
  active(): EndpointRow[] {
    return this.#context.metadata.all(active());
  }

  /** Returns the endpoints that are active or starting. */
  awake(): EndpointRow[] {
    const all = db.selectFrom('endpoints').selectAll();
    return this.#context.metadata.all(all.where((eb) => eb('state', '=', 'active').or('pending_state', '=', 'active')));
  }

  activeReplicas(): EndpointRow[] {
    return this.#context.metadata.all(activeReplicas());
  }

  /**
   * Returns the idle endpoints that need a start although no client will wake them: they had enabled subscriptions when
   * they stopped, and no user suspended them.
   */
  missed(): EndpointRow[] {
    return this.#context.metadata.all(stoppedSubscribers());
  }

  /** Returns the idle endpoints that a scheduled job must wake by the given time. */
  dueBy(atMs: number): EndpointRow[] {
    return this.#context.metadata.all(dueForJobs(atMs));
  }

  /** Call it before the endpoint's jobs can change without a suspend that reads them. */
  forgetNextJob(endpointId: string): void {
    const row = this.row(endpointId);
    const change = row && unknownNextJob(row);
    if (change?.next_job_at !== row?.next_job_at) this.#context.metadata.update('endpoints', endpointId, change!);
  }

  /** Returns the names of the branch's known subscriptions, as a JSON array. */
  subscriptionsOf(branchId: string): string {
    return this.writerOf(branchId)?.subscriptions ?? '[]';
  }

  get(projectId: string, endpointId: string): EndpointRow {
    const row = this.find(endpointId);
    if (row?.project_id === projectId) return row;
    throw new StrataError('not-found', `endpoint ${endpointId} does not exist in project ${projectId}`);
  }

  /** Returns the endpoint, or undefined if it, its branch or its project is deleted. */
  find(endpointId: string): EndpointRow | undefined {
    return this.#context.metadata.get(liveById(endpointId));
  }

  /** Like `find`, but includes the endpoints of deleted projects and branches. */
  row(endpointId: string): EndpointRow | undefined {
    const row = this.#context.metadata.byId('endpoints', endpointId);
    return row?.deleted_at === null ? row : undefined;
  }

  /**
   * Inserts the endpoint's row. Call it in a transaction. The compute starts when the first client connects or `start`
   * is called.
   */
  insert(
    project: ProjectRow,
    branchId: string,
    options: EndpointOptions,
    source = BY_USER,
    names?: Pick<EndpointRow, 'id' | 'address'>,
  ): EndpointRow {
    const { metadata } = this.#context;
    const { type = 'read_write' } = options;
    const existing = this.writerOf(branchId);
    if (type === 'read_write' && existing !== undefined) {
      throw new StrataError('conflict', `branch ${branchId} already has a read-write endpoint, ${existing.id}`);
    }
    const now = this.#context.now();
    const row: EndpointRow = {
      id: names?.id ?? newEndpointId(),
      address: names === undefined ? newEndpointAddress(metadata) : names.address,
      project_id: project.id,
      branch_id: branchId,
      type,
      state: 'idle',
      pending_state: null,
      ...askedColumns(project, options),
      last_active: null,
      started_at: null,
      suspended_at: null,
      subscriptions: '[]',
      suspended_by_user: 0,
      creation_source: source,
      created_at: now,
      updated_at: now,
      deleted_at: null,
    };
    metadata.insert('endpoints', row);
    return this.limitSize(row);
  }

  /** Lowers the endpoint's stored size to what its quotas allow. Returns `row` itself if that changes nothing. */
  limitSize(row: EndpointRow): EndpointRow {
    const { metadata, now } = this.#context;
    const limitCu = sizeLimitCu(metadata, row);
    const { autoscaling_limit_min_cu: leastCu, autoscaling_limit_max_cu: greatestCu } =
      row.size_cu === null ? { autoscaling_limit_min_cu: Infinity, autoscaling_limit_max_cu: Infinity } : row;
    if (greatestCu <= limitCu) return row;
    const limits = { autoscaling_limit_min_cu: Math.min(leastCu, limitCu), autoscaling_limit_max_cu: limitCu };
    const change = { ...sizeColumns(limits, row.size_cu), updated_at: now() };
    metadata.update('endpoints', row.id, change);
    return { ...row, ...change };
  }

  /**
   * Creates an endpoint. If a read-write endpoint is requested and the branch already has a temporary one, the
   * temporary one becomes the new endpoint. Its compute might already be running, so the caller must then apply the
   * options with `configure` and `resize`.
   */
  create(project: ProjectRow, branch: BranchRow, options: EndpointOptions): EndpointRow {
    const { metadata, now } = this.#context;
    if (options.type !== 'read_only') requireAllowed(metadata, branch, 'add_primary');
    const writer = options.type === 'read_only' ? undefined : this.writerOf(branch.id);
    if (writer?.creation_source !== TEMPORARY_ENDPOINT) return this.insert(project, branch.id, options);
    const made = { creation_source: BY_USER, created_at: now(), updated_at: now() };
    metadata.update('endpoints', writer.id, { ...askedColumns(project, options), ...made });
    return this.limitSize(this.get(project.id, writer.id));
  }

  /**
   * Stores the compute size that autoscaling chose. `seen` is the endpoint's row on which the choice was based. Stores
   * nothing and returns false if the endpoint has since been stopped, restarted or resized, or if the size is outside
   * its limits.
   */
  setSize(seen: EndpointRow, sizeCu: number, reason: string): boolean {
    const { metadata, now } = this.#context;
    return metadata.transaction(() => {
      const row = this.row(seen.id);
      if (row?.state !== 'active' || row.size_cu !== seen.size_cu || row.started_at !== seen.started_at) return false;
      if (sizeCu < row.autoscaling_limit_min_cu || sizeCu > row.autoscaling_limit_max_cu) return false;
      metadata.update('endpoints', seen.id, { size_cu: sizeCu, size_reason: reason, updated_at: now() });
      return true;
    });
  }

  /**
   * Stores the endpoint's new options in the metadata, without applying them to a running compute. Returns the ID of an
   * operation that records the change and is already finished.
   */
  update(projectId: string, endpointId: string, options: EndpointOptions): string {
    const { metadata, operations, now } = this.#context;
    return metadata.transaction(() => {
      const row = this.get(projectId, endpointId);
      metadata.update('endpoints', row.id, {
        name: options.name ?? row.name,
        settings: options.settings === undefined ? row.settings : settingsJson(options.settings),
        ...(hasSizeOptions(options) && sizeColumns(sizeLimits(options, row.size_cu === null ? {} : row), row.size_cu)),
        suspend_timeout_seconds: options.suspend_timeout_seconds ?? row.suspend_timeout_seconds,
        pooler_enabled: Number(options.pooler_enabled ?? row.pooler_enabled),
        disabled: Number(options.disabled ?? row.disabled),
        passwordless_access: Number(options.passwordless_access ?? row.passwordless_access),
        updated_at: now(),
      });
      if (options.settings !== undefined) this.forgetNextJob(row.id);
      this.limitSize(this.get(projectId, endpointId));
      return operations.begin('apply_config', { projectId, branchId: row.branch_id, endpointId }, 'finished');
    });
  }
}

export function refsOf(row: EndpointRow): { projectId: string; branchId: string; endpointId: string } {
  return { projectId: row.project_id, branchId: row.branch_id, endpointId: row.id };
}

/** Returns a new endpoint's columns from the request's options, falling back to the project's defaults. */
function askedColumns(project: ProjectRow, options: EndpointOptions) {
  const defaults = JSON.parse(project.default_endpoint_settings) as EndpointOptions;
  const settings = settingsJson(options.settings ?? {});
  return {
    name: options.name ?? null,
    settings,
    ...unknownNextJob({ settings }),
    ...sizeColumns(sizeLimits(options, defaults)),
    suspend_timeout_seconds: options.suspend_timeout_seconds ?? defaults.suspend_timeout_seconds ?? 0,
    pooler_enabled: options.pooler_enabled ? 1 : 0,
    disabled: options.disabled ? 1 : 0,
    passwordless_access: options.passwordless_access ? 1 : 0,
  };
}
