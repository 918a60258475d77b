/**
 * Builds an internal branch that has the data of a point in a branch's history, upgraded to a later Postgres major
 * version. It is a temporary branch, so an interrupted upgrade leaves nothing behind.
 *
 * With pg_upgrade, its timeline branches from that point. With dump and restore, it starts from the new version's
 * template, and has no ancestor in the project. For a change of build, it is an ordinary child with
 * rebuilt indexes. In each case, a compute has run on it before it is used.
 */
import { interruptible, type Job } from '../../api/jobs/job.ts';
import { REINDEX_FOR_ICU } from '../../api/settings/upgrade-notes.ts';
import type { UpgradeInventory } from '../../api/agent.ts';
import type { BranchPoint, ComputeSpec } from '../../api/control.ts';
import { completeBuildAdvice } from '../../api/settings/pg-builds.ts';
import { mayConnectOut } from '../access/outbound.ts';
import { recordTransfer } from '../access/lineage.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { isProductionHome } from '../core/production.ts';
import type { Ownership } from '../quotas/quota-records.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { rejection, rejectObstacles, roleWarningsOf, type Upgrade } from './upgrade-plan.ts';
import type { TemporaryScope } from '../branches/temporary-branches.ts';
import { branchPointOf } from '../metadata/branch-versions.ts';

type Unlogged = Pick<ComputeSpec, 'unloggedFrom'>;

export interface UpgradedCopy {
  readonly id: string;
  readonly notes: readonly string[];
}

/**
 * Creates and tracks the internal branches that one major upgrade needs. Disposal removes those that have not become
 * visible to users.
 */
export class UpgradedCopies implements Disposable {
  /** The warnings about role privileges from the latest inspection of the cluster to upgrade. */
  roleWarnings: readonly string[] = [];
  readonly #parts: BranchParts;
  readonly #upgrade: Upgrade;
  readonly #scope: TemporaryScope;
  readonly #result: Ownership;
  #extensions: UpgradeInventory['extensions'] = [];

  /** `result` describes the upgraded branch. The computes of the upgrade get its priority and its quotas. */
  constructor(parts: BranchParts, upgrade: Upgrade, result: Ownership = upgrade.branch) {
    this.#result = result;
    this.#parts = parts;
    this.#upgrade = upgrade;
    this.#scope = parts.branches.temporary.scope('upgrade');
  }

