/**
 * Warns when a recovery brings back a password whose holder has lost access. A rotation cannot reach deleted branches,
 * deleted projects or snapshots, so they keep such passwords.
 */
import { quoteForShell } from '../../base/format.ts';
import type { ControlContext } from '../core/context.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import { mayConnect, nameOfKey } from './seen-passwords.ts';

/** Returns the warnings for branches of one project that have just become reachable. */
export function revivedPasswords({ metadata, now }: ControlContext, revived: readonly BranchRow[]): string[] {
  if (revived.length === 0) return [];
  const seen = metadata.all(
    db
      .selectFrom('seen_passwords as seen')
      .innerJoin('branches', 'branches.project_id', 'seen.project_id')
      .innerJoin('roles', (join) =>
        join.onRef('roles.branch_id', '=', 'branches.id').onRef('roles.scram_verifier', '=', 'seen.scram_verifier'),
      )
      .select(['branches.id', 'roles.name as role', 'seen.user_name as holder'])
      .where(
        'branches.id',
        'in',
        revived.map(({ id }) => id),
      )
      .where('roles.can_log_in', '=', lit(1)),
  );
  if (seen.length === 0) return [];
  const users = new Map(
    metadata.all(db.selectFrom('users').selectAll()).map((each) => [each.name.toLowerCase(), each]),
  );
  const keys = metadata.all(db.selectFrom('api_keys').select(['id', 'expires_at']));
  const validKeys = new Set(
    keys.filter((each) => (each.expires_at ?? Infinity) > now()).map(({ id }) => nameOfKey(id)),
  );
  const warnings = seen.flatMap(({ id, role, holder }) => {
    const branch = revived.find((each) => each.id === id)!;
    const user = users.get(holder);
    if (user === undefined ? validKeys.has(holder) : mayConnect(metadata, user, branch)) return [];
    return (
      `a user or key that has lost access has seen the password of role ${role} on branch ${branch.name}: ` +
      `reset it with "strata roles reset-password ${quoteForShell(role)} --branch ${quoteForShell(branch.name)} ` +
      `--project ${branch.project_id}"`
    );
  });
  return [...new Set(warnings)];
}
