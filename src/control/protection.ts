/** What is not done to a protected branch, as in Neon. That it is not deleted is in branches.ts, that it does not expire in branch-expiry.ts. */
import { StrataError } from '../base/errors.ts';
import type { BranchRow } from './state.ts';

/** `refused`: what follows from the protection, such as `it is not reset`. */
export function refuseProtected(branch: BranchRow, refused: string): void {
  if (branch.protected === 0) return;
  const request = `PATCH /projects/${branch.project_id}/branches/${branch.id} {"branch": {"protected": false}}`;
  const advice = `unprotect it first, in the console or with ${request}`;
  throw new StrataError('protected', `branch ${branch.name} is protected, so ${refused}: ${advice}`);
}
