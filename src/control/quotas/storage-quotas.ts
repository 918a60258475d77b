/**
 * Enforces the quotas on storage and logical size. Every second, it measures the quotas that have a running primary,
 * and tells each of those primaries whether it may write. The shim rejects the writes (compute/process/write-limit.ts).
 * A primary that starts gets the same decision in its specification.
 *
 * Production's writes count only production's storage, so that other branches cannot stop it. A followed branch is
 * never stopped, because its source would then have to retain the WAL.
 */
import type { WriteRefusal } from '../../api/settings/quotas.ts';
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import type { ControlContext } from '../core/context.ts';
import { isProductionHome } from '../core/production.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { db, lit, prepared } from '../metadata/query.ts';
import { homeOf } from '../metadata/shard-layouts.ts';
import {
  coveredBranches,
  deleteUnusedQuotas,
  holderLabel,
  type Ownership,
  type QuotaRow,
  quotasCovering,
} from './quota-records.ts';
import { StorageMeter, type StorageUse } from './storage-meter.ts';

const TICK_MS = 1_000;
const UPKEEP_MS = 60_000;
const STORAGE_HINT =
  'Delete unused branches and the backups of resets with "strata branches delete --now", or have the quota raised. ' +
  '"strata quotas" shows its use. Dropped tables count until they leave the retention period.';
const LOGICAL_HINT =
  'Drop or truncate tables, reset the branch, or have the quota raised. "strata quotas" shows its use.';

const anyStorageQuota = prepared(() =>
  db
    .selectFrom('quotas')
    .select('id')
    .where((eb) => eb('storage_bytes', '>', lit(0)).or('logical_size_bytes', '>', lit(0)))
    .limit(lit(1)),
);

const deletedBySandboxes = prepared(() =>
  db
    .selectFrom('branches')
    .selectAll()
    .where('kind', '=', lit('branch'))
    .where('recoverable_until', 'is not', null)
    .where('owner_key_id', 'is not', null)
    .orderBy('deleted_at'),
);

/** The measurements of one round, so that the primaries of one quota share them. */
type Round = Map<string, Promise<StorageUse>>;

export class StorageQuotas {
  /** Permanently removes a deleted branch. `Control` sets this. */
  purge: (branch: BranchRow) => void = () => {};
  readonly #context: ControlContext;
  readonly #activeEndpoints: () => readonly EndpointRow[];
  readonly #meter: StorageMeter;
  /** The endpoints whose computes were last told not to write. */
  readonly #stoppedIds = new Set<string>();
  /** The check in progress of each endpoint, so that a slow one delays no other. */
  readonly #checks = new Map<string, Promise<void>>();
  readonly #timers: NodeJS.Timeout[] = [];
  #isClosed = false;

  constructor(context: ControlContext, activeEndpoints: () => readonly EndpointRow[]) {
    this.#context = context;
    this.#activeEndpoints = activeEndpoints;
    this.#meter = new StorageMeter(context);
  }

