/**
 * An *outsider* is a user or API key that can use a project's open branches, but not its restricted ones. Strata asks
 * about a change of restriction only if an outsider gains or loses by it.
 */
import type { BranchRow, Metadata, SeenPasswordRow } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import { Access } from './access.ts';
import { GRANT_PREFIX, knowledgeFrom } from './known-passwords.ts';
import { isStrict, originalsOf } from './restriction.ts';
import { mayConnect, nameOfKey } from './seen-passwords.ts';
import { isWithdrawnEverywhere, withdrawPassword } from './withdrawn-passwords.ts';

export function hasOutsiders(metadata: Metadata, projectId: string): boolean {
  const members = db.selectFrom('members').select('role').where('project_id', '=', projectId);
  const keys = db.selectFrom('api_keys').select('id').where('project_id', '=', projectId);
  return (
    metadata.has(members.where('role', '=', lit('developer'))) || metadata.has(keys.where('scope', '=', lit('all')))
  );
}

/** Returns true if an outsider owns the branch, can log in to it, or has it as the base for its work. */
export function isUsedByOutsider(metadata: Metadata, branch: BranchRow): boolean {
  if (isOwnedByOutsider(metadata, branch) || rolesKnownToOutsiders(metadata, branch).length > 0) return true;
  if (hasPersonalLoginOfOutsider(metadata, branch)) return true;
  if (metadata.has(db.selectFrom('api_keys').select('id').where('sandbox_branch_id', '=', branch.id))) return true;
  const settings = JSON.parse(metadata.byId('projects', branch.project_id)!.settings) as Record<string, unknown>;
  return settings['development_base_id'] === branch.id && hasOutsiders(metadata, branch.project_id);
}

/** Returns the names of the login roles whose password an outsider or a former holder has seen, or may have set. */
export function rolesKnownToOutsiders(metadata: Metadata, branch: BranchRow): string[] {
  const { passwords } = knowledgeFrom(metadata, recordsOfOutsiders(metadata, branch));
  const logins = passwords.flatMap((each) => each.logins).filter((login) => login.branch.id === branch.id);
  return logins.map(({ role }) => role.name);
}

/**
 * Withdraws the passwords that an outsider knows, and that open no role at present. No application uses them, but a
 * restore or `ALTER ROLE … LOGIN` would make them valid again.
 */
export function withdrawDormantPasswords(metadata: Metadata, branch: BranchRow): void {
  for (const { verifier, logins } of knowledgeFrom(metadata, recordsOfOutsiders(metadata, branch)).passwords) {
    if (logins.length === 0 && !verifier.startsWith(GRANT_PREFIX))
      withdrawPassword(metadata, branch.project_id, verifier);
  }
}

function hasPersonalLoginOfOutsider(metadata: Metadata, branch: BranchRow): boolean {
  return recordsOfOutsiders(metadata, branch).some(
    ({ scram_verifier: grant }) =>
      grant.startsWith(GRANT_PREFIX) && !isWithdrawnEverywhere(metadata, branch.project_id, grant),
  );
}

/** Returns the records of the branch's passwords and personal logins that outsiders and former holders have had. */
function recordsOfOutsiders(metadata: Metadata, branch: BranchRow): SeenPasswordRow[] {
  const verifiers = db.selectFrom('roles').select('scram_verifier').where('branch_id', '=', branch.id);
  const seen = metadata.all(
    db
      .selectFrom('seen_passwords')
      .selectAll()
      .where('project_id', '=', branch.project_id)
      .where((eb) => eb('branch_id', '=', branch.id).or('scram_verifier', 'in', verifiers)),
  );
  if (seen.length === 0) return [];
  const restricted = { ...branch, restricted: 1 };
  const users = metadata.all(db.selectFrom('users').selectAll());
  const keys = metadata.all(db.selectFrom('api_keys').selectAll());
  const withdrawn = db.selectFrom('withdrawn_passwords').select('kept_on').where('project_id', '=', branch.project_id);
  return seen.filter(({ user_name: holder, scram_verifier: verifier }) => {
    const user = users.find(({ name }) => name.toLowerCase() === holder);
    if (user !== undefined) return !mayConnect(metadata, user, restricted);
    if (!holder.includes(' ')) return true; // A removed user.
    const key = keys.find(({ id }) => nameOfKey(id) === holder);
    if (key !== undefined && !new Access(metadata, key).may('branch.connect', restricted)) return true;
    // The end of a key withdraws its passwords. The end of a session does not, and its user has a record too.
    const mayHaveEnded = key === undefined || key.expires_at !== null;
    return mayHaveEnded && metadata.has(withdrawn.where('scram_verifier', '=', verifier));
  });
}

/**
 * A branch that a maintainer restricts keeps its passwords, unless its owner may no longer connect. A receiver of
 * restricted rows loses them. If the origin of its rows `wasOpen` until now, it loses them only if an outsider uses it.
 */
export function losesPasswords(metadata: Metadata, branch: BranchRow, wasOpen = (_id: string) => false): boolean {
  if (!isStrict(metadata, branch.project_id) || branch.is_default === 1) return false;
  const origins = originalsOf(metadata, branch).flatMap((row) => row.restricted_by ?? []);
  if (origins.length === 0) return isOwnedByOutsider(metadata, branch);
  return !origins.every(wasOpen) || isUsedByOutsider(metadata, branch);
}

function isOwnedByOutsider(metadata: Metadata, branch: BranchRow): boolean {
  if (branch.owner_key_id !== null) return true;
  if (branch.owner_user_id === null) return false;
  const owner = metadata.byId('users', branch.owner_user_id);
  return owner === undefined || !mayConnect(metadata, owner, { ...branch, restricted: 1 });
}
