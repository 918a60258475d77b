/**
 * Works out what a user or an API key can still do in Postgres after losing access. Beyond the passwords that it has
 * seen, it may have set passwords with SQL, and it may have sessions whose password has been reset since.
 */
import { isDiscarded } from '../../postgres/auth/passwords.ts';
import type { BranchRow, Metadata, RoleRow, SeenPasswordRow } from '../metadata/metadata.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import { isWithdrawn, isWithdrawnEverywhere, withdrawPassword } from './withdrawn-passwords.ts';

/** The name in the records of seen passwords for those that Strata has read from Postgres. No user can have it. */
const CATALOG = 'catalog read';

/** Begins the name of a grant (personal-logins.ts), which stands in the records in place of a verifier. */
export const GRANT_PREFIX = 'personal login ';

export interface Holder {
  /** The name in the records of seen passwords. */
  readonly name: string;
  /** Returns true if the holder keeps its access to the branch. */
  readonly keeps?: (branch: BranchRow) => boolean;
}

export interface Login {
  readonly branch: BranchRow;
  readonly role: RoleRow;
}

export interface KnownPassword {
  readonly projectId: string;
  readonly verifier: string;
  /** The roles of users' branches, including deleted branches, that the password opens. */
  readonly logins: readonly Login[];
  /** True if the holder has not seen the password, but may have set it with SQL. */
  readonly isPresumed: boolean;
}

export interface Knowledge {
  readonly passwords: readonly KnownPassword[];
  /** The roles whose password has changed while a compute of their branch kept running. */
  readonly sessions: readonly Login[];
}

const rolesWith = prepared((verifier: Parameter<string>) =>
  db.selectFrom('roles').selectAll().where('scram_verifier', '=', verifier).where('can_log_in', '=', lit(1)),
);

const rolesOf = prepared((branchId: Parameter<string>) =>
  db.selectFrom('roles').selectAll().where('branch_id', '=', branchId),
);

const loginRolesOf = prepared((branchId: Parameter<string>) =>
  db.selectFrom('roles').selectAll().where('branch_id', '=', branchId).where('can_log_in', '=', lit(1)),
);

const storedPassword = prepared((projectId: Parameter<string>, verifier: Parameter<string>) =>
  db
    .selectFrom('passwords')
    .select('role_name')
    .where('project_id', '=', projectId)
    .where('scram_verifier', '=', verifier),
);

/** Returns true for a password that Strata has not generated, or has not stored. */
export function mayBeSetWithSql(metadata: Metadata, projectId: string, verifier: string): boolean {
  return verifier !== '' && !isDiscarded(verifier) && !metadata.has(storedPassword(projectId, verifier));
}

/**
 * Call it when a password stops opening a role of the branch, because a restore can bring it back. If it was set with
 * SQL, each holder that could run SQL in the branch at that time is recorded as knowing it.
 */
export function recordFormerPassword(metadata: Metadata, branch: BranchRow, role: RoleRow): void {
  const { id, project_id: projectId } = branch;
  if (branch.kind !== 'branch' || !mayBeSetWithSql(metadata, projectId, role.scram_verifier)) return;
  const ofBranch = db
    .selectFrom('seen_passwords')
    .selectAll()
    .where('project_id', '=', projectId)
    .where('branch_id', '=', id);
  const holders = metadata
    .all(ofBranch.where('seen_at', '<=', role.updated_at))
    .filter((seen) => !isWithdrawnEverywhere(metadata, projectId, seen.scram_verifier));
  const read = { user_name: CATALOG, project_id: projectId, branch_id: null, seen_at: role.updated_at };
  for (const seen of [read, ...holders]) {
    const row = { ...seen, scram_verifier: role.scram_verifier };
    metadata.run(
      db
        .insertInto('seen_passwords')
        .values(row)
        .onConflict((conflict) => conflict.doNothing()),
    );
  }
}

/**
 * Call it with the passwords of an earlier state of the branch. One that Strata has never read existed only between two
 * reads, so it is withdrawn if any holder has lost access to the branch.
 */