  start(): void {
    const every = (intervalMs: number, work: () => unknown): void => {
      const failed = (err: unknown): void => this.#context.log.error({ err }, 'could not check the quotas');
      this.#timers.push(setInterval(() => void Promise.resolve().then(work).catch(failed), intervalMs).unref());
    };
    every(TICK_MS, () => this.#checkAll());
    every(UPKEEP_MS, () => this.#meter.prune());
    every(UPKEEP_MS, () => deleteUnusedQuotas(this.#context.metadata));
  }

  close(): void {
    this.#isClosed = true;
    for (const timer of this.#timers) clearInterval(timer);
  }

  /** Applies the current quotas to the running primaries. Call it after a quota has changed. */
  async enforce(): Promise<void> {
    await Promise.all(this.#checks.values());
    await this.#checkAll();
  }

  /** Returns why an endpoint that is about to start may not write. Returns undefined at once if it has no quota. */
  refusalAtStart(endpoint: EndpointRow): Promise<WriteRefusal | undefined> | undefined {
    if (this.#limitsOf(endpoint) === undefined) return undefined;
    // If storage cannot be measured, the next round decides.
    const decided = this.#decide(endpoint, new Map()).catch(() => undefined);
    return decided.then((refusal) => this.#note(endpoint, refusal));
  }

  /** Throws `quota-exceeded` unless the branch's storage quotas have room for a copy. Production always has room. */
  async assertRoomForCopy(home: Ownership, sizeOfCopy: () => Promise<number>): Promise<void> {
    const { metadata } = this.#context;
    const quotas = isProductionHome(home) ? [] : quotasCovering(metadata, home);
    for (const quota of quotas.filter((each) => each.storage_bytes > 0)) {
      const [{ totalBytes }, bytes] = await Promise.all([this.#useAfterPurge(quota), sizeOfCopy()]);
      if (totalBytes + bytes < quota.storage_bytes) continue;
      throw new StrataError(
        'quota-exceeded',
        `cannot store ${bytes > 0 ? `a copy of ${formatBytes(bytes)}` : 'a copy'} because ` +
          `${holderLabel(metadata, quota)} uses ${formatBytes(totalBytes)} of its storage quota of ` +
          `${formatBytes(quota.storage_bytes)}: delete unused branches, or have the quota raised`,
      );
    }
  }

  use(quota: QuotaRow): Promise<StorageUse> {
    return this.#meter.measure(coveredBranches(this.#context.metadata, quota), this.#primaryIds());
  }

  async #checkAll(): Promise<void> {
    const { metadata, computes, log } = this.#context;
    if (this.#stoppedIds.size === 0 && !metadata.has(anyStorageQuota())) return;
    const primaries = this.#primaries();
    const round: Round = new Map();
    for (const id of this.#stoppedIds) {
      const row = metadata.byId('endpoints', id);
      if (row?.state !== 'active' && row?.pending_state !== 'active') this.#stoppedIds.delete(id);
    }
    // The decision is repeated in each round, because the compute may have moved, or the control plane changed.
    const check = async (endpoint: EndpointRow): Promise<void> => {
      const refusal = await this.#decide(endpoint, round);
      if (this.#isClosed) return;
      await computes.refuseWrites(endpoint.id, refusal ?? null);
      this.#note(endpoint, refusal);
    };
    for (const endpoint of primaries) {
      const { id } = endpoint;
      if (this.#checks.has(id) || (!this.#stoppedIds.has(id) && this.#limitsOf(endpoint) === undefined)) continue;
      const checked = check(endpoint)
        .catch((err: unknown) => log.debug({ endpointId: id, err }, 'could not apply a quota yet'))
        .finally(() => this.#checks.delete(id));
      this.#checks.set(id, checked);
    }
    await Promise.all(this.#checks.values());
  }

  #note({ id, branch_id: branchId }: EndpointRow, refusal: WriteRefusal | undefined): WriteRefusal | undefined {
    if (refusal === undefined) this.#stoppedIds.delete(id);
    else if (!this.#stoppedIds.has(id)) {
      this.#stoppedIds.add(id);
      this.#context.log.warn({ branchId, reason: refusal.message }, 'stopped the writes of a branch at its quota');
    }
    return refusal;
  }

  /** Throws if the measurements are too incomplete to allow writes. */
  async #decide(endpoint: EndpointRow, round: Round): Promise<WriteRefusal | undefined> {
    const { home, quotas = [] } = this.#limitsOf(endpoint) ?? {};
    let isComplete = true;
    for (const quota of quotas) {
      const isProduction = isProductionHome(home!);
      const key = `${quota.id} ${isProduction}`;
      if (!round.has(key)) round.set(key, isProduction ? this.#productionUse(quota) : this.#useAfterPurge(quota));
      const use = await round.get(key)!;
      const { storage_bytes: storageMax, logical_size_bytes: logicalMax } = quota;
      const holder = holderLabel(this.#context.metadata, quota);
      if (storageMax > 0 && use.totalBytes >= storageMax) {
        const message = `cannot write because ${holder} has reached its storage quota of ${formatBytes(storageMax)}`;
        return { message, hint: STORAGE_HINT };
      }
      if (logicalMax > 0 && (use.logicalBytes.get(home!.id) ?? 0) >= logicalMax) {
        const limit = `the logical size quota of ${holder} (${formatBytes(logicalMax)})`;
        return { message: `cannot write because this branch has reached ${limit}`, hint: LOGICAL_HINT };
      }
      isComplete &&= use.isComplete;
    }
    if (isComplete) return undefined;
    throw new StrataError('unavailable', 'storage has not reported the size of every branch');
  }

  /** Measures no other branch, because a slow one would delay production's wake. */
  #productionUse(quota: QuotaRow): Promise<StorageUse> {
    const branches = coveredBranches(this.#context.metadata, quota).filter(({ isProduction }) => isProduction);
    return this.#meter.measure(branches, this.#primaryIds());
  }

  /**
   * At the storage quota, removes the deleted branches of sandboxes, oldest first, until there is room. It removes none
   * if that cannot make room, and no other deleted branch, because a user may have deleted that by mistake.
   */
  async #useAfterPurge(quota: QuotaRow): Promise<StorageUse> {
    const { metadata } = this.#context;
    await this.use(quota);
    const isFull = ({ totalBytes }: StorageUse): boolean =>
      quota.storage_bytes > 0 && totalBytes >= quota.storage_bytes;
    const covered = coveredBranches(metadata, quota);
    let use = this.#meter.sum(covered);
    if (!isFull(use) || this.#isClosed) return use;
    const coveredIds = new Set(covered.map(({ id }) => id));
    const deleted = metadata.all(deletedBySandboxes()).filter(({ id }) => coveredIds.has(id));
    const remaining = coveredBranches(metadata, quota, new Set(deleted.map(({ id }) => id)));
    if (isFull(this.#meter.sum(remaining))) return use;
    const neededIds = new Set(remaining.map(({ id }) => id));
    for (const branch of deleted.filter(({ id }) => !neededIds.has(id))) {
      this.purge(branch);
      use = this.#meter.sum(coveredBranches(metadata, quota));
      if (!isFull(use)) break;
    }
    return use;
  }

  #limitsOf({ type, branch_id: branchId }: EndpointRow): { home: BranchRow; quotas: QuotaRow[] } | undefined {
    const { metadata } = this.#context;
    const branch = type === 'read_write' ? metadata.byId('branches', branchId) : undefined;
    const home = branch && homeOf(metadata, branch);
    if (home?.kind !== 'branch' || home.follow_method !== null) return undefined;
    const quotas = quotasCovering(metadata, home).filter((each) => each.storage_bytes + each.logical_size_bytes > 0);
    return quotas.length === 0 ? undefined : { home, quotas };
  }

  #primaries(): EndpointRow[] {
    const { computes } = this.#context;
    return this.#activeEndpoints().filter(
      ({ id, type }) => type === 'read_write' && computes.running(id) !== undefined,
    );
  }

  #primaryIds(): Map<string, string> {
    return new Map(this.#primaries().map((endpoint) => [endpoint.branch_id, endpoint.id]));
  }
}
