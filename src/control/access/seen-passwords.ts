/**
 * Records which role passwords each user and API key has been shown, so that they can be rotated when access ends.
 *
 * A record names the password by its SCRAM verifier, and not by its branch, because a branch inherits its parent's
 * passwords. It names the user by name, and outlives the user. It is deleted only with its project, because a restore
 * or a point-in-time branch can bring back an old password.
 *
 * A key's records have the name `key ID`, which no user can have. The key in the data directory gets its records only
 * when it is revoked, for all passwords, so that a single user's requests need no extra writes.
 *
 * Invariant: the record is durable before the response that contains the password is sent.
 */
import { randomUUID } from 'node:crypto';
import type { FastifyInstance, FastifyRequest } from 'fastify';
import { decide } from '../../api/access/policy.ts';
import type { SeenPassword } from '../../api/v2/team/users.ts';
import { type Access, resourceOf } from './access.ts';
import { isFileKey, lastingKeyOf } from '../core/api-keys.ts';
import type { ControlContext } from '../core/context.ts';
import { PasswordTrace } from '../core/password-trace.ts';
import type { BranchRow, Metadata, UserRow } from '../metadata/metadata.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import { isWithdrawn } from './withdrawn-passwords.ts';

/** The header of a request whose response stays inside this process. Its name is a secret, so no client can send it. */
export const UNSEEN = `strata-${randomUUID()}`;

const recordsOf = (userName: Parameter<string>) =>
  db.selectFrom('seen_passwords').select('project_id').where('user_name', '=', userName);
const anyRecordOf = prepared(recordsOf);
const recordOf = prepared((userName: Parameter<string>, verifier: Parameter<string>) =>
  recordsOf(userName).where('scram_verifier', '=', verifier),
);
const branchesWith = prepared((verifier: Parameter<string>) =>
  db
    .selectFrom('roles')
    .innerJoin('branches', 'branches.id', 'roles.branch_id')
    .select(['branches.id', 'branches.project_id'])
    .where('scram_verifier', '=', verifier)
    .where('branches.kind', '=', lit('branch'))
    .orderBy('branches.created_at'),
);

/**
 * Adds API hooks that record which role passwords appear in any route's response. The request's API key and its owner
 * are recorded as having seen those passwords.
 */
export function recordSeenPasswords(api: FastifyInstance, { metadata, now }: ControlContext): void {
  const traces = new WeakMap<FastifyRequest, PasswordTrace>();
  api.addHook('preHandler', (request, _reply, done) => {
    if (isFileKey(request.access.key) || UNSEEN in request.headers) return done();
    const trace = new PasswordTrace();
    traces.set(request, trace);
    trace.run(done);
  });
  api.addHook('onSend', (request, _reply, payload, done) => {
    const verifiers = traces.get(request)?.end(typeof payload === 'string' ? payload : '') ?? [];
    const { project } = request.params as { readonly project?: string };
    const unrecorded = verifiers.flatMap((verifier) => {
      return unrecordedNames(metadata, request.access, verifier).map((name) => ({ name, verifier }));
    });
    if (unrecorded.length > 0) record(metadata, unrecorded, now(), project);
    done();
  });
}

/**
 * Lists the roles that still have a password that the user has seen. If `projectIds` is undefined, all projects are
 * included.
 */
export function seenPasswords(metadata: Metadata, userName: string, projectIds?: readonly string[]): SeenPassword[] {
  const rows = metadata.all(
    db
      .selectFrom('seen_passwords as seen')
      .innerJoin('projects', 'projects.id', 'seen.project_id')
      .innerJoin('branches', 'branches.project_id', 'seen.project_id')
      .innerJoin('roles', (join) =>
        join.onRef('roles.branch_id', '=', 'branches.id').onRef('roles.scram_verifier', '=', 'seen.scram_verifier'),
      )
      .select(['branches.project_id', 'roles.branch_id', 'branches.name as branch_name', 'roles.name as role_name'])
      .select('seen.scram_verifier as verifier')
      .where('seen.user_name', '=', userName.toLowerCase())
      .where('roles.can_log_in', '=', lit(1))
      .where('projects.deleted_at', 'is', null)
      .where('branches.deleted_at', 'is', null)
      .where('branches.kind', '=', lit('branch'))
      .orderBy('branches.project_id')
      .orderBy('branches.name')
      .orderBy('roles.name'),
  );
  return rows.flatMap(({ verifier, ...row }) => {
    const isAsked = projectIds?.includes(row.project_id) ?? true;
    return isAsked && !isWithdrawn(metadata, metadata.byId('branches', row.branch_id)!, verifier) ? row : [];
  });
}

