/**
 * A snapshot retains a branch's state at one point until the snapshot is deleted, regardless of the retention period
 * and of what happens to the branch.
 *
 * It is an internal branch whose `holder` is the snapshot's ID. It is never written, and it works because a timeline
 * pins its branch point. It is created, resumed and removed like any branch. Its `parent_id` is the source branch, and
 * `ancestor_lsn` and `parent_timestamp_us` give the point.
 *
 * Restoring a snapshot creates a branch from it. *Finalizing* makes that branch replace a target, in one transaction
 * while the computes of both are stopped. The two swap endpoints, and the restored branch gets the target's name,
 * parent, owner and settings, and the references to it (`#moveReferences`). The target remains under another name.
 */
import { JobCancelled } from '../../api/jobs/job.ts';
import type { QueryOf } from '../../api/v2/routes.ts';
import type { ScheduleItem, SnapshotRestoreOptions, SnapshotUpdateOptions } from '../../api/v2/snapshots.ts';
import { StrataError } from '../../base/errors.ts';
import { ownerOf } from '../access/access.ts';
import { keepsOutbound } from '../access/outbound.ts';
import { originOf } from '../access/exposure.ts';
import { originalsOf, restrictCopies } from '../access/restriction.ts';
import { decideForSession } from '../access/session-access.ts';
import { lockoutRisks } from '../branches/restricted-rows.ts';
import { requireAccepted } from '../core/consent.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { isProductionHome } from '../core/production.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import { IS_IN_LIVE_PROJECT, IS_VISIBLE, heldBy } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import { assertSchedule, lastDueMs } from './backup-schedule.ts';
import { assertMayExpire, expiryAt } from '../branches/branch-expiry.ts';
import { insertBranch, startingAt } from '../branches/branch-row.ts';
import type { BranchChange } from '../branches/branches.ts';
import { sequenceOffsetAt } from '../branches/disjoint-sequences.ts';
import { areSeparate, reclaimPasswords } from '../endpoints/isolation.ts';
import { newBranchId, newSnapshotId } from '../core/ids.ts';
import { auditAutomaticChange, auditScheduledSnapshot, snapshotDeletion } from '../audit/automatic-changes.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { moveRequests, rejectMerging } from './replaced-requests.ts';
import { requireOneMoment } from '../branches/source-moments.ts';
import { backupName, backupOwner } from './restores.ts';
import type { BranchRow, ProjectRow } from '../metadata/metadata.ts';
import { updateProjectVersion } from '../metadata/branch-versions.ts';

const READY_SNAPSHOTS = db
  .selectFrom('branches')
  .selectAll()
  .where('kind', '=', lit('snapshot'))
  .where('state', '=', lit('ready'));
const SCHEDULED = 'schedule';
/** The delay before a failed scheduled snapshot is retried. */
const RETRY_MS = 60_000;

type SnapshotOptions = QueryOf<'POST /projects/:project/branches/:branch/snapshot'>;

export class Snapshots {
  readonly #parts: BranchParts;

  constructor(parts: BranchParts) {
    this.#parts = parts;
  }

