/**
 * Generates a password for a role that has lost an inherited one (endpoints/isolation.ts), when it is first requested.
 * A branch's first start thus computes no verifier, however many roles the branch has.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDiscarded } from '../../postgres/auth/passwords.ts';
import { applicationRoleOf, lacksPassword, type NewRole, prepareRole } from '../endpoints/catalog.ts';
import { lastFollowOf } from '../metadata/follows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { BranchParts } from './branch-parts.ts';

const REPLAY_TIMEOUT_MS = 5_000;
const REPLAY_POLL_MS = 10;

/** Gives a login role a password that Strata can show. The roles of a logically followed source arrive without one. */
export async function providePassword(parts: BranchParts, branch: BranchRow, name: string): Promise<void> {
  const { context, catalog } = parts;
  if (!catalog.storesPasswords(branch.project_id)) return;
  const { scram_verifier: verifier } = catalog.loginRole(branch.id, name);
  if (isDiscarded(verifier) || lastFollowOf(context.metadata, branch.project_id)) await provide(parts, branch, [name]);
}

/**
 * Generates the passwords for the connection strings of a new branch, and returns them. They are then known even if the
 * project stores no passwords.
 */
export function provideLoginPasswords(parts: BranchParts, branch: BranchRow): Promise<NewRole[]> {
  const names = parts.catalog
    .databases(branch.id)
    .flatMap((each) => [each.login_role, applicationRoleOf(each) ?? []].flat());
  return provide(parts, branch, names);
}

async function provide(parts: BranchParts, branch: BranchRow, names: readonly string[]): Promise<NewRole[]> {
  const { context, catalog, endpoints } = parts;
  const lacking = () => catalog.roles(branch.id).filter((role) => names.includes(role.name) && lacksPassword(role));
  const prepared = await Promise.all(lacking().map(({ name }) => prepareRole(name)));
  if (prepared.length === 0) return [];
  const roles = context.metadata.transaction(() => {
    context.operations.locks.check('change', { branchId: branch.id });
    // A concurrent request may have provided a password meanwhile.
    const needed = prepared.filter(({ name }) => lacking().some((role) => role.name === name));
    for (const role of needed) catalog.setPassword(branch, role, true);
    return needed;
  });
  if (endpoints.records.allOfBranch(branch.id).some((endpoint) => !endpoints.lifecycle.isAsleep(endpoint))) {
    await endpoints.catalogSync.applyCatalog(branch);
    for (const role of roles) await reachReplicas(parts, branch, role);
  }
  return roles;
}

/** Waits until the running read replicas accept the password, unless they lag far behind. */
async function reachReplicas({ context, endpoints }: BranchParts, branch: BranchRow, role: NewRole): Promise<void> {
  const deadlineMs = performance.now() + REPLAY_TIMEOUT_MS;
  for (const { id, type, state } of endpoints.records.allOfBranch(branch.id)) {
    if (type !== 'read_only' || state !== 'active') continue;
    while (performance.now() < deadlineMs) {
      const login = await context.computeAdmin.roleLogin(id, role.name, '').catch(() => undefined);
      if (login === undefined || login.verifier === role.verifier) break;
      await sleep(REPLAY_POLL_MS);
    }
  }
}
