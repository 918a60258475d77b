/**
 * The control plane's part in keeping disk space and memory for production. Agents stop the other branches by
 * themselves (agent/resources/disk-guard.ts and memory-guard.ts). This tells them when a running branch becomes
 * production or ceases to be, and removes the deleted sandbox branches that have filled the disk.
 */
import { toStrataError } from '../base/errors.ts';
import type { ControlContext } from './core/context.ts';
import { runsAsProduction } from './core/production.ts';
import type { Endpoints } from './endpoints/endpoints.ts';
import type { DeletedBranches } from './point-in-time/deleted-branches.ts';
import type { BranchRow } from './metadata/metadata.ts';
import { homeOf, servingShards } from './metadata/shard-layouts.ts';
import { ownerOfTimeline } from './metadata/conditions.ts';

const TICK_MS = 500;
/** Deleted branches that together hold less than this are not worth the loss of their recovery. */
const STORED_BYTES_MIN = 128 * 1024 ** 2;

export class ProductionPriority {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  readonly #deleted: DeletedBranches;
  /** The IDs of changed branches. Undefined stands for all branches. */
  readonly #changedIds = new Set<string | undefined>([undefined]);
  /** The endpoints whose computes may have an outdated `isProduction`. */
  readonly #outdatedIds = new Set<string>();
  /** What each endpoint's compute was last told. It saves repeated calls to agents. */
  #told = new Map<string, boolean>();
  #isTelling = false;
  #timer: NodeJS.Timeout | undefined;
  #stopWatching: (() => void) | undefined;

  constructor(context: ControlContext, endpoints: Endpoints, deleted: DeletedBranches) {
    this.#context = context;
    this.#endpoints = endpoints;
    this.#deleted = deleted;
  }

  start(): void {
    this.#stopWatching = this.#context.metadata.watch((changes) => {
      for (const { table, id } of changes) if (table === 'branches') this.#changedIds.add(id?.toString());
    });
    this.#timer = setInterval(() => {
      try {
        this.#takeChanges();
        if (!this.#isTelling) this.#tellOutdated();
        this.#removeDeletedCause();
      } catch (error) {
        this.#context.log.error({ err: error }, 'could not give production priority');
      }
    }, TICK_MS).unref();
  }

  close(): void {
    clearInterval(this.#timer);
    this.#stopWatching?.();
  }

  #takeChanges(): void {
    const { metadata } = this.#context;
    const { records } = this.#endpoints;
    for (const id of this.#changedIds) {
      const branch = metadata.byId('branches', id ?? null);
      const branches = branch === undefined ? [] : [branch, ...servingShards(metadata, branch)];
      const endpoints = id === undefined ? records.awake() : branches.flatMap((each) => records.allOfBranch(each.id));
      for (const endpoint of endpoints) this.#outdatedIds.add(endpoint.id);
      if (id === undefined) this.#told = new Map([...this.#told].filter(([each]) => this.#outdatedIds.has(each)));
    }
    this.#changedIds.clear();
  }

  #tellOutdated(): void {
    const { metadata, computes, log } = this.#context;
    const calls: Promise<void>[] = [];
    for (const id of this.#outdatedIds) {
      const row = metadata.byId('endpoints', id);
      const branch = row && metadata.byId('branches', row.branch_id);
      if (branch === undefined || computes.running(id) === undefined) {
        this.#told.delete(id);
        // A start in progress may have read the branch before the change, so wait for it.
        if (row?.state !== 'active' && row?.pending_state !== 'active') this.#outdatedIds.delete(id);
        continue;
      }
      this.#outdatedIds.delete(id);
      const isProduction = runsAsProduction(metadata, branch);
      if (this.#told.get(id) === isProduction) continue;
      this.#told.set(id, isProduction);
      const call = computes.setProduction(id, isProduction).catch((error: unknown) => {
        // Any other error would recur.
        if (!['unavailable', 'timeout'].includes(toStrataError(error).code)) return;
        log.debug({ endpointId: id, err: error }, 'could not update the priority of a compute yet');
        this.#told.delete(id);
        this.#outdatedIds.add(id);
      });
      calls.push(call);
    }
    this.#isTelling = calls.length > 0;
    if (this.#isTelling) void Promise.all(calls).then(() => (this.#isTelling = false));
  }

  /** Removes only the largest, because that may end the shortage. */
  #removeDeletedCause(): void {
    const { metadata, computeFiles } = this.#context;
    const causes = computeFiles.stoppedBranches().flatMap(({ timelineId, isCause, storedBytes }) => {
      const stopped = isCause ? metadata.get(ownerOfTimeline(timelineId)) : undefined;
      const branch = stopped && homeOf(metadata, stopped);
      return branch !== undefined && this.#isDisposable(branch) ? { branch, storedBytes } : [];
    });
    if (causes.reduce((sum, { storedBytes }) => sum + storedBytes, 0) < STORED_BYTES_MIN) return;
    this.#deleted.purge(causes.sort((a, b) => b.storedBytes - a.storedBytes)[0]!.branch, 'disk space');
  }

  /** Only a sandbox loses the recovery of its deleted branches. A user may have deleted another one by mistake. */
  #isDisposable(branch: BranchRow): boolean {
    if (branch.recoverable_until === null || branch.kind !== 'branch' || branch.owner_key_id === null) return false;
    return this.#context.metadata.byId('projects', branch.project_id)?.deleted_at === null;
  }
}
