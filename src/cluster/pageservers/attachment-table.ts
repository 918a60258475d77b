/** The table `attachments`, with a copy in memory. Only the leader writes it. */
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { StrataError } from '../../base/errors.ts';
import { db } from '../../control/metadata/query.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { AttachmentRow, Metadata } from '../../control/metadata/metadata.ts';

export class AttachmentTable {
  readonly #metadata: Metadata;
  readonly #rows: Map<string, AttachmentRow>;
  /** Tenant IDs, cached by timeline ID. */
  readonly #tenantIds = new Map<string, string>();

  constructor(metadata: Metadata) {
    this.#metadata = metadata;
    this.#rows = new Map(metadata.all(db.selectFrom('attachments').selectAll()).map((row) => [row.tenant_id, row]));
    // Add the missing `attachments` rows. A project lacks one if it comes from a backup, or has no WAL yet.
    const missing = [...this.projectIds().keys()].filter((tenantId) => !this.#rows.has(tenantId));
    if (missing.length > 0) metadata.transaction(() => missing.forEach((tenantId) => this.#insert(tenantId, 1)));
  }

  get rows(): ReadonlyMap<string, AttachmentRow> {
    return this.#rows;
  }

  /** Maps tenant IDs to project IDs, including deleted projects that can still be recovered. */
  projectIds(): Map<string, string> {
    return new Map(
      this.#metadata.all(db.selectFrom('projects').select(['id', 'tenant_id'])).map((row) => [row.tenant_id, row.id]),
    );
  }

  /** Returns the tenant of a timeline. Throws `not-found` if the timeline belongs to no project. */
  tenantOf(timelineId: string): string {
    const tenantId = this.findTenant(timelineId);
    if (tenantId !== undefined) return tenantId;
    throw new StrataError('not-found', `timeline ${timelineId} belongs to no project`);
  }

  findTenant(timelineId: string): string | undefined {
    const tenantId =
      this.#tenantIds.get(timelineId) ??
      this.#metadata.get(
        db
          .selectFrom('branches')
          .innerJoin('projects', 'projects.id', 'branches.project_id')
          .select('projects.tenant_id')
          .where('timeline_id', '=', timelineId),
      )?.tenant_id;
    if (tenantId !== undefined) this.#tenantIds.set(timelineId, tenantId);
    return tenantId;
  }

  forgetTimeline(timelineId: string): void {
    this.#tenantIds.delete(timelineId);
  }

  retentionMsOf(tenantId: string): number {
    const row = this.#metadata.get(
      db.selectFrom('projects').select('history_retention_seconds').where('tenant_id', '=', tenantId),
    );
    return row === undefined ? RETENTION_MS.max : row.history_retention_seconds * 1000;
  }

  /** Assigns a new project to the safekeeper group with the fewest projects. */
  add(tenantId: string, groups: readonly number[]): void {
    const byGroup = Map.groupBy(this.#rows.values(), (row) => row.safekeeper_group);
    const countOf = (group: number): number => byGroup.get(group)?.length ?? 0;
    this.#insert(
      tenantId,
      groups.reduce((best, each) => (countOf(each) < countOf(best) ? each : best)),
    );
  }

  /**
   * Assigns the project to a pageserver, and returns the project's new generation number, which fences the previous
   * attachment. The number is higher than every earlier generation, and than the argument `above`.
   */
  assign(tenantId: string, nodeId: string, above: number): number {
    const { node_id: previous, is_pinned: isPinned } = this.#rows.get(tenantId)!;
    const change = this.#metadata.transaction(() => {
      const generation = new Settings(this.#metadata).nextGeneration(above);
      const columns = { node_id: nodeId, generation, is_pinned: previous === nodeId ? isPinned : 0 };
      this.#metadata.run(db.updateTable('attachments').set(columns).where('tenant_id', '=', tenantId));
      return columns;
    });
    this.#rows.set(tenantId, { ...this.#rows.get(tenantId)!, ...change });
    return change.generation;
  }

  setPinned(tenantId: string, isPinned: boolean): void {
    this.#update(tenantId, { is_pinned: Number(isPinned) });
  }

  remove(tenantId: string): void {
    this.#metadata.run(db.deleteFrom('attachments').where('tenant_id', '=', tenantId));
    this.#rows.delete(tenantId);
  }

  /**
   * Returns whether `generation` is the current generation of a project's attachment. Throws if this control plane is
   * no longer the leader. If `tenantId` is given, the generation must belong to that project. After a restore of the
   * metadata database, another project could have the same number.
   */
  isLatest(generation: number, tenantId?: string): boolean {
    this.#metadata.assertHeld();
    const row = this.#metadata.get(
      db.selectFrom('attachments').select('tenant_id').where('generation', '=', generation),
    );
    return row !== undefined && row.tenant_id === (tenantId ?? row.tenant_id);
  }

  #insert(tenantId: string, group: number): void {
    const row = { tenant_id: tenantId, safekeeper_group: group, node_id: null, generation: null, is_pinned: 0 };
    this.#metadata.insert('attachments', row);
    this.#rows.set(tenantId, row);
  }

  #update(tenantId: string, change: Partial<AttachmentRow>): void {
    this.#metadata.run(db.updateTable('attachments').set(change).where('tenant_id', '=', tenantId));
    this.#rows.set(tenantId, { ...this.#rows.get(tenantId)!, ...change });
  }
}
