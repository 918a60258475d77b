/**
 * Endpoints in the past: a client that names a point of a branch's history gets a read-only compute, a hot standby, of a branch that begins there. Nobody sees that branch, all who ask for the
 * same point share it, and it goes when its compute is idle. The one that gives it a checkpoint and the passwords of today has ended by then (Endpoints), and no client gets there.
 */
import { PAST_SETTINGS } from '../../api/settings/read-only-settings.ts';
import type { HistoryPoint } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import type { Branches } from '../branches/branches.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { Projects } from '../projects/projects.ts';
import { db, lit } from '../state/query.ts';
import { type BranchRow, type EndpointRow, PAST_BRANCH } from '../state/state.ts';
import { homeOf } from '../state/shard-layouts.ts';

/** A new one may wait so long for its first client. */
const UNUSED_MS = 60_000;
/** Of a project at once: whoever connects asks for one before a password is looked at. */
const MOST = 10;

export interface PastEndpointsParts {
  readonly context: ControlContext;
  readonly catalog: Catalog;
  readonly projects: Projects;
  readonly branches: Branches;
  readonly endpoints: Endpoints;
}

interface Opened {
  readonly projectId: string;
  readonly opening: Promise<string>;
  /** As soon as it is there. */
  endpointId: string | undefined;
}

export class PastEndpoints {
  readonly #parts: PastEndpointsParts;
  /** By #keyOf(). */
  readonly #opened = new Map<string, Opened>();

  constructor(parts: PastEndpointsParts) {
    this.#parts = parts;
  }

  /** The id of the one that shows the endpoint's branch as it was. `lastId`: the one that a client of the pool has proved itself to. */
  async find(
    { project_id: projectId, branch_id: branchId }: EndpointRow,
    point: HistoryPoint,
    lastId?: string,
  ): Promise<string> {
    const { context, branches } = this.#parts;
    const home = homeOf(context.state, context.state.byId('branches', branchId)!)!;
    await branches.shardCuts.rejectShardedAt(
      home,
      point,
      'connect to a past state of',
      'create a branch at that time instead',
    );
    await this.#parts.endpoints.catalogSync.look(branchId); // Who may log in now.
    const key = this.#keyOf(projectId, branchId, point);
    for (const [old, { endpointId }] of this.#opened) {
      if (endpointId !== undefined && !this.#parts.endpoints.records.isThere(endpointId)) this.#opened.delete(old);
    }
    const had = [...this.#opened.values()].find(({ endpointId }) => lastId !== undefined && endpointId === lastId);
    const known = had ?? this.#opened.get(key);
    if (known !== undefined) return known.opening;
    if ([...this.#opened.values()].filter((each) => each.projectId === projectId).length >= MOST) {
      const message = `too many point-in-time connections: ${MOST} other points of this project's history are in use; try again in a minute`;
      throw new StrataError('unavailable', message);
    }
    const opening = this.#open(projectId, branchId, point);
    const opened: Opened = { projectId, opening, endpointId: undefined };
    this.#opened.set(key, opened);
    opening.then(
      (endpointId) => (opened.endpointId = endpointId),
      () => this.#opened.delete(key),
    );
    return opening;
  }

  /** A point means one moment: times that depend on when they are read are refused. But an LSN is another one after a restore, and who may log in changes. */
  #keyOf(projectId: string, branchId: string, point: HistoryPoint): string {
    const { branches, catalog } = this.#parts;
    const logins = catalog.roles(branchId).map((role) => [role.name, role.scram_verifier, role.can_log_in]);
    return JSON.stringify([branchId, branches.get(projectId, branchId).timeline_id, point, logins]);
  }

  async #open(projectId: string, branchId: string, { lsn, timestamp }: HistoryPoint): Promise<string> {
    const { context, catalog, projects, branches } = this.#parts;
    const point = { ...(lsn && { parent_lsn: lsn }), ...(timestamp && { parent_timestamp: timestamp }) };
    const { suspendTimeoutSeconds } = context.config;
    const { branch, endpoints } = await branches.create(
      projects.get(projectId),
      { parent_id: branchId, ...point },
      [
        {
          type: 'read_only',
          settings: PAST_SETTINGS,
          suspend_timeout_seconds: suspendTimeoutSeconds > 0 ? suspendTimeoutSeconds : UNUSED_MS / 1000,
        },
      ],
      PAST_BRANCH,
    );
    catalog.askForPasswords(branch.id); // The client has that of today.
    return endpoints[0]!.id;
  }

  /** Removes those that nobody uses. The computes of branches that are compared stay awake (past-branches.ts). */
  removeIdle(): void {
    const { context, branches, endpoints } = this.#parts;
    for (const branch of this.#branches(context.now() - UNUSED_MS)) {
      const its = endpoints.records.ofBranch(branch.id);
      if (its.length > 0 && its.every((endpoint) => endpoints.lifecycle.isAsleep(endpoint))) branches.remove(branch);
    }
  }

  /** At the platform's start, when nobody uses any. */
  removeAll(): void {
    for (const branch of this.#branches(Number.MAX_SAFE_INTEGER)) this.#parts.branches.remove(branch);
  }

  #branches(createdBefore: number): BranchRow[] {
    return this.#parts.context.state.all(
      db
        .selectFrom('branches')
        .selectAll()
        .where('kept_for', '=', lit(PAST_BRANCH))
        .where('deleted_at', 'is', null)
        .where('created_at', '<', createdBefore),
    );
  }
}
