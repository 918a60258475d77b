/** Deletes branches whose expiry time has passed, children before their parents (branches/branch-expiry.ts). */
import { parentOf, renewedExpiry } from '../branches/branch-expiry.ts';
import type { ControlContext } from '../core/context.ts';
import { isDevBranch } from '../endpoints/isolation.ts';
import { effectiveSuspendTimeout, NEVER_SUSPEND } from '../endpoints/suspend.ts';
import { IS_VISIBLE } from '../metadata/conditions.ts';
import { db } from '../metadata/query.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { branchDeletion, auditAutomaticChange } from '../audit/automatic-changes.ts';
import type { DeletedBranches } from './deleted-branches.ts';

/**
 * Deletes the expired branches. A branch that cannot be deleted now, for example during a restore, is retried at the
 * next call.
 */
export function deleteExpired(context: ControlContext, branches: DeletedBranches): void {
  const { metadata, now, log } = context;
  const expired = metadata.all(
    db.selectFrom('branches').selectAll().where('expires_at', '<=', now()).where(IS_VISIBLE),
  );
  const children = Map.groupBy(expired, (row) => row.parent_id);
  const left = new Set(expired);
  const remove = (row: BranchRow): void => {
    if (!left.delete(row)) return;
    for (const child of children.get(row.id) ?? []) remove(child);
    const { id, project_id: projectId, name } = row;
    try {
      if (postponeIfUsed(context, row)) return;
      auditAutomaticChange(context, 'expiry', branchDeletion(row), () => branches.delete(projectId, id));
      log.info({ projectId, branchId: id, name }, 'deleted an expired branch');
    } catch (error) {
      log.warn({ err: error, projectId, branchId: id, name }, 'could not delete an expired branch');
    }
  };
  expired.forEach(remove);
}

/**
 * Lets the lifetime of a branch of `strata dev` start at its last use. The limit of a sandbox key stays fixed. Returns
 * true if the branch has not expired after that.
 */
function postponeIfUsed(context: ControlContext, branch: BranchRow): boolean {
  const { metadata, now } = context;
  if (!isRenewable(branch)) return false;
  // The parent comes first, because a branch cannot outlive it.
  const parent = parentOf(metadata, branch);
  if (parent !== undefined && (parent.expires_at ?? Infinity) <= now()) postponeIfUsed(context, parent);
  const expiry = renewedExpiry(metadata, branch, lastUseMs(context, branch));
  if (expiry.expires_at! <= now()) return false;
  metadata.update('branches', branch.id, expiry);
  return true;
}

function isRenewable(branch: BranchRow): boolean {
  return isDevBranch(branch) && branch.owner_key_id === null;
}

/** The use of a renewable child counts too. */
function lastUseMs(context: ControlContext, { id }: BranchRow): number {
  const { metadata, config, now } = context;
  // `last_active` lags a little. An endpoint that can suspend is in use for as long as it runs.
  const isInUse = ({ state, suspend_timeout_seconds: seconds }: EndpointRow): boolean =>
    state === 'active' && effectiveSuspendTimeout(seconds, config.suspendTimeoutSeconds) !== NEVER_SUSPEND;
  const endpoints = metadata.all(db.selectFrom('endpoints').selectAll().where('branch_id', '=', id));
  const children = metadata.all(db.selectFrom('branches').selectAll().where('parent_id', '=', id).where(IS_VISIBLE));
  return Math.max(
    0,
    ...endpoints.map((each) => (isInUse(each) ? now() : (each.last_active ?? 0))),
    ...children.filter(isRenewable).map((child) => lastUseMs(context, child)),
  );
}
