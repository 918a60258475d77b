/**
 * Starts the compute of the next branch before its request, while a user keeps branching from one unchanged state. A
 * *spare* is a temporary branch at that state, whose compute has already replaced the inherited passwords. No client
 * can reach it.
 *
 * A request replaces the spare's rows with the rows that it would have inserted anyway, under the spare's IDs. It
 * commits only if the compute's specification is then the one with which the compute has started. Otherwise, the spare
 * is removed, and the request creates its branch as usual.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { LRUCache } from 'lru-cache';
import type { ComputeSpec } from '../../api/control.ts';
import { tunable } from '../../base/process/tunable.ts';
import { requireCaller } from '../core/caller.ts';
import { newTimelineId } from '../core/ids.ts';
import { type NewRole, prepareRole } from '../endpoints/catalog.ts';
import type { EarlyStart } from '../endpoints/endpoint-lifecycle.ts';
import { NEVER_SUSPEND } from '../endpoints/suspend.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import type { BranchParts } from './branch-parts.ts';
import { readyFrom, startingAt } from './branch-row.ts';
import type { BranchChange, BranchRequest, Spares } from './branches.ts';
import type { TemporaryScope } from './temporary-branches.ts';

/** A spare is prepared after this many branches in a row from one state, once a client connects to the last of them. */
const REPEATS_MIN = 3;
const LIFE_MS = tunable('SPARE_BRANCH_MS', 60_000);
/** Each project has one spare at most. The host must have memory for this many computes to get another. */
const SPARES_MAX = 4;
const SERIES_MAX = 100;
/** The time that the client gets to log in, before the start of the spare competes for the CPUs. */
const LOGIN_MS = 30;

/** The latest branches of a project, which all start at the same state. */
interface Series {
  readonly request: BranchRequest;
  readonly count: number;
  /** The endpoint of the last branch, until a client connects to it. */
  endpointId: string | undefined;
}

interface Prepared {
  readonly branch: BranchRow;
  readonly endpoint: EndpointRow;
  readonly firstPassword: NewRole;
}

interface Spare {
  readonly request: BranchRequest;
  readonly scope: TemporaryScope;
  readonly expiry: NodeJS.Timeout;
  /** Resolves to undefined if no compute was started. */
  readonly started: Promise<(Prepared & EarlyStart) | undefined>;
}

/** Rolls back a transaction. */
class Undone extends Error {}

export class SpareBranches implements Spares {
  readonly #parts: BranchParts;
  readonly #series = new LRUCache<string, Series>({ max: SERIES_MAX, ttl: LIFE_MS });
  /** By project ID. */
  readonly #spares = new Map<string, Spare>();
  /** Runs a function outside any request, so that no caller is charged with a spare or its password. */
  readonly #onOwnBehalf = AsyncLocalStorage.snapshot();
  #isClosed = false;

