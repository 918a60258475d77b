/**
 * Recoverable deletion of projects.
 *
 * A deleted project is hidden at once, and its computes stop. Its metadata and storage are retained until
 * `recoverable_until`. It is removed permanently after that time, or earlier on request. Removal deletes its branches
 * one by one, children first.
 */
import { StrataError } from '../../base/errors.ts';
import { tunable } from '../../base/process/tunable.ts';
import { db } from '../metadata/query.ts';
import { auditAutomaticChange, projectRemoval } from '../audit/automatic-changes.ts';
import type { Branches } from '../branches/branches.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { ProjectRow } from '../metadata/metadata.ts';

const RECOVERY_SECONDS = 7 * 86_400;

/** Returns how long a deleted project or branch can be recovered. */
export function recoveryMs(): number {
  return 1000 * tunable('RECOVERY_SECONDS', RECOVERY_SECONDS);
}

interface DeletedProjectParts {
  readonly context: ControlContext;
  readonly branches: Branches;
  readonly endpoints: Pick<Endpoints, 'records' | 'lifecycle'>;
}

export class DeletedProjects {
  readonly #parts: DeletedProjectParts;

  constructor(parts: DeletedProjectParts) {
    this.#parts = parts;
  }

  /** Throws `protected` if the project has a protected branch. Call it before a user's soft or hard deletion. */
  refuseProtected({ id, name, deleted_at: deletedAt }: ProjectRow): void {
    const branch = deletedAt === null ? this.#parts.branches.all(id).find((each) => each.protected === 1) : undefined;
    if (branch === undefined) return;
    const verb = branch.restricted === 1 ? 'unrestrict --unprotect' : 'unprotect';
    const advice = `first run "strata branches ${verb} ${branch.id} --project ${id}"`;
    throw new StrataError(
      'protected',
      `branch ${branch.name} is protected, so project ${name} cannot be deleted: ${advice}`,
    );
  }

  /** Deletes a project recoverably. Returns its updated row, which has the recovery deadline. */
  delete(projectId: string): ProjectRow {
    const { now } = this.#parts.context;
    const endpoints = this.#parts.endpoints.records.list(projectId);
    const row = this.#change(projectId, { deleted_at: now(), recoverable_until: now() + recoveryMs() });
    this.#parts.endpoints.lifecycle.suspendAll(endpoints);
    return row;
  }

  recover(projectId: string): ProjectRow {
    const { metadata, now } = this.#parts.context;
    if ((metadata.byId('projects', projectId)?.recoverable_until ?? 0) <= now()) {
      throw new StrataError('not-found', `there is no deleted project ${projectId} that can be recovered`);
    }
    return this.#change(projectId, { deleted_at: null, recoverable_until: null });
  }

  /**
   * Removes a project permanently, whether or not it was already deleted. Its computes and timelines are removed in the
   * background.
   */
  remove(projectId: string): ProjectRow {
    const { metadata, now } = this.#parts.context;
    return metadata.transaction(() => {
      const row = this.#change(projectId, { deleted_at: now(), recoverable_until: null });
      // Delete the newest branches first, so that child branches are deleted before their parents.
      for (const branch of this.#parts.branches.kept(projectId).toReversed()) this.#parts.branches.remove(branch);
      return row;
    });
  }

  /**
   * Decides about the project of a failed import. If a user has created a branch in it, marks it as complete and
   * returns true. Otherwise, the caller must remove it synchronously, so that no branch can appear in between.
   */
  keepIfBranched(projectId: string): boolean {
    if (this.#parts.branches.count(projectId) <= 1) return false;
    const { metadata, log } = this.#parts.context;
    log.warn({ projectId }, 'keeping a project whose import did not finish, because it has branches');
    metadata.update('projects', projectId, { is_incomplete: 0 });
    return true;
  }

  /** Removes the project of a failed import without a request, unless `keepIfBranched` keeps it. True if removed. */
  removeUnfinished(project: ProjectRow): boolean {
    if (this.keepIfBranched(project.id)) return false;
    auditAutomaticChange(this.#parts.context, 'unfinished import', projectRemoval(project), () =>
      this.remove(project.id),
    );
    return true;
  }

  removeExpired(): void {
    const { metadata, now, log } = this.#parts.context;
    const expired = db.selectFrom('projects').selectAll().where('recoverable_until', '<=', now());
    for (const project of metadata.all(expired)) {
      const { id, name } = project;
      log.info({ projectId: id, name }, 'permanently removing a deleted project: its recovery period has ended');
      auditAutomaticChange(this.#parts.context, 'end of recovery', projectRemoval(project), () => this.remove(id));
    }
  }

  #change(projectId: string, change: Pick<ProjectRow, 'deleted_at' | 'recoverable_until'>): ProjectRow {
    const { metadata } = this.#parts.context;
    return metadata.transaction(() => {
      const unready = this.#parts.branches
        .kept(projectId)
        .filter((branch) => branch.holder !== 'spare')
        .find((branch) => branch.deleted_at === null && branch.state !== 'ready' && branch.follow_method === null);
      if (unready !== undefined) {
        throw new StrataError('locked', `branch ${unready.name} of project ${projectId} is still being created`);
      }
      metadata.update('projects', projectId, change);
      return metadata.byId('projects', projectId)!;
    });
  }
}
