/**
 * Recoverable deletion of branches.
 *
 * A deleted branch is hidden at once, and its computes stop. Its metadata rows, endpoints and timeline are retained
 * until `recoverable_until`. It is removed permanently (`Branches.remove`) after that time, or earlier on request.
 */
import { StrataError } from '../../base/errors.ts';
import type { Access } from '../access/access.ts';
import { recoveryMs } from '../projects/deleted-projects.ts';
import { IS_IN_LIVE_PROJECT } from '../metadata/conditions.ts';
import { db } from '../metadata/query.ts';
import { type AutomaticCause, branchDeletion, auditAutomaticChange } from '../audit/automatic-changes.ts';
import type { Branches } from '../branches/branches.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { servingShards, updateShardsOf } from '../metadata/shard-layouts.ts';

interface DeletedBranchParts {
  readonly context: ControlContext;
  readonly branches: Branches;
  readonly endpoints: Pick<Endpoints, 'records' | 'lifecycle'>;
}

export class DeletedBranches {
  readonly #parts: DeletedBranchParts;

  constructor(parts: DeletedBranchParts) {
    this.#parts = parts;
  }

  /** Deletes a branch recoverably. Returns its updated row, which has the recovery deadline. */
  delete(projectId: string, branchId: string, access?: Access): BranchRow {
    const { metadata, now } = this.#parts.context;
    const deleted = metadata.transaction(() => {
      const row = this.#parts.branches.deletable(projectId, branchId, access);
      const change = { deleted_at: now(), recoverable_until: now() + recoveryMs() };
      metadata.update('branches', row.id, change);
      updateShardsOf(metadata, row.id);
      return { ...row, ...change };
    });
    const { lifecycle, records } = this.#parts.endpoints;
    lifecycle.suspendAll([deleted, ...servingShards(metadata, deleted)].flatMap(({ id }) => records.allOfBranch(id)));
    return deleted;
  }

  /** Recovers a deleted branch. Its expiration is reset to its parent's, which is usually none. */
  recover(projectId: string, branchId: string): BranchRow {
    const { metadata, now } = this.#parts.context;
    metadata.transaction(() => {
      const row = this.#row(projectId, branchId);
      if (row === undefined || row.recoverable_until! <= now()) {
        const message = `there is no deleted branch ${branchId} that can be recovered in project ${projectId}`;
        throw new StrataError('not-found', message);
      }
      this.#parts.branches.refuseNameInUse(projectId, row.name);
      const parent = metadata.byId('branches', row.parent_id);
      metadata.update('branches', row.id, {
        deleted_at: null,
        recoverable_until: null,
        expires_at: parent?.expires_at ?? null,
        ttl_seconds: parent?.ttl_seconds ?? null,
        updated_at: now(),
      });
      updateShardsOf(metadata, row.id);
    });
    // Read the branch after the commit, which can restrict it.
    return this.#parts.branches.get(projectId, branchId);
  }

  /** Removes a branch permanently, whether or not it was already deleted. */
  remove(
    projectId: string,
    branchId: string,
    access?: Access,
  ): { readonly branch: BranchRow; readonly operationIds: readonly string[] } {
    return this.#parts.context.metadata.transaction(() => {
      const branch = this.#row(projectId, branchId) ?? this.#parts.branches.deletable(projectId, branchId, access);
      return { branch: { ...branch, recoverable_until: null }, operationIds: [this.#parts.branches.remove(branch)] };
    });
  }

  /**
   * Removes the deleted branches whose recovery period has ended. Skips deleted projects, which may be recovered with
   * their branches.
   */
  removeExpired(): void {
    const { metadata, now } = this.#parts.context;
    const expired = db
      .selectFrom('branches')
      .selectAll()
      .where('recoverable_until', '<=', now())
      .where(IS_IN_LIVE_PROJECT);
    for (const branch of metadata.all(expired)) this.purge(branch, 'end of recovery');
  }

  /** Permanently removes a deleted branch without a request, and records that in the audit log. */
  purge(branch: BranchRow, cause: AutomaticCause): void {
    const { id, project_id: projectId, name } = branch;
    const level = cause === 'end of recovery' ? 'info' : 'warn';
    this.#parts.context.log[level]({ projectId, branchId: id, name, cause }, 'permanently removing a deleted branch');
    const change = { ...branchDeletion(branch), isForGood: true } as const;
    auditAutomaticChange(this.#parts.context, cause, change, () => this.remove(projectId, id));
  }

  #row(projectId: string, branchId: string): BranchRow | undefined {
    const row = this.#parts.context.metadata.byId('branches', branchId);
    return row?.project_id === projectId && row.recoverable_until !== null ? row : undefined;
  }
}