  constructor(parts: BranchParts) {
    this.#parts = parts;
    parts.context.metadata.watch((changes) => {
      if (!changes.some(({ table }) => table === 'branches' || table === 'projects')) return;
      for (const [projectId, { request }] of this.#spares) if (!this.#isEligible(request)) this.#discard(projectId);
    });
  }

  async take(request: BranchRequest): Promise<BranchChange | undefined> {
    const { context, endpoints, branches } = this.#parts;
    const { id: projectId } = request.project;
    const spare = this.#spares.get(projectId);
    if (spare === undefined || !this.#isEligible(request) || !haveSameState(spare.request, request)) return undefined;
    this.#forget(projectId);
    using _scope = spare.scope;
    const started = await spare.started;
    if (started === undefined || context.computes.running(started.endpoint.id) === undefined) return undefined;
    if (!this.#isEligible(request) || branches.find(started.branch.id) === undefined) return undefined;
    const refs = { projectId, branchId: started.branch.id };
    const operationId = this.#unlessUndone(() => {
      requireCaller();
      if (!isDeepStrictEqual(this.#replace(started, request), started.spec)) throw new Undone();
      return context.operations.begin('create_branch', refs, 'finished');
    });
    if (operationId === undefined) return undefined;
    const { id: endpointId } = started.endpoint;
    await endpoints.lifecycle.takeOver(endpoints.records.get(projectId, endpointId), started);
    const endpoint = endpoints.records.get(projectId, endpointId);
    return { branch: branches.get(projectId, refs.branchId), endpoints: [endpoint], operationIds: [operationId] };
  }

  noteCreation(request: BranchRequest, { endpoints: [endpoint] }: BranchChange): void {
    if (!this.#isEligible(request)) return;
    const last = this.#series.get(request.project.id);
    const count = last !== undefined && haveSameState(last.request, request) ? last.count + 1 : 1;
    this.#series.set(request.project.id, { request, count, endpointId: endpoint!.id });
  }

  /** Call it when a client is admitted to the endpoint. */
  noteClient({ id, project_id: projectId }: EndpointRow): void {
    const series = this.#series.get(projectId);
    if (series?.endpointId !== id || series.count < REPEATS_MIN) return;
    series.endpointId = undefined;
    const { request } = series;
    const spare = this.#spares.get(projectId);
    if (spare !== undefined && haveSameState(spare.request, request)) return;
    this.#discard(projectId);
    if (this.#spares.size >= SPARES_MAX) return;
    this.#onOwnBehalf(() => {
      const scope = this.#parts.branches.temporary.scope('spare');
      const started = this.#start(request, scope).catch((error: unknown) => {
        this.#parts.context.log.info({ projectId, err: error }, 'could not prepare a spare branch');
        return undefined;
      });
      const expiry = setTimeout(() => this.#discard(projectId), LIFE_MS).unref();
      this.#spares.set(projectId, { request, scope, expiry, started });
      this.#parts.context.operations.inBackground('start of a spare branch', started);
    });
  }

  close(): void {
    this.#isClosed = true;
    for (const projectId of this.#spares.keys()) this.#discard(projectId);
  }

  async #start(request: BranchRequest, scope: TemporaryScope): Promise<(Prepared & EarlyStart) | undefined> {
    const { context, endpoints, branches } = this.#parts;
    const { metadata, storage, computes } = context;
    const { project, parent, point } = request;
    await sleep(LOGIN_MS);
    const [headLsn, hasRoom, firstPassword] = await Promise.all([
      storage.headLsn(point.branch.timeline_id),
      endpoints.lifecycle.wakes.hasRoomFor(SPARES_MAX),
      prepareRole(''),
    ]);
    if (headLsn !== point.lsn || !hasRoom || !this.#isEligible(request)) return undefined;
    const prepared = metadata.transaction(() => {
      const timeline = { timeline_id: newTimelineId(), ...startingAt(point.branch, point.lsn) };
      const branch = scope.insert(parent, timeline);
      const endpoint = endpoints.records.insert(project, branch.id, { suspend_timeout_seconds: NEVER_SUSPEND });
      return { branch, endpoint, firstPassword };
    });
    let spec!: ComputeSpec;
    this.#unlessUndone(() => {
      spec = this.#replace(prepared, { ...request, options: { ...request.options, name: undefined } });
      throw new Undone();
    });
    const compute = await endpoints.lifecycle.withLock(prepared.endpoint.id, async () => {
      await branches.shardCopies.createTimelines(prepared.branch);
      return computes.start(spec);
    });
    return { ...prepared, spec, compute };
  }

  /** Replaces the spare's rows with those of the request, and returns the specification of its compute. */
  #replace({ branch, endpoint, firstPassword }: Prepared, request: BranchRequest): ComputeSpec {
    const { context, endpoints, branches } = this.#parts;
    const { metadata, now } = context;
    metadata.run(db.deleteFrom('endpoints').where('id', '=', endpoint.id), endpoint.id);
    metadata.run(db.deleteFrom('branches').where('id', '=', branch.id), branch.id);
    const columns = { id: branch.id, timeline_id: branch.timeline_id, ...readyFrom(branch.ancestor_lsn, now()) };
    branches.insert(request, { columns, endpoint, firstPassword });
    return endpoints.specs.ofEndpoint(endpoint.id);
  }

  #unlessUndone<T>(change: () => T): T | undefined {
    try {
      return this.#parts.context.metadata.transaction(change);
    } catch (error) {
      if (error instanceof Undone) return undefined;
      throw error;
    }
  }

  /** A restricted parent gets no spare, because every copy of its rows needs a request. */
  #isEligible({ project, options, endpointOptions, asked, point, isCopy }: BranchRequest): boolean {
    const { context, catalog, branches } = this.#parts;
    if (this.#isClosed || context.config.hasStandbys === true || context.disk?.level === 'exhausted') return false;
    if (isCopy || !point.isHead || point.cut !== undefined || options.firstPassword === undefined) return false;
    if (options.protected === true || options.restricted === true || options.disjoint_sequences === true) return false;
    const [endpoint, other] = endpointOptions;
    if (endpoint === undefined || other !== undefined || endpoint.type === 'read_only' || endpoint.disabled)
      return false;
    const parent = branches.find(asked.id);
    const isUnchanged = parent?.timeline_id === point.branch.timeline_id && parent.restricted === 0;
    return isUnchanged && catalog.isRead(parent) && catalog.storesPasswords(project.id);
  }

  #forget(projectId: string): void {
    clearTimeout(this.#spares.get(projectId)?.expiry);
    this.#spares.delete(projectId);
  }

  #discard(projectId: string): void {
    const spare = this.#spares.get(projectId);
    if (spare === undefined) return;
    this.#forget(projectId);
    const removed = this.#onOwnBehalf(() => spare.started.then(() => spare.scope[Symbol.dispose]()));
    this.#parts.context.operations.inBackground('removal of a spare branch', removed);
  }
}

function haveSameState({ point: a }: BranchRequest, { point: b }: BranchRequest): boolean {
  return a.branch.timeline_id === b.branch.timeline_id && a.lsn === b.lsn;
}
