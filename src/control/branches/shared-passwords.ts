/**
 * Finds the branches that accept the same password, and gives them their own. A stored child can have its
 * parent's passwords, and a user can set one branch's password on another with SQL.
 */
import type { Risk } from '../../api/access/risks.ts';
import type { SeenPassword } from '../../api/v2/team/users.ts';
import { StrataError } from '../../base/errors.ts';
import { isDiscarded } from '../../postgres/auth/passwords.ts';
import { keysOfPassword, parseVerifier } from '../../postgres/scram.ts';
import { originalsOf } from '../access/restriction.ts';
import { takeIfAccepted } from '../core/consent.ts';
import { isProductionHome } from '../core/production.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import { isTestBranch } from '../endpoints/isolation.ts';
import { isRemoved } from '../metadata/conditions.ts';
import type { BranchRow, Metadata, RoleRow } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchParts } from './branch-parts.ts';

const COMMAND = 'strata roles separate-passwords';
const NAMES_SHOWN = 5;
/** A user chooses the iteration count of a password that is set with SQL. */
const ITERATIONS_MAX = 100_000;

/** A branch that must give up the passwords of `roles`, because a more important branch has them too. */
interface Sharing {
  readonly branch: BranchRow;
  readonly roles: readonly RoleRow[];
}

/**
 * Discards the shared passwords in all projects, and returns their roles. The default branches keep theirs. So does a
 * protected or followed branch, for which `risks` has a case, unless the request accepts that.
 */
export async function separatePasswords(parts: BranchParts): Promise<{ passwords: SeenPassword[]; risks: Risk[] }> {
  const { context, catalog, endpoints } = parts;
  const { metadata } = context;
  await Promise.all(endpoints.records.active().map(({ branch_id: id }) => endpoints.catalogSync.look(id)));
  const found: Sharing[] = [];
  const risks: Risk[] = [];
  for (const { branch, roles } of await findSharing(parts)) {
    const message =
      `${describe(metadata, branch)} is protected or followed, so it still shares a password: ` +
      'new passwords would make its connection strings stop working';
    const risk = { name: 'accept_new_passwords', subject: branch.id, message } as const;
    if (isProductionHome(branch) && !takeIfAccepted(risk)) risks.push(risk);
    else found.push({ branch, roles });
  }
  for (const { branch, roles } of found) {
    const isOwn = (verifier: string) => roles.every((role) => role.scram_verifier !== verifier);
    const separate = (): void => {
      const current = metadata.byId('branches', branch.id);
      if (current === undefined) return;
      if (originalsOf(metadata, current).length > 1) catalog.detach(branch.id, isOwn);
      else catalog.isolate(branch.id, 'passwords', isOwn);
    };
    // A running compute would still accept the old passwords.
    await endpoints.catalogSync.restoreStopped([branch], () => Promise.resolve(), separate);
  }
  const passwords = found.flatMap(({ branch: { project_id, id, name }, roles }) =>
    roles.map((role) => ({ project_id, branch_id: id, branch_name: name, role_name: role.name })),
  );
  return { passwords, risks };
}

/** Returns the note of `strata doctor` about shared passwords, if there are any. */
export async function sharingAdvice(parts: BranchParts): Promise<string[]> {
  const names = (await findSharing(parts)).map(({ branch }) => describe(parts.context.metadata, branch));
  if (names.length === 0) return [];
  const others = names.length > NAMES_SHOWN ? `, and ${names.length - NAMES_SHOWN} more` : '';
  const problem = 'some branches share a password with another, which a client can reach by omitting its endpoint';
  return [`${problem} (${names.slice(0, NAMES_SHOWN).join(', ')}${others}): run "${COMMAND}"`];
}