/** Like `seenPasswords`, but only for the branches to which the user's current roles give no passwords. */
export function withdrawnPasswords(metadata: Metadata, user: UserRow, projectIds?: readonly string[]): SeenPassword[] {
  const passwords = seenPasswords(metadata, user.name, projectIds);
  return passwords.filter(({ branch_id: id }) => !mayConnect(metadata, user, metadata.byId('branches', id)!));
}

export function mayConnect(metadata: Metadata, user: UserRow, branch: BranchRow): boolean {
  if (user.is_suspended === 1) return false;
  const memberships = metadata.all(db.selectFrom('members').selectAll().where('user_id', '=', user.id));
  const projects = Object.fromEntries(memberships.map(({ project_id: id, role }) => [id, role]));
  const principal = { user_id: user.id, is_admin: user.is_admin === 1, projects, key_id: 0, scope: 'all' } as const;
  return decide(principal, 'branch.connect', resourceOf(metadata, branch)).outcome === 'allow';
}

/** Lists the roles that still have a password that an API key has seen, and that the caller may reset. */
export function passwordsOfKey(metadata: Metadata, keyId: number, access: Access): SeenPassword[] {
  const passwords = seenPasswords(metadata, nameOfKey(keyId));
  return passwords.filter(({ branch_id: id }) => access.may('branch.connect', metadata.byId('branches', id)!));
}

/** Records that an API key has seen every current password. */
export function recordAllPasswords(metadata: Metadata, keyId: number): void {
  const roles = db.selectFrom('roles').innerJoin('branches', 'branches.id', 'roles.branch_id');
  const all = roles.select(['project_id', 'scram_verifier']).distinct().where('scram_verifier', '<>', lit(''));
  const name = nameOfKey(keyId);
  metadata.transaction(() => {
    for (const each of metadata.all(all)) {
      if (!metadata.has(recordOf(name, each.scram_verifier)))
        metadata.insert('seen_passwords', { ...each, user_name: name, branch_id: null, seen_at: null });
    }
  });
}

/** Records passwords that a holder may have set, so that a later rotation finds them. */
export function recordKnown(
  metadata: Metadata,
  holder: string,
  nowMs: number,
  passwords: readonly { readonly projectId: string; readonly verifier: string }[],
): void {
  const name = holder.toLowerCase();
  for (const { projectId, verifier } of passwords) {
    if (metadata.has(recordOf(name, verifier))) continue;
    const row = { user_name: name, project_id: projectId, scram_verifier: verifier };
    metadata.insert('seen_passwords', { ...row, branch_id: null, seen_at: nowMs });
  }
}

/** Records that the caller has been shown a personal login to the branch (personal-logins.ts). */
export function recordGrant(metadata: Metadata, access: Access, branch: BranchRow, grant: string, nowMs: number): void {
  const row = { project_id: branch.project_id, scram_verifier: grant, branch_id: branch.id, seen_at: nowMs };
  for (const name of unrecordedNames(metadata, access, grant))
    metadata.insert('seen_passwords', { ...row, user_name: name });
}

/** Returns true if a user of this name has ever seen a password of an existing project. */
export function hasSeenPasswords(metadata: Metadata, userName: string): boolean {
  return metadata.has(anyRecordOf(userName.toLowerCase()));
}

export function nameOfKey(id: number): string {
  return `key ${id}`;
}

function unrecordedNames(metadata: Metadata, { key, user }: Access, verifier: string): string[] {
  const keyIds = new Set([key.id, lastingKeyOf(metadata, key)?.id ?? key.id]);
  const names = [...[...keyIds].map(nameOfKey), ...(user === undefined ? [] : [user.name.toLowerCase()])];
  return names.filter((name) => !metadata.has(recordOf(name, verifier)));
}

/**
 * Records who has seen the passwords with these SCRAM verifiers. `projectId` is undefined if the request's path
 * names no project, as when a project is created. The project is then looked up by verifier.
 */
function record(
  metadata: Metadata,
  seen: readonly { name: string; verifier: string }[],
  nowMs: number,
  projectId?: string,
): void {
  metadata.transaction(() => {
    for (const { name, verifier } of seen) {
      const branches = metadata.all(branchesWith(verifier));
      const branch = branches.find((row) => row.project_id === (projectId ?? row.project_id));
      const id = projectId ?? branch?.project_id;
      if (id === undefined) continue;
      const shown = { branch_id: branch?.id ?? null, seen_at: nowMs };
      metadata.insert('seen_passwords', { user_name: name, project_id: id, scram_verifier: verifier, ...shown });
    }
  });
}