  /** Returns the project's snapshots, newest first. */
  list(projectId: string): BranchRow[] {
    return this.#parts.context.metadata.all(
      READY_SNAPSHOTS.where('project_id', '=', projectId).orderBy('created_at', 'desc').orderBy('id'),
    );
  }

  get(projectId: string, snapshotId: string): BranchRow {
    const found = this.list(projectId).find((row) => row.holder === snapshotId);
    if (found !== undefined) return found;
    throw new StrataError('not-found', `snapshot ${snapshotId} does not exist in project ${projectId}`);
  }

  async create(
    projectId: string,
    branchId: string,
    options: SnapshotOptions,
    source = 'console',
  ): Promise<{ readonly snapshot: BranchRow; readonly operationIds: readonly string[] }> {
    const { metadata, operations, now } = this.#parts.context;
    const branch = this.#parts.branches.ready(projectId, branchId);
    await this.#parts.endpoints.catalogSync.look(branch.id);
    const { points, shardCuts, shardCopies } = this.#parts.branches;
    const point = await shardCuts.find(branch, { lsn: options.lsn, timestamp: options.timestamp });
    const at = now();
    const timestampUs = point.timestampUs ?? (point.isHead ? at * 1000 : await points.timestampUs(point));
    const id = newBranchId();
    const operationId = metadata.transaction(() => {
      const { restricted } = this.#parts.branches.refuseReplaced(branch);
      const snapshotId = newSnapshotId();
      insertBranch(metadata, {
        id,
        project_id: projectId,
        ...startingAt(point.branch, point.lsn),
        parent_id: branch.id,
        parent_lsn: point.lsn,
        parent_timestamp_us: timestampUs ?? null,
        name: this.#nameFor(branch, options.name, snapshotId),
        catalog_is_seen: point.isHead && this.#parts.catalog.isInSync(branch) ? 1 : 0,
        disabled_subscriptions: this.#parts.endpoints.records.subscriptionsOf(branch.id),
        ids_ahead: sequenceOffsetAt(metadata, point.branch, point.lsn),
        creation_source: source,
        restricted,
        kind: 'snapshot',
        holder: snapshotId,
        ...expiryAt(options.expires_at, at),
        deleted_at: at,
        created_at: at,
      });
      this.#parts.catalog.inherit(id, branch, point);
      shardCopies.insert(id, point.cut);
      return operations.begin('snapshot', { projectId, branchId: id });
    });
    await this.#parts.branches.finishCreate(operationId, id);
    return { snapshot: this.#row(id), operationIds: [operationId] };
  }

  update(projectId: string, snapshotId: string, options: SnapshotUpdateOptions): BranchRow {
    const { metadata, now } = this.#parts.context;
    const expiry = expiryAt(options.expires_at, now());
    return metadata.transaction(() => {
      const row = this.get(projectId, snapshotId);
      const { name = row.name } = options;
      if (name !== row.name) this.#refuseNameInUse(projectId, name);
      metadata.update('branches', row.id, { name, ...expiry, updated_at: now() });
      return this.#row(row.id);
    });
  }

  /** Deletes a snapshot, and returns the operation's ID. Branches that were restored from it are not affected. */
  delete(projectId: string, snapshotId: string): string {
    return this.#parts.branches.remove(this.get(projectId, snapshotId), `, snapshot ${snapshotId},`);
  }

  /** Returns the ID of the branch that a restore of the snapshot replaces once it is finalized. */
  targetOf(projectId: string, snapshotId: string, options: SnapshotRestoreOptions): string {
    return options.target_branch_id ?? this.get(projectId, snapshotId).parent_id!;
  }

  /** Restores a snapshot into a new branch. With `finalize_restore`, that branch then replaces the target. */
  async restore(project: ProjectRow, snapshotId: string, options: SnapshotRestoreOptions): Promise<BranchChange> {
    const { metadata, operations, now } = this.#parts.context;
    this.get(project.id, snapshotId);
    const isFinal = options.finalize_restore === true;
    const targetId = this.targetOf(project.id, snapshotId, options);
    // Require the target branch to exist only if it is to be replaced or was named explicitly. The snapshot of a
    // deleted branch can therefore still be restored into a new branch.
    if (isFinal || options.target_branch_id !== undefined) this.#parts.branches.ready(project.id, targetId);
    if (isFinal) {
      const target = this.#parts.branches.changeable(project.id, targetId);
      requireAllowed(metadata, target, 'restore');
      rejectMerging(metadata, target);
      operations.locks.check('finalize_restore', { branchId: targetId });
      this.#requireConsent(this.get(project.id, snapshotId), target);
    }
    const id = newBranchId();
    const at = now();
    const begun = metadata.transaction(() => {
      const snapshot = this.get(project.id, snapshotId);
      this.#parts.branches.refuseNameInUse(project.id, options.name);
      requireOneMoment(this.#parts.context, { branch: snapshot, lsn: snapshot.ancestor_lsn });
      insertBranch(metadata, {
        id,
        project_id: project.id,
        ...startingAt(snapshot, snapshot.ancestor_lsn),
        name: options.name ?? id,
        catalog_is_seen: snapshot.catalog_is_seen,
        disabled_subscriptions: snapshot.disabled_subscriptions,
        ids_ahead: snapshot.ids_ahead,
        restricted: snapshot.restricted,
        copy_of: snapshot.parent_id,
        restored_from: snapshotId,
        restored_as: targetId,
        restore_status: 'restored',
        created_at: at,
      });
      this.#parts.catalog.inherit(id, snapshot, {
        branch: snapshot,
        keeper: snapshot,
        lsn: snapshot.ancestor_lsn,
        isHead: true,
      });
      const endpoint = this.#parts.endpoints.records.insert(project, id, {});
      this.#parts.branches.shardCopies.insert(id, this.#parts.branches.shardCuts.ofSnapshot(snapshot));
      return { endpoint, operationId: operations.begin('snapshot_restore', { projectId: project.id, branchId: id }) };
    });
    await this.#parts.branches.finishCreate(begun.operationId, id);
    const created = this.#row(id);
    const operationIds = [begun.operationId];
    try {
      if (isFinal) operationIds.push(...(await this.finalize(project, id, undefined)));
    } catch (error) {
      if (error instanceof JobCancelled) this.#parts.branches.removeIfUnused(created);
      throw error;
    }
    return {
      branch: this.#parts.branches.get(project.id, id),
      endpoints: this.#parts.endpoints.records.ofBranch(id),
      operationIds,
    };
  }

  /**
   * Makes a branch that was restored from a snapshot replace its target branch. `name` is the target's new name.
   * Resolves to the IDs of the operations.
   */
  async finalize(project: ProjectRow, branchId: string, name: string | undefined): Promise<readonly string[]> {
    const { metadata, operations } = this.#parts.context;
    const both = () => {
      const restored = this.#parts.branches.ready(project.id, branchId);
      if (restored.restore_status !== 'restored') {
        const why = restored.restore_status === null ? 'was not restored from a snapshot' : 'is already finalized';
        throw new StrataError('conflict', `branch ${restored.name} ${why}`);
      }
      const replaced = this.#parts.branches.ready(project.id, restored.restored_as!);
      for (const each of [restored, replaced]) rejectMerging(metadata, each);
      return { restored, replaced };
    };
    const { restored, replaced } = both();
    requireAllowed(metadata, replaced, 'restore');
    this.#requireConsent(restored, replaced);
    this.#parts.branches.refuseNameInUse(project.id, name);
    const refs = { projectId: project.id, branchId, lockedIds: [replaced.id, restored.id] };
    return operations.perform('finalize_restore', refs, async (job) => {
      // Finalizing swaps the two branches' endpoints, and with them the computes' directories. So first send to the
      // safekeepers any WAL that exists only in those directories.
      const endWrites = async (): Promise<void> => {
        for (const each of [restored, replaced]) await this.#parts.branches.shardCopies.endWrites(each);
      };
      await this.#parts.endpoints.catalogSync.switchData(job, [replaced, restored], endWrites, () => {
        const pair = both();
        this.#parts.branches.refuseNameInUse(project.id, name);
        this.#exchange(project, pair.restored, pair.replaced, name ?? backupName(this.#parts.context, pair.replaced));
        updateProjectVersion(metadata, branchId);
      });
      this.#parts.context.log.info(
        { branchId, replaced: replaced.id },
        'finalized a snapshot restore: the restored branch replaced its target',
      );
      return [job.id];
    });
  }

  /** A target becomes restricted when a restricted state replaces it. */
  #requireConsent(state: BranchRow, target: BranchRow): void {
    const { metadata } = this.#parts.context;
    if (state.restricted <= target.restricted) return;
    requireAccepted(lockoutRisks(metadata, originOf(metadata, state).name, [target]));
  }

  setSchedule(projectId: string, branchId: string, schedule: readonly ScheduleItem[]): void {
    assertSchedule(schedule);
    const { metadata, now } = this.#parts.context;
    const { id } = this.#parts.branches.get(projectId, branchId);
    metadata.update('branches', id, { backup_schedule: JSON.stringify(schedule), backed_up_at: now() });
  }

  /** Takes the scheduled snapshots that are due. After downtime, a branch gets one snapshot, however many it missed. */
  takeDue(): void {
    const { metadata, operations, now } = this.#parts.context;
    const at = now();
    const scheduled = db.selectFrom('branches').selectAll().where('backup_schedule', '<>', lit('[]')).where(IS_VISIBLE);
    for (const branch of metadata.all(scheduled)) {
      const schedule = JSON.parse(branch.backup_schedule) as ScheduleItem[];
      const due = schedule.filter((item) => lastDueMs(item, at) > branch.backed_up_at!);
      if (due.length === 0) continue;
      const seconds = Math.max(...due.map((item) => item.retention_seconds ?? Infinity));
      const expiry = seconds === Infinity ? {} : { expires_at: new Date(at + seconds * 1000).toISOString() };
      operations.attempt(`scheduled snapshot of branch ${branch.id}`, RETRY_MS, () =>
        this.#takeScheduled(branch, expiry, at),
      );
    }
  }

  /**
   * Takes a scheduled snapshot. The schedule advances only afterwards, so a crash can cause a duplicate but never a
   * missing snapshot. A cancelled snapshot is skipped.
   */
  async #takeScheduled(branch: BranchRow, options: SnapshotOptions, at: number): Promise<void> {
    const take = () => this.create(branch.project_id, branch.id, options, SCHEDULED);
    await auditScheduledSnapshot(this.#parts.context, branch, take).catch((error: unknown) => {
      if (!(error instanceof JobCancelled)) throw error;
    });
    this.#parts.context.metadata.run(
      db.updateTable('branches').set({ backed_up_at: at }).where('id', '=', branch.id).where('backed_up_at', '<', at),
    );
  }

  deleteExpired(): void {
    const { metadata, now, log } = this.#parts.context;
    const expired = READY_SNAPSHOTS.where('expires_at', '<=', now()).where(IS_IN_LIVE_PROJECT);
    for (const snapshot of metadata.all(expired)) {
      const { project_id: projectId, holder: id, name } = snapshot;
      log.info({ projectId, snapshotId: id, name }, 'deleting an expired snapshot');
      auditAutomaticChange(this.#parts.context, 'expiry', snapshotDeletion(snapshot), () =>
        this.delete(projectId, id!),
      );
    }
  }

  #row(id: string): BranchRow {
    return this.#parts.context.metadata.byId('branches', id)!;
  }

  #nameFor(branch: BranchRow, wanted: string | undefined, snapshotId: string): string {
    if (wanted === undefined) return `${branch.name}_${snapshotId.slice('snap-'.length)}`;
    this.#refuseNameInUse(branch.project_id, wanted);
    return wanted;
  }

  #refuseNameInUse(projectId: string, name: string): void {
    const other = this.list(projectId).find((row) => row.name === name);
    if (other === undefined) return;
    throw new StrataError('conflict', `snapshot name ${JSON.stringify(name)} is already in use by ${other.holder}`);
  }

  /**
   * Finalizes a snapshot restore in the metadata: the branch `restored` takes over the name, settings and endpoints of
   * `replaced`, which is renamed to `oldName`. Call it in a transaction.
   */
  #exchange(project: ProjectRow, restored: BranchRow, replaced: BranchRow, oldName: string): void {
    const { metadata, now } = this.#parts.context;
    const at = now();
    const changed = { state_changed_at: at, updated_at: at };
    const snapshot = metadata.get(heldBy('snapshot', restored.restored_from));
    const restricted = Math.max(replaced.restricted, restored.restricted);
    const isSeparate = areSeparate(metadata, restored, replaced);
    // A sandbox key loses its branch if the snapshot is of a branch that the key cannot read. It also loses the
    // passwords, unless production uses them.
    const origin = originalsOf(metadata, restored).at(-1)!;
    const isHidden = restricted === 0 && decideForSession(metadata, replaced, 'rows.read', origin).outcome === 'hide';
    const keepsOwner = restricted === 0 && !isHidden;
    const keepsPasswords = !isHidden || isProductionHome(replaced);
    const isOwn = (snapshot?.parent_id ?? restored.copy_of) === replaced.id;
    const keepsLinks = keepsOutbound(metadata, replaced, restored);
    // A branch that was restricted in its own right keeps its protection and its expiration time as they are.
    const needsProtection =
      restricted === 1 && (replaced.restricted === 0 || originalsOf(metadata, replaced).length > 1);
    metadata.update('branches', replaced.id, {
      ...backupOwner(replaced),
      name: oldName,
      is_default: 0,
      protected: 0,
      allows_outbound: 0,
      own_slots: '[]',
      backup_schedule: '[]',
      // Disable the subscriptions of the branch that the snapshot restore replaces, or waking it would consume changes
      // from the publishers' slots.
      copies_subscriptions: 1,
      disabled_subscriptions: this.#parts.endpoints.records.subscriptionsOf(replaced.id),
      ...changed,
    });
    metadata.update('branches', restored.id, {
      name: replaced.name,
      is_default: Math.max(replaced.is_default, restored.is_default),
      allows_outbound: restored.allows_outbound || (keepsLinks ? replaced.allows_outbound : 0),
      own_slots: replaced.own_slots,
      protected: Math.max(replaced.protected, restored.protected, Number(needsProtection)),
      restricted,
      restricted_by:
        replaced.restricted_by ?? (restricted > replaced.restricted ? originOf(metadata, restored).id : null),
      schema_source_id: replaced.schema_source_id,
      copy_of: null,
      backup_schedule: replaced.backup_schedule,
      backed_up_at: replaced.backed_up_at,
      parent_id: replaced.parent_id,
      ...(isOwn && {
        parent_lsn: replaced.parent_lsn,
        parent_timestamp_us: replaced.parent_timestamp_us,
        init_source: replaced.init_source,
      }),
      ids_apart: replaced.ids_apart,
      annotation: replaced.annotation,
      ...(keepsOwner && ownerOf(replaced)),
      expires_at: needsProtection ? null : replaced.expires_at,
      ttl_seconds: needsProtection ? null : replaced.ttl_seconds,
      restore_status: 'finalized',
      catalog_is_seen: 0,
      copies_subscriptions: 1,
      ...changed,
    });
    this.#moveReferences(replaced, restored);
    assertMayExpire(metadata, this.#row(restored.id));
    // Swap the endpoints of the two branches. The restored branch's endpoints are marked as deleted during the swap,
    // because a branch must never have two read-write endpoints.
    const previews = this.#parts.endpoints.records.allOfBranch(restored.id);
    for (const { id } of previews) metadata.update('endpoints', id, { deleted_at: at });
    for (const { id } of this.#parts.endpoints.records.allOfBranch(replaced.id)) {
      metadata.update('endpoints', id, { branch_id: restored.id, subscriptions: '[]' });
    }
    for (const { id } of previews) {
      metadata.update('endpoints', id, { branch_id: replaced.id, deleted_at: null, subscriptions: '[]' });
    }
    this.#parts.branches.shardCopies.afterExchange(restored.id, replaced.id);
    // Overwrite the restored branch's role and database metadata with that of the branch that it replaces. The roles in
    // the snapshot then get their current passwords, not those of the snapshot's time. Skip this if only one of the two
    // is restricted, because an unrestricted branch's passwords must not give access to restricted data.
    if (replaced.restricted === restricted) {
      const { catalog } = this.#parts;
      const ofSnapshot = catalog.roles(restored.id);
      for (const table of ['roles', 'databases'] as const) {
        metadata.run(db.deleteFrom(table).where('branch_id', '=', restored.id));
      }
      catalog.copy(replaced.id, restored.id, true);
      // The snapshot of a restricted branch can be older than the restriction, when developers knew its passwords.
      if (isOwn && !isSeparate && restricted === 0) reclaimPasswords(metadata, restored.id, ofSnapshot);
      catalog.isolate(
        restored.id,
        isSeparate && restricted === 0 ? 'all' : 'passwords',
        () => !isSeparate || keepsPasswords,
      );
      catalog.detach(replaced.id);
      // The restored branch's passwords move with its endpoints, except those that it shares with its original.
      for (const { name, scram_verifier, original_verifier: original } of isSeparate ? [] : ofSnapshot) {
        const role = db.updateTable('roles').where('branch_id', '=', replaced.id).where('name', '=', name);
        if (original !== null) metadata.run(role.set({ scram_verifier }));
      }
    }
    this.#parts.catalog.markPasswordsPending(restored.id);
    // Record the restore, so that later requests for a past state find the right data. The state at a time between
    // `sharedUntilUs` and the restore exists only in the replaced branch, and is read from there.
    const earlier = metadata.all(
      db.selectFrom('restores').select('shared_until_us').where('branch_id', '=', replaced.id),
    );
    const sharedUntilUs = Math.min(
      (isOwn ? snapshot?.parent_timestamp_us : undefined) ?? project.created_at * 1000,
      ...earlier.map((restore) => restore.shared_until_us),
    );
    metadata.run(
      db
        .insertInto('restores')
        .values({
          backup_id: replaced.id,
          branch_id: restored.id,
          shared_until_us: sharedUntilUs,
          restored_at: at,
          removed_timeline_id: null,
        })
        .onConflict((conflict) => conflict.doNothing()),
    );
    restrictCopies(metadata, project.id);
  }

  /**
   * Moves what refers to `replaced` to `restored`, including deleted child branches. It thus stays with the branch
   * name, as it does after an in-place restore. Records of the past, such as operations and ended merge requests, keep
   * the ID of `replaced`.
   */
  #moveReferences(replaced: BranchRow, restored: BranchRow): void {
    const { metadata, now } = this.#parts.context;
    moveRequests(metadata, replaced, restored, now());
    metadata.run(
      db.updateTable('api_keys').set({ sandbox_branch_id: restored.id }).where('sandbox_branch_id', '=', replaced.id),
    );
    // An anonymized branch keeps its masking rules.
    if (hasMaskedTimeline(this.#row(restored.id))) {
      for (const table of ['masked_branches', 'masking_rules'] as const) {
        metadata.run(db.updateTable(table).set({ id: restored.id }).where('id', '=', replaced.id));
      }
      metadata.run(
        db.updateTable('rule_versions').set({ branch_id: restored.id }).where('branch_id', '=', replaced.id),
      );
    }
    const settings = JSON.parse(metadata.byId('projects', replaced.project_id)!.settings) as Record<string, unknown>;
    if (settings['development_base_id'] === replaced.id) {
      const moved = { ...settings, development_base_id: restored.id };
      metadata.update('projects', replaced.project_id, { settings: JSON.stringify(moved) });
    }
    const branches = db.updateTable('branches');
    for (const column of ['schema_source_id', 'restricted_by', 'copy_of'] as const) {
      metadata.run(branches.set(column, restored.id).where(column, '=', replaced.id));
    }
    metadata.run(
      db
        .updateTable('masked_branches')
        .set({ source_branch_id: restored.id })
        .where('source_branch_id', '=', replaced.id),
    );
    metadata.run(
      branches
        .set({ parent_id: restored.id })
        .where('parent_id', '=', replaced.id)
        .where('kind', 'in', ['branch', 'snapshot']),
    );
    metadata.run(
      branches
        .set({ restored_as: restored.id })
        .where('restored_as', '=', replaced.id)
        .where('restore_status', '=', lit('restored')),
    );
  }
}
