/**
 * Major upgrades, in place or into a new branch. The steps in place are:
 *   1. Check for obstacles and rehearse, while the branch keeps running.
 *   2. Stop its computes. New clients wait.
 *   3. Build an internal branch of the new version from its head (upgraded-copies.ts).
 *   4. Transaction: swap the timelines as in a restore. The internal branch becomes the backup.
 *   5. Run ANALYZE, while clients are already connected.
 *
 * For a new branch, nothing is stopped, and step 4 makes the internal branch visible. A failure or crash before step 4
 * changes nothing, and nothing is resumed.
 *
 * A change of build takes the same steps with the method `reindex`, and needs no ANALYZE.
 */
import { refusal } from '../../api/access/branch-rules.ts';
import type { Job } from '../../api/jobs/job.ts';
import type { BranchPoint } from '../../api/control.ts';
import type { UpgradeOptions, UpgradeReport } from '../../api/v2/branches.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { ownerOf } from '../access/access.ts';
import { protectionOf } from '../access/restriction.ts';
import { assertWithinSandbox } from '../access/sandbox-limits.ts';
import { assertMayExpire, expiryAt } from '../branches/branch-expiry.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { type BranchChange, type BranchCreateOptions, refuseUnsupported } from '../branches/branches.ts';
import { sequenceOffsetAt } from '../branches/disjoint-sequences.ts';
import { requireAccepted } from '../core/consent.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { exchangeHidden, type RestoredBranch } from '../point-in-time/restores.ts';
import type { BranchRow, ProjectRow } from '../metadata/metadata.ts';
import { chooseMethod, lossesOf, rejection, type Upgrade, warningsOf } from './upgrade-plan.ts';
import { UpgradedCopies, type UpgradedCopy } from './upgraded-copies.ts';
import { ORDINARY } from '../metadata/branch-kinds.ts';
import { type BuildChange, planBuildChange } from './build-differences.ts';
import { secretsOf } from '../endpoints/isolation.ts';
import { requireOneMoment } from '../branches/source-moments.ts';

/** The timeline of a dump has no earlier states that could have another branch's credentials. */
const NEW_HISTORY = { isolated_lsn: 0, passwords_lsn: 0 };

interface Reported {
  readonly upgrade: UpgradeReport;
}

export class Upgrades {
  readonly #parts: BranchParts;

  constructor(parts: BranchParts) {
    this.#parts = parts;
  }

