/** The error messages for requests that the authorization policy denies. Each names the cause and the next step. */
import { ACTIVITIES, leastRoleFor } from '../../api/access/activities.ts';
import { type Action, type Reach, reachOf, type Role } from '../../api/access/policy.ts';
import type { ApiKeyRow, UserRow } from '../metadata/metadata.ts';

export interface Denial {
  readonly action: Action;
  /**
   * `role` is the caller's role, which does not allow the action here. `reach` is the extent to which that role does
   * allow the action, if at all.
   */
  readonly role: Role;
  readonly reach: Reach | undefined;
  readonly key: ApiKeyRow;
  readonly user: UserRow | undefined;
  /** The object of the action, such as `branch main`. */
  readonly subject: string;
  /** False if the object is a branch that is not restricted. */
  readonly isRestricted: boolean;
}

const ASK = 'ask a maintainer of the project';

/** What a caller can do instead of an action on a branch that is restricted or belongs to someone else. */
const INSTEAD: Readonly<Partial<Record<Action, string>>> = {
  'branch.copy': 'create a schema-only branch, or choose another parent with --parent, such as a masked branch',
  'branch.manage': `${ASK}, or request a merge with "strata merge-requests create"`,
};

export function denialMessage(denial: Denial): string {
  const { action, role, reach, key, user, subject, isRestricted } = denial;
  const attempt = ACTIVITIES[action];
  const who = `API key ${key.id} (${key.name})`;
  if (reach !== undefined) {
    const cause = subject.startsWith('project') ? 'has a restricted branch' : 'is restricted';
    const effect = `so ${attempt} ${role === 'sandboxKey' ? 'is not allowed' : 'requires the role maintainer'}`;
    if (isRestricted) return `${subject} ${cause}, ${effect}: ${INSTEAD[action] ?? ASK}`;
    const owner = role === 'sandboxKey' ? who : user?.name;
    const advice = INSTEAD[action] ?? `use a branch of your own, or ${ASK}`;
    return `${subject} does not belong to ${owner}, ${effect}: ${advice}`;
  }
  if (role === 'readKey' || role === 'metricsKey') {
    const scope = reachOf('readKey', action) === undefined ? 'all' : 'read';
    return `${who} has the scope "${key.scope}", but ${attempt} requires the scope "${scope}"`;
  }
  if (role === 'projectKey') {
    return `${who} is limited to one project, but ${attempt} requires a key for the whole platform`;
  }
  if (role === 'sandboxKey') return `${who} is a sandbox key, but ${attempt} requires another kind of key`;
  const least = leastRoleFor(action);
  if (least === 'admin') return `user ${user?.name} is not an admin, but ${attempt} requires that role: ask an admin`;
  return `user ${user?.name} is a ${role}, but ${attempt} requires the role ${least}: ${ASK}`;
}
