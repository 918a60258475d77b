/**
 * Time travel connections. A client that specifies a point in a branch's history gets a hot standby on an internal
 * branch that starts at that point. Clients that request the same point share the branch, which is removed when its
 * compute is suspended.
 *
 * A temporary primary first writes a checkpoint and the current passwords to the branch. It stops before the standby is
 * used, and clients never reach it.
 *
 * The internal branch of a sharded branch has a copy of each shard, with its own standby. Such a standby starts when
 * the router first needs it, after a temporary primary has ended the shard's prepared transactions.
 */
import { POINT_IN_TIME_SETTINGS } from '../../api/settings/read-only-settings.ts';
import type { HistoryPoint } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import { isProductionHome } from '../core/production.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { isShard, servingShards } from '../metadata/shard-layouts.ts';
import type { ProjectParts } from '../projects/projects.ts';

/** A new point-in-time endpoint is retained for this long even if no client connects. */
const UNUSED_MS = 60_000;
/**
 * Maximum number of point-in-time endpoints for a project's production, and again for its other branches. A limit is
 * needed because clients request one before they authenticate.
 */
const ENDPOINTS_MAX = 10;

interface Opened {
  readonly projectId: string;
  readonly isProduction: boolean;
  readonly opening: Promise<string>;
  /** The ID of the point-in-time endpoint, once it has been created. */
  endpointId: string | undefined;
}

export class PastEndpoints {
  readonly #parts: ProjectParts;
  /** The point-in-time endpoints that exist or are being created, keyed by `#keyOf()`. */
  readonly #opened = new Map<string, Opened>();

  constructor(parts: ProjectParts) {
    this.#parts = parts;
  }

  /**
   * Returns the ID of the point-in-time endpoint that shows the branch at the LSN or time `point`, creating it if
   * necessary. `lastId` is the endpoint with which a pooled client has already authenticated, and is reused if it still
   * exists. Throws `overloaded` if the endpoint is not running and too many others are waking.
   */
  async find(
    { project_id: projectId, branch_id: branchId }: EndpointRow,
    point: HistoryPoint,
    lastId?: string,
  ): Promise<string> {
    const { context, endpoints } = this.#parts;
    const branch = context.metadata.byId('branches', branchId)!;
    if (isShard(branch)) {
      const nextStep = 'use the pooled connection string of the branch';
      throw new StrataError('bad-request', `cannot connect to a past state of only one shard: ${nextStep}`);
    }
    // Clients share a point-in-time endpoint only if the branch's roles and passwords are still the same (`#keyOf`).
    // Refresh the stored roles first, so that this comparison uses current data.
    await endpoints.catalogSync.look(branchId);
    const key = this.#keyOf(projectId, branchId, point);
    for (const [old, { endpointId }] of this.#opened) {
      if (endpointId !== undefined && !endpoints.records.exists(endpointId)) this.#opened.delete(old);
    }
    const had = [...this.#opened.values()].find(({ endpointId }) => lastId !== undefined && endpointId === lastId);
    const known = had ?? this.#opened.get(key);
    if (known?.endpointId !== undefined) await endpoints.lifecycle.awaitTurn(endpoints.records.row(known.endpointId)!);
    if (known !== undefined) return known.opening;
    const isProduction = isProductionHome(branch);
    const rivals = [...this.#opened.values()].filter(
      (each) => each.projectId === projectId && each.isProduction === isProduction,
    );
    if (rivals.length >= ENDPOINTS_MAX) {
      const message =
        `too many point-in-time connections: ${ENDPOINTS_MAX} other points of this project's history are in use; ` +
        'try again in a minute';
      throw new StrataError('unavailable', message);
    }
    const opening = endpoints.lifecycle.createInTurn(projectId, () => this.#open(projectId, branchId, point));
    const opened: Opened = { projectId, isProduction, opening, endpointId: undefined };
    this.#opened.set(key, opened);
    opening.then(
      (endpointId) => (opened.endpointId = endpointId),
      () => this.#opened.delete(key),
    );
    return opening;
  }

  /**
   * Returns a cache key. Clients whose requests have the same key share one point-in-time endpoint. The key includes:
   * - The requested LSN or time. Relative times are rejected, so its meaning does not drift.
   * - The branch's timeline, because a restore changes what an LSN refers to.
   * - The roles' login data, because passwords can change.
   */
  #keyOf(projectId: string, branchId: string, point: HistoryPoint): string {
    const { branches, catalog } = this.#parts;
    const logins = catalog.roles(branchId).map((role) => [role.name, role.scram_verifier, role.can_log_in]);
    return JSON.stringify([branchId, branches.get(projectId, branchId).timeline_id, point, logins]);
  }

  async #open(projectId: string, branchId: string, { lsn, timestamp }: HistoryPoint): Promise<string> {
    const { context, catalog, projects, branches } = this.#parts;
    const point = { ...(lsn && { parent_lsn: lsn }), ...(timestamp && { parent_timestamp: timestamp }) };
    const { suspendTimeoutSeconds } = context.config;
    using scope = branches.temporary.scope('read');
    const { branch, endpoints } = await branches.create(
      projects.get(projectId),
      { parent_id: branchId, ...point },
      [
        {
          type: 'read_only',
          settings: POINT_IN_TIME_SETTINGS,
          suspend_timeout_seconds: suspendTimeoutSeconds > 0 ? suspendTimeoutSeconds : UNUSED_MS / 1000,
        },
      ],
      scope.reserve(),
    );
    // Clients of a point-in-time endpoint authenticate with the branch's current passwords.
    for (const { id } of [branch, ...servingShards(context.metadata, branch)]) catalog.markPasswordsPending(id);
    const isUsed = (): boolean => context.now() <= branch.created_at + UNUSED_MS || !this.#isAsleep(branch);
    // The copy would keep the history of a deleted branch in storage.
    scope.keepWhile(branch, () => context.metadata.byId('branches', branchId)?.deleted_at === null && isUsed());
    return endpoints[0]!.id;
  }

  #isAsleep(branch: BranchRow): boolean {
    const { context, endpoints } = this.#parts;
    return [branch, ...servingShards(context.metadata, branch)]
      .flatMap(({ id }) => endpoints.records.ofBranch(id))
      .every((endpoint) => endpoints.lifecycle.isAsleep(endpoint));
  }
}