  /** Reports what an upgrade of the branch's head would do, without changing anything. */
  async plan(branch: BranchRow, options: UpgradeOptions, isInPlace: boolean): Promise<UpgradeReport> {
    const { context } = this.#parts;
    if (isInPlace) requireAllowed(context.metadata, branch, 'upgrade');
    context.operations.locks.check('preview', { branchId: branch.id });
    const upgrade = this.#ofHead(branch, options, await planBuildChange(context, branch, options));
    using copies = new UpgradedCopies(this.#parts, upgrade);
    const warnings = warningsOf(upgrade, isInPlace ? await copies.inspectBranch() : undefined);
    return reportOf(upgrade, warnings, []);
  }

  async inPlace(branch: BranchRow, options: UpgradeOptions): Promise<RestoredBranch & Reported> {
    const { branches, context } = this.#parts;
    const upgrade = this.#ofHead(branch, options, await planBuildChange(context, branch, options));
    branches.refuseNameInUse(branch.project_id, options.preserve_under_name);
    const work = async (job: Job) => {
      using copies = new UpgradedCopies(this.#parts, upgrade);
      await copies.assertRoom(branch.timeline_id);
      const inventory = await copies.inspectBranch();
      requireAccepted(
        lossesOf(upgrade, inventory).map((message) => ({ name: 'accept_loss', message, subject: message })),
      );
      await copies.rehearse(job);
      const { id, notes } = await this.#switch(job, upgrade, copies, options.preserve_under_name);
      const [upgraded, backup] = [branches.get(branch.project_id, branch.id), branches.get(branch.project_id, id)];
      const analyzed = upgrade.method === 'reindex' ? [] : await this.#analyze(job, upgraded);
      const report = reportOf(upgrade, warningsOf(upgrade, inventory), [...notes, ...analyzed]);
      return { branch: upgraded, backup, operationIds: [job.id], upgrade: report };
    };
    const refs = { projectId: branch.project_id, branchId: branch.id };
    return context.operations.perform('upgrade', refs, work);
  }

  /**
   * Creates a branch with a later Postgres version. Resolves to undefined if the branch point already has the requested
   * version.
   */
  async createBranch(
    project: ProjectRow,
    options: BranchCreateOptions,
    endpointOptions: readonly EndpointOptions[],
  ): Promise<(BranchChange & Reported) | undefined> {
    const { context, branches, endpoints, catalog } = this.#parts;
    const { metadata, operations, now } = context;
    const { pg_version: to, upgrade_method: method } = options;
    if (to === undefined) {
      if (method === undefined) return undefined;
      throw new StrataError('bad-request', `the upgrade method "${method}" requires a Postgres version: specify one`);
    }
    refuseUnsupported(options, endpointOptions);
    branches.refuseNameInUse(project.id, options.name);
    const parent = branches.ready(project.id, options.parent_id ?? branches.defaultBranch(project.id).id);
    const point = await branches.points.find(parent, { lsn: options.parent_lsn, timestamp: options.parent_timestamp });
    if (point.branch.pg_version === to) return undefined;
    requireOneMoment(context, point);
    const change = await planBuildChange(context, point.branch, { pg_version: to });
    const upgrade = chooseMethod(context, { ...change, branch: parent, from: point.branch.pg_version, to }, method);
    if (point.branch.follow_method === 'physical') throw refusal('upgrade_copy', 'physical', `branch ${parent.name}`);
    if (!point.isHead) requireAllowed(metadata, point.keeper, 'upgrade_past');
    if (options.init_source === 'schema-only' || options.disjoint_sequences === true) {
      const kind = options.disjoint_sequences === true ? 'a branch with disjoint sequences' : 'a schema-only branch';
      throw rejection(upgrade, `${kind} has the version of its parent; create it, and then upgrade it`, 'bad-request');
    }
    const expiry = expiryAt(options.expires_at, now());
    await endpoints.catalogSync.look(parent.id);

    return operations.perform('upgraded_copy', { projectId: project.id, branchId: parent.id }, async (job) => {
      const traits = { project_id: project.id, is_default: 0, protected: 0, follow_method: null };
      using copies = new UpgradedCopies(this.#parts, upgrade, { ...traits, ...ownerOf(options.owner ?? parent) });
      const source = { timelineId: point.branch.timeline_id, lsn: point.lsn };
      await copies.assertRoom(source.timelineId);
      // Check the source for obstacles to the upgrade. With dump and restore, `create` does this itself.
      if (upgrade.method === 'pg_upgrade') await copies.inspectSource(source);
      const { id, notes } = await copies.create(job, source);
      const created = metadata.transaction(() => {
        job.commit();
        metadata.update('operations', job.id, { branch_id: id, branch_label: options.name ?? id });
        const { expires_at, ttl_seconds } = expiry ?? branches.get(project.id, parent.id);
        branches.refuseReplaced(parent);
        branches.refuseNameInUse(project.id, options.name);
        metadata.update('branches', id, {
          name: options.name ?? id,
          state: 'ready',
          ...ORDINARY,
          parent_lsn: point.lsn,
          parent_timestamp_us: point.timestampUs ?? null,
          ...protectionOf(metadata, options),
          copies_subscriptions: 2,
          disabled_subscriptions: endpoints.records.subscriptionsOf(parent.id),
          ids_ahead: sequenceOffsetAt(metadata, point.branch, point.lsn),
          annotation: JSON.stringify(options.annotation ?? {}),
          expires_at,
          ttl_seconds,
          ...ownerOf(options.owner ?? parent),
        });
        assertWithinSandbox(metadata, branches.get(project.id, id));
        catalog.inherit(id, parent, point);
        if (upgrade.method === 'dump') metadata.update('branches', id, NEW_HISTORY);
        return {
          branch: assertMayExpire(metadata, branches.get(project.id, id)),
          endpoints: endpointOptions.map((each) => endpoints.records.insert(project, id, each)),
          operationIds: [job.id],
        };
      });
      const analyzed = await this.#analyze(job, created.branch);
      return {
        ...created,
        branch: branches.get(project.id, id),
        upgrade: reportOf(upgrade, warningsOf(upgrade), [...copies.roleWarnings, ...notes, ...analyzed]),
      };
    });
  }

  #ofHead(branch: BranchRow, { pg_version: to, upgrade_method: method }: UpgradeOptions, change: BuildChange): Upgrade {
    return chooseMethod(this.#parts.context, { ...change, branch, from: branch.pg_version, to }, method);
  }

  /**
   * Stops the branch, builds a copy of it under the new Postgres version, and swaps their timelines. The copy then has
   * the old data, and becomes the backup branch.
   */
  async #switch(
    job: Job,
    upgrade: Upgrade,
    copies: UpgradedCopies,
    backupName: string | undefined,
  ): Promise<UpgradedCopy> {
    const { context, branches, endpoints } = this.#parts;
    const { metadata, storage, now } = context;
    const { branch, to, method } = upgrade;
    const rejectChanged = (): BranchRow => {
      const current = branches.refuseReplaced(branch);
      if (current.timeline_id !== branch.timeline_id) throw rejection(upgrade, 'it was restored meanwhile; try again');
      return this.#ofHead(current, { pg_version: to, upgrade_method: method }, upgrade).branch;
    };
    let [head, copy]: [BranchPoint?, UpgradedCopy?] = [];
    // `prepare` runs once the branch's computes have stopped. It must be idempotent: if an endpoint is created
    // meanwhile, that endpoint is stopped too and `prepare` runs again.
    const prepare = async (): Promise<void> => {
      await storage.endWrites(branch.timeline_id);
      head ??= await copies.head();
      copy ??= await copies.create(job, head);
      if ((await copies.head()).lsn === head.lsn) return;
      throw rejection(upgrade, 'a new endpoint wrote to it meanwhile; try again');
    };
    const exchange = (): void => {
      job.commit();
      const before = rejectChanged();
      const subscriptions = endpoints.records.subscriptionsOf(branch.id);
      // The last argument is the time up to which the upgraded branch and its backup branch have the same history. It
      // is 0 for an upgrade by dump and restore, because the new timeline has none of the earlier history.
      exchangeHidden(this.#parts, branch, copy!.id, backupName, method === 'dump' ? 0 : now() * 1000);
      metadata.update('branches', branch.id, {
        copies_subscriptions: before.copies_subscriptions && 2,
        disabled_subscriptions: subscriptions,
        ...secretsOf(before),
        ...(method === 'dump' && NEW_HISTORY),
      });
      metadata.update('operations', job.id, { branch_id: copy!.id });
    };
    job.signal.throwIfAborted();
    await endpoints.catalogSync.restoreStopped([rejectChanged()], prepare, exchange);
    return copy!;
  }

  /** Runs ANALYZE on the upgraded branch. The upgrade is already complete, so a failure only produces a note. */
  async #analyze(job: Job, branch: BranchRow): Promise<readonly string[]> {
    const { context, endpoints } = this.#parts;
    // This step cannot be cancelled, so it must not keep a restore from undoing the upgrade.
    context.operations.locks.release(job.id);
    await job.step('analyze');
    return endpoints.lifecycle
      .withAwakeCompute(branch, ({ id }) => context.computeAdmin.analyzeMissing(id))
      .catch((error: unknown) => [`could not collect statistics (${toStrataError(error).message}): run ANALYZE`]);
  }
}

function reportOf({ from, to, method }: Upgrade, warnings: string[], notes: string[]): UpgradeReport {
  return { from_pg_version: from, pg_version: to, upgrade_method: method, warnings, notes };
}
