/**
 * The control plane's part in keeping disk space for production. Agents stop the other branches by themselves
 * (agent/resources/disk-guard.ts). This tells them when a running branch becomes production or ceases to be, and
 * removes the deleted branches that have caused a shortage.
 */
import { toStrataError } from '../base/errors.ts';
import { auditAutomaticChange, branchDeletion } from './audit/automatic-changes.ts';
import type { ControlContext } from './core/context.ts';
import { yieldsDisk } from './endpoints/compute-specs.ts';
import type { Endpoints } from './endpoints/endpoints.ts';
import type { DeletedBranches } from './history/deleted-branches.ts';
import type { BranchRow } from './metadata/metadata.ts';
import { homeOf, servingShards } from './metadata/shard-layouts.ts';

const TICK_MS = 500;
/** An older branch can have work that its owner needs to recover, unless a sandbox key created it. */
const DISPOSABLE_AGE_MS = 24 * 3600_000;
/** A branch that has stored less than this is not worth the loss of its recovery. */
const STORED_BYTES_MIN = 4 * 1024 ** 2;

export class DiskPriority {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  readonly #deleted: DeletedBranches;
  /** The IDs of changed branches. Undefined stands for all branches. */
  readonly #changedIds = new Set<string | undefined>([undefined]);
  /** The endpoints whose computes may have an outdated `yieldsDisk`. */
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
        this.#removeDeletedCauses();
      } catch (error) {
        this.#context.log.error({ err: error }, 'could not keep disk space for production');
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
    const { metadata, computes, computeFiles, log } = this.#context;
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
      const yields = yieldsDisk(metadata, branch);
      if (this.#told.get(id) === yields) continue;
      this.#told.set(id, yields);
      const call = computeFiles.setYieldsDisk(id, yields).catch((error: unknown) => {
        // An agent of an earlier release rejects the call, and stops no branch.
        if (!['unavailable', 'timeout'].includes(toStrataError(error).code)) return;
        log.debug({ endpointId: id, err: error }, 'could not update the disk priority of a compute yet');
        this.#told.delete(id);
        this.#outdatedIds.add(id);
      });
      calls.push(call);
    }
    this.#isTelling = calls.length > 0;
    if (this.#isTelling) void Promise.all(calls).then(() => (this.#isTelling = false));
  }

  #removeDeletedCauses(): void {
    const { metadata, computeFiles, log } = this.#context;
    for (const { branchId, timelineId, isCause, storedBytes } of computeFiles.stoppedBranches()) {
      const stopped = isCause && storedBytes >= STORED_BYTES_MIN ? metadata.byId('branches', branchId) : undefined;
      const branch = stopped?.timeline_id === timelineId ? homeOf(metadata, stopped) : undefined;
      if (branch === undefined || !this.#isDisposable(branch)) continue;
      const { project_id: projectId, id, name } = branch;
      log.warn({ projectId, branchId: id, name }, 'permanently removing a deleted branch: it has filled the disk');
      const change = { ...branchDeletion(branch), isForGood: true } as const;
      auditAutomaticChange(this.#context, 'disk space', change, () => this.#deleted.remove(projectId, id));
    }
  }

  #isDisposable(branch: BranchRow): boolean {
    const { metadata, now } = this.#context;
    if (branch.recoverable_until === null || branch.kind !== 'branch') return false;
    if (metadata.byId('projects', branch.project_id)?.deleted_at !== null) return false;
    return branch.owner_key_id !== null || now() - branch.created_at < DISPOSABLE_AGE_MS;
  }
}