  /** Returns the current head of the branch to upgrade. */
  async head(): Promise<BranchPoint> {
    const { timeline_id: timelineId } = this.#upgrade.branch;
    return { timelineId, lsn: await this.#parts.context.storage.headLsn(timelineId) };
  }

  /** Throws if a storage quota has no room for the upgraded branch. pg_upgrade shares the pages of user tables. */
  async assertRoom(timelineId: string): Promise<void> {
    const { context, endpoints } = this.#parts;
    await endpoints.lifecycle.storageQuotas.assertRoomForCopy(this.#result, async () =>
      this.#upgrade.method === 'dump' ? ((await context.storage.sizes([timelineId], true))[0]?.logicalBytes ?? 0) : 0,
    );
  }

  /**
   * Throws if the branch cannot be upgraded, and otherwise resolves to the branch's inventory. It inspects the branch's
   * own compute, because a copy would lack the branch's replication slots and enabled subscriptions.
   */
  async inspectBranch(): Promise<UpgradeInventory> {
    const { context, endpoints } = this.#parts;
    const { metadata, computeAdmin } = context;
    const { branch, to, toBuild, isStranded } = this.#upgrade;
    const inventory = isStranded
      ? await this.#onNewBuild(await this.head(), ({ endpointId }) => computeAdmin.upgradeInventory(endpointId))
      : await endpoints.lifecycle.withAwakeCompute(branch, ({ id }) => computeAdmin.upgradeInventory(id));
    await this.#accept(inventory);
    const project = metadata.byId('projects', branch.project_id)!;
    for (const endpoint of endpoints.records.ofBranch(branch.id)) {
      await computeAdmin.checkSettings(to, endpoints.specs.pgSettings(project, endpoint), toBuild);
    }
    return inventory;
  }

  /**
   * Throws if the branch's data at `point` cannot be upgraded, and otherwise runs `use` with a compute of the old
   * Postgres version. Its internal branch keeps the history at `point` readable until this object is disposed.
   */
  async inspectSource(
    point: BranchPoint,
    use?: (spec: ComputeSpec) => Promise<unknown>,
    unlogged?: Unlogged,
  ): Promise<void> {
    const { context, branches } = this.#parts;
    const source = await branches.createAt(point, this.#scope.reserve());
    const spec = { ...this.#specOf(source), ...unlogged };
    await this.#withCompute(spec, async () => {
      await this.#accept(await context.computeAdmin.upgradeInventory(spec.endpointId));
      await use?.(spec);
    });
  }

  /** Tries the major upgrade on the schema alone, without rows, to find errors while the branch is still running. */
  async rehearse(job: Job): Promise<void> {
    const { storage } = this.#parts.context;
    const { to: pgVersion, method, fromBuild, toBuild } = this.#upgrade;
    const point = await this.head();
    await job.step('rehearse');
    if (method === 'reindex') await this.#onNewBuild(point, (spec) => this.#checkBuild(job, spec));
    else if (method === 'dump') await this.#dump(job, point, this.#insert(point), false);
    else await storage.upgrades!.check({ pgVersion, fromBuild, toBuild, ancestor: point, signal: job.signal });
  }

  async create(job: Job, point: BranchPoint): Promise<UpgradedCopy> {
    const { metadata, storage, computes, computeAdmin } = this.#parts.context;
    const { from, method, fromBuild, toBuild, differences } = this.#upgrade;
    const copy = this.#insert(point);
    const unlogged = this.#unloggedAt(point);
    const spec = { ...this.#specOf(copy), ...(method === 'reindex' && unlogged) };
    const { tenantId, timelineId, pgVersion } = spec;
    const timeline = { tenantId, timelineId, pgVersion, ancestor: point };
    const upgrade = { ...timeline, ...unlogged, fromBuild, toBuild, signal: job.signal };
    await job.step('copy');
    let notes: readonly string[] = [];
    if (method === 'dump') await this.#dump(job, point, copy, true);
    else if (method === 'reindex') await storage.createTimeline(timeline);
    else ({ notes } = await storage.upgrades!.createTimeline(upgrade));
    await job.step('finish');
    await this.#withCompute(spec, async () => {
      if (method === 'reindex' || (method === 'pg_upgrade' && differences.losesLz4)) await this.#checkBuild(job, spec);
      if (method !== 'reindex') await computeAdmin.finishUpgrade(spec.endpointId, from, this.#extensions);
      // pg_upgrade reuses index pages, and only names the outdated ones on bpchar. Without a recorded build, the agents
      // may be too old to rebuild.
      const isMisread = differences.changesIcu || differences.losesLz4;
      if (method === 'reindex' || (method === 'pg_upgrade' && isMisread && toBuild !== null)) {
        const outdated = { ...differences, changesBpchar: method === 'reindex' && differences.changesBpchar };
        if (differences.changesIcu) notes = notes.filter((note) => !note.endsWith(REINDEX_FOR_ICU));
        notes = [...notes, ...(await this.#until(job, [spec], computeAdmin.rebuildIndexes(spec.endpointId, outdated)))];
      }
      await computes.suspend(spec.endpointId);
      await storage.endWrites(timelineId);
    });
    // Record the upgrade at the LSN of its last commit, not at the head. A lookup by time returns the LSN of the last
    // commit before that time. If the head's LSN were recorded, a time just after the upgrade would seem to precede the
    // upgrade.
    const lsn = await storage.lastCommitLsn(timelineId, await storage.headLsn(timelineId));
    metadata.update('branches', copy.id, { upgraded_lsn: lsn, ...(method === 'dump' && { ancestor_lsn: lsn }) });
    await job.step('switch');
    return { id: copy.id, notes };
  }

  [Symbol.dispose](): void {
    this.#scope[Symbol.dispose]();
  }

  /**
   * Throws if `inventory`, the description of the cluster to upgrade, shows an obstacle to the upgrade. Otherwise
   * stores its extensions and its warnings about roles, for use when the upgraded branch is built.
   */
  async #accept(inventory: UpgradeInventory): Promise<void> {
    await rejectObstacles(this.#parts.context, this.#upgrade, inventory);
    this.#extensions = inventory.extensions;
    this.roleWarnings = roleWarningsOf(this.#upgrade, inventory);
  }

  /** Only an upgrade in place has stopped the branch, and keeps its unlogged tables. */
  #unloggedAt({ timelineId }: BranchPoint): Unlogged {
    const { branch, isStranded } = this.#upgrade;
    return this.#result === branch ? { unloggedFrom: { timelineId, isRequired: !isStranded } } : {};
  }

  async #onNewBuild<T>(point: BranchPoint, use: (spec: ComputeSpec) => Promise<T>): Promise<T> {
    const copy = await this.#parts.branches.createAt(point, this.#scope.reserve());
    const spec = this.#specOf({ ...copy, pg_build: this.#upgrade.toBuild });
    return this.#withCompute(spec, () => use(spec));
  }

  /** Throws if the data of the running compute needs something that its build lacks. */
  async #checkBuild(job: Job, spec: ComputeSpec): Promise<void> {
    const { computeAdmin } = this.#parts.context;
    const { method, differences, to, toBuild } = this.#upgrade;
    const obstacles = await this.#until(job, [spec], computeAdmin.buildObstacles(spec.endpointId, differences));
    if (obstacles.length === 0) return;
    const advice = `for a build with ICU and LZ4, ${completeBuildAdvice(to)}`;
    const reason =
      method === 'reindex'
        ? `${obstacles.join('; ')}; remove these uses, or choose another build`
        : `its build is ${toBuild}, and ${obstacles.join('; ')}; use the method "dump", or ${advice}`;
    throw rejection(this.#upgrade, reason);
  }

  /** Waits for work on computes, and kills them if the job is cancelled. */
  #until<T>(job: Job, specs: readonly ComputeSpec[], work: Promise<T>): Promise<T> {
    const kill = ({ endpointId }: ComputeSpec) => this.#parts.context.computes.kill(endpointId, false);
    return interruptible(job.signal, work, () => Promise.all(specs.map(kill)));
  }

  #insert(point: BranchPoint): BranchRow {
    const { context, branches } = this.#parts;
    const { branch, to, toBuild, method } = this.#upgrade;
    const ancestor = method !== 'dump' && { ancestor_timeline_id: point.timelineId, ancestor_lsn: point.lsn };
    const row = this.#scope.insert(branches.get(branch.project_id, branch.id), {
      pg_version: to,
      pg_build: toBuild,
      ...ancestor,
    });
    if (method === 'dump') recordTransfer(context.metadata, branch.project_id, point, branchPointOf(row));
    return row;
  }

  async #dump(job: Job, point: BranchPoint, copy: BranchRow, withData: boolean): Promise<void> {
    const { metadata, storage, merger, computes } = this.#parts.context;
    const { wakes } = this.#parts.endpoints.lifecycle;
    const { branch } = this.#upgrade;
    const { isIsolated: _, ...linked } = this.#specOf(copy);
    // The restore refreshes materialized views, which can read foreign tables.
    const keepsLinks = withData && this.#result === branch && mayConnectOut(metadata, branch);
    const to: ComputeSpec = keepsLinks ? linked : { ...linked, isIsolated: true };
    const { tenantId, timelineId, pgVersion } = to;
    const ancestor = await storage.ensureTemplate(pgVersion, to.pgBuild);
    await storage.createTimeline({ tenantId, timelineId, pgVersion, ancestor });
    try {
      const copyFrom = (from: ComputeSpec) => wakes.withMemory(to, () => merger.copySchema(from, to, withData));
      const unlogged = withData ? this.#unloggedAt(point) : {};
      await this.inspectSource(point, (from) => this.#until(job, [from, to], copyFrom(from)), unlogged);
      await storage.endWrites(timelineId);
    } finally {
      await computes.kill(to.endpointId, true);
    }
  }

  #withCompute<T>(spec: ComputeSpec, use: () => Promise<T>): Promise<T> {
    const { computes } = this.#parts.context;
    const { wakes } = this.#parts.endpoints.lifecycle;
    return wakes.together(async () => {
      try {
        await wakes.withMemory(spec, () => computes.start(spec));
        return await use();
      } finally {
        await computes.kill(spec.endpointId, true);
      }
    });
  }

  /**
   * Builds the specification of a compute for the internal branch. Its start does not modify the Postgres roles. The
   * upgraded branch replaces any inherited credentials at its own first start.
   */
  #specOf(hidden: BranchRow): ComputeSpec {
    const { metadata } = this.#parts.context;
    const project = metadata.byId('projects', hidden.project_id)!;
    return {
      ...this.#parts.endpoints.specs.specOf(
        project,
        { ...hidden, catalog_is_seen: 1, inherited_secrets: null },
        `ep-${hidden.id}`,
      ),
      isProduction: isProductionHome(this.#result),
    };
  }
}