export function withdrawUnread(metadata: Metadata, branch: BranchRow, verifiers: readonly string[]): void {
  const { id, project_id: projectId } = branch;
  const seen = db.selectFrom('seen_passwords').select('scram_verifier').where('project_id', '=', projectId);
  const withdrawn = db.selectFrom('withdrawn_passwords').select('scram_verifier').where('project_id', '=', projectId);
  // A record without a time can be of any branch.
  const ofBranch = seen.where((eb) => eb('branch_id', '=', id).or('seen_at', 'is', null));
  if (branch.kind !== 'branch' || !metadata.has(ofBranch.where('scram_verifier', 'in', withdrawn))) return;
  for (const verifier of verifiers.filter((each) => mayBeSetWithSql(metadata, projectId, each))) {
    const roles = db.selectFrom('roles').select('name').where('scram_verifier', '=', verifier);
    const isRead = metadata.has(roles) || metadata.has(seen.where('scram_verifier', '=', verifier));
    if (!isRead) withdrawPassword(metadata, projectId, verifier);
  }
}

/** Omits the passwords that are already withdrawn everywhere. Without `projectIds`, all projects are included. */
export function knowledgeOf(metadata: Metadata, holder: Holder, projectIds?: readonly string[]): Knowledge {
  const seen = metadata
    .all(db.selectFrom('seen_passwords').selectAll().where('user_name', '=', holder.name.toLowerCase()))
    .filter((row) => projectIds?.includes(row.project_id) ?? true);
  return knowledgeFrom(metadata, seen, holder.keeps);
}

/** Like `knowledgeOf`, for a holder with these records. */
export function knowledgeFrom(
  metadata: Metadata,
  records: readonly SeenPasswordRow[],
  keeps: Holder['keeps'] = () => false,
): Knowledge {
  const seen = records.filter((row) => !isWithdrawnEverywhere(metadata, row.project_id, row.scram_verifier));
  const passwords = new Map<string, KnownPassword>();
  const sessions: Login[] = [];
  /** The time from which the holder could run SQL in each branch. */
  const reached = new Map<string, number>();
  for (const { project_id: projectId, scram_verifier: verifier, branch_id: shownId, seen_at: seenAt } of seen) {
    const logins = loginsWith(metadata, projectId, verifier);
    const shown = metadata.byId('branches', shownId);
    const opened = [...logins.map(({ branch }) => branch), ...(shown === undefined ? [] : [shown])];
    const lost = opened.filter((branch) => !keeps(branch));
    if (opened.length > 0 && lost.length === 0) continue;
    const isPresumed = shownId === null && mayBeSetWithSql(metadata, projectId, verifier);
    passwords.set(verifier, { projectId, verifier, logins, isPresumed });
    for (const { id } of lost) reached.set(id, Math.min(reached.get(id) ?? Infinity, seenAt ?? 0));
    // The proxy ends the sessions of a personal login.
    if (verifier.startsWith(GRANT_PREFIX)) continue;
    if (shown !== undefined && lost.includes(shown) && !logins.some(({ branch }) => branch.id === shown.id))
      sessions.push(...changedWhileRunning(metadata, shown));
  }
  for (const [branchId, sinceMs] of reached) {
    const { project_id: projectId } = metadata.byId('branches', branchId)!;
    // A role that cannot log in keeps its password, which ALTER ROLE or a restore makes valid again.
    for (const { scram_verifier: verifier, can_log_in: canLogIn, updated_at: setAt } of metadata.all(
      rolesOf(branchId),
    )) {
      if (passwords.has(verifier) || !mayBeSetWithSql(metadata, projectId, verifier)) continue;
      // A password that any branch had before that time is not the holder's work.
      if (setAt < sinceMs || metadata.all(rolesWith(verifier)).some((role) => role.updated_at < sinceMs)) continue;
      const logins = loginsWith(metadata, projectId, verifier);
      if (logins.length > 0 || canLogIn === 0)
        passwords.set(verifier, { projectId, verifier, logins, isPresumed: true });
    }
  }
  return { passwords: [...passwords.values()], sessions };
}

function loginsWith(metadata: Metadata, projectId: string, verifier: string): Login[] {
  return metadata.all(rolesWith(verifier)).flatMap((role) => {
    const branch = metadata.byId('branches', role.branch_id)!;
    const isUsers = branch.project_id === projectId && branch.kind === 'branch';
    return isUsers && !isWithdrawn(metadata, branch, verifier) ? { branch, role } : [];
  });
}

function changedWhileRunning(metadata: Metadata, branch: BranchRow): Login[] {
  const endpoints = db.selectFrom('endpoints').select('started_at').where('branch_id', '=', branch.id);
  const startedMs = Math.min(
    ...metadata.all(endpoints.where('state', '=', 'active')).map((row) => row.started_at ?? 0),
  );
  return metadata.all(loginRolesOf(branch.id)).flatMap((role) => (role.updated_at > startedMs ? { branch, role } : []));
}