/** Throws if a login that does not work on the present default branch would work on `branch` in that role. */
export function rejectSharedDefault(metadata: Metadata, branch: BranchRow): void {
  const { branches, roles } = loginsOf(metadata, branch.project_id);
  for (const group of Map.groupBy(roles, (role) => role.scram_verifier).values()) {
    const holders = group.map((role) => branches.get(role.branch_id)!);
    const other = holders.find(({ id, deleted_at: deletedAt }) => id !== branch.id && deletedAt === null);
    const own = group.find((role) => role.branch_id === branch.id);
    if (own === undefined || other === undefined || holders.some((each) => each.is_default === 1)) continue;
    throw new StrataError(
      'conflict',
      `branch ${branch.name} cannot be the default branch, because it shares the password of role ${own.name} with ` +
        `branch ${other.name}: reset that password, or run "${COMMAND}"`,
    );
  }
}

async function findSharing({ context: { metadata }, catalog }: BranchParts): Promise<Sharing[]> {
  const found: Sharing[] = [];
  for (const { id } of metadata.all(db.selectFrom('projects').select('id'))) {
    const { branches, roles } = loginsOf(metadata, id);
    const branchOf = (role: RoleRow): BranchRow => branches.get(role.branch_id)!;
    const ofDefault = new Map(roles.filter((role) => branchOf(role).is_default === 1).map((role) => [role.name, role]));
    const shared: RoleRow[] = [];
    for (const group of Map.groupBy(roles, (role) => role.scram_verifier).values()) {
      const keeper = group.map(branchOf).reduce((a, b) => (comparePriority(a, b) <= 0 ? a : b));
      const isDefaults = keeper.is_default === 0 && (await haveSamePassword(catalog, ofDefault, group[0]!));
      const mayKeep = (branch: BranchRow) => branch === keeper || [branch, keeper].every(isTestBranch);
      shared.push(...group.filter((role) => isDefaults || !mayKeep(branchOf(role))));
    }
    for (const [branch, ofBranch] of Map.groupBy(shared, branchOf)) found.push({ branch, roles: ofBranch });
  }
  return found;
}

/** Returns the project's branches that clients can reach, now or after a recovery, and their roles with passwords. */
function loginsOf(metadata: Metadata, projectId: string) {
  const ofProject = db.selectFrom('branches').where('project_id', '=', projectId).where('kind', '=', lit('branch'));
  const rows = metadata.all(ofProject.selectAll()).filter((row) => !isRemoved(row) && row.follow_method !== 'physical');
  const branches = new Map(rows.map((row) => [row.id, row]));
  const roles = metadata
    .all(db.selectFrom('roles').selectAll().where('branch_id', 'in', ofProject.select('id')).orderBy('name'))
    .filter(({ branch_id: id, scram_verifier: verifier }) => branches.has(id) && verifier && !isDiscarded(verifier));
  return { branches, roles };
}

/** Sorts first the branch that keeps a shared password. */
function comparePriority(a: BranchRow, b: BranchRow): number {
  const rankOf = (row: BranchRow): number =>
    [row.is_default === 1, isProductionHome(row), row.deleted_at === null, !isTestBranch(row), true].indexOf(true);
  return rankOf(a) - rankOf(b) || a.created_at - b.created_at || a.ancestor_lsn - b.ancestor_lsn;
}

/** A password that was set with SQL has a new salt, so only a stored password can be recognized in it. */
async function haveSamePassword(catalog: Catalog, ofDefault: ReadonlyMap<string, RoleRow>, role: RoleRow) {
  const namesake = ofDefault.get(role.name);
  const password = namesake && catalog.password(role) === undefined ? catalog.password(namesake) : undefined;
  const verifier = parseVerifier(role.scram_verifier);
  if (password === undefined || verifier === undefined || verifier.iterations > ITERATIONS_MAX) return false;
  return (await keysOfPassword(password, verifier)) !== undefined;
}

function describe(metadata: Metadata, { name, project_id: projectId }: BranchRow): string {
  return `branch ${name} of project ${metadata.byId('projects', projectId)!.name}`;
}
