/**
 * Finds or creates the database branch of a person's git branch. Its name is `dev/PERSON/GIT_BRANCH`, so the platform
 * holds the whole mapping, and no git branch can name production.
 */
import { createHash, randomBytes } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import type { Principal } from '../../api/access/policy.ts';
import { lookUpBranch } from '../../api/client/lookup.ts';
import { DEV_BRANCH_ANNOTATION } from '../../api/settings/dev-branches.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { stateDirectory } from '../../base/disk/state-directory.ts';
import { askForBase, developmentBase, isOpenToDevelopers } from '../branches/development-base.ts';
import type { CliContext, ProjectScope } from '../client/context.ts';
import { findBranch } from '../client/entities.ts';
import type { PlatformClient } from '../client/platform.ts';
import type { Worktree } from './git.ts';
import { SETTINGS_FILE } from './settings.ts';

/** Leaves room for the suffix of a backup branch within the API's limit of 256 characters. */
const NAME_LENGTH_MAX = 200;
/** The expiration is extended only by at least this share of the lifetime, so that most switches write nothing. */
const RENEWAL_SHARE = 0.05;

export interface Person {
  readonly name: string;
  readonly principal: Principal;
}

export interface BranchRequest {
  readonly person: Person;
  readonly name: string;
  /** The name or ID of the parent of a new branch. */
  readonly base: string | undefined;
  readonly lifetimeMs: number;
}

/** A personal key identifies its user. Several people may share any other key, so each machine then has a name. */
export async function identify({ environment }: CliContext, api: PlatformClient): Promise<Person> {
  const [{ name }, { principal }] = await Promise.all([
    api.request('GET /users/me'),
    api.request('GET /users/me/access'),
  ]);
  const isPersonal = principal.user_id !== undefined && principal.project_id === undefined;
  const owner = isPersonal ? name : machineName(environment);
  // A sandbox key cannot see the branches of another key.
  return { name: principal.sandbox_branch_id === undefined ? owner : `${owner}-key-${principal.key_id}`, principal };
}

export function branchName(person: Person, gitBranch: string | undefined, { root, gitDirectory }: Worktree): string {
  // No git branch can have ":" in its name.
  const name = `dev/${person.name}/${gitBranch ?? `detached:${basename(root)}-${shortHash(gitDirectory)}`}`;
  return name.length <= NAME_LENGTH_MAX ? name : `${name.slice(0, NAME_LENGTH_MAX).toWellFormed()}:${shortHash(name)}`;
}

export function shortHash(text: string): string {
  return createHash('sha256').update(text).digest('hex').slice(0, 8);
}

/** Returns the branch, and its base if it is new. */
export async function openOwnBranch(
  context: CliContext,
  scope: ProjectScope,
  request: BranchRequest,
): Promise<{ readonly branch: Branch; readonly base?: Branch }> {
  const find = () => lookUpBranch(scope.api, scope.project.id, request.name);
  let branch = await find();
  if (branch === undefined) {
    try {
      return await create(context, scope, request);
    } catch (error) {
      // The hook may have created the branch meanwhile.
      branch = error instanceof CliError && error.code === 'CONFLICT' ? await find() : undefined;
      if (branch === undefined) throw error;
    }
  }
  assertOwn(branch, request.person);
  await assertOwnPassword(scope.api, branch);
  await warnOfOtherBase(context, scope, branch, request);
  return { branch: await renew(context, scope, branch, request) };
}

/** The base may have been set after the branch was created, which may therefore have production's rows. */
async function warnOfOtherBase(
  { printError }: CliContext,
  { api, project }: ProjectScope,
  branch: Branch,
  request: BranchRequest,
): Promise<void> {
  const isSandbox = request.person.principal.sandbox_branch_id !== undefined;
  const wanted = request.base ?? (isSandbox ? undefined : project.settings.development_base_id);
  if (typeof wanted !== 'string' || wanted === branch.parent_id) return;
  const base = await lookUpBranch(api, project.id, wanted);
  if (base === undefined) return printError(`warning: the base ${wanted} does not exist, so new branches will fail`);
  // A branch can be stacked on other dev branches.
  for (let each: Branch | undefined = branch; each?.name.startsWith('dev/');) {
    if (each.id === base.id || each.parent_id === base.id) return;
    each = await lookUpBranch(api, project.id, each.parent_id);
    // A restore of the base leaves its children with a backup.
    if (each?.name.startsWith(`${base.name}_old_`)) return;
  }
  const next = `to discard its data and start from there, run "strata branches delete ${branch.name}" and "strata dev"`;
  printError(`warning: branch ${branch.name} exists with another parent than ${base.name}: ${next}`);
}

function assertOwn(branch: Branch, { principal }: Person): void {
  const isProduction = branch.default || branch.protected || branch.restricted || branch.follow_method !== undefined;
  if (!isProduction && branch.owner?.user_id === principal.user_id) return;
  const problem = isProduction
    ? 'is a default, protected or restricted branch'
    : `belongs to ${branch.owner?.name ?? 'an admin'}`;
  throw new CliError(`branch ${branch.name} ${problem}: rename that branch, or use another git branch`, 1, {
    code: 'CONFLICT',
  });
}

/** A branch without an owner has its parent's passwords, unless `strata dev` has created it. */
async function assertOwnPassword(api: PlatformClient, branch: Branch): Promise<void> {
  if (branch.owner !== undefined) return;
  const { annotation } = await api.request('GET /projects/:project/branches/:branch', branchParams(branch));
  if (DEV_BRANCH_ANNOTATION in annotation.value) return;
  const problem = `"strata dev" did not create branch ${branch.name}, so it may have the password of its parent`;
  throw new CliError(`${problem}: rename it, and name it in --parent to keep its data`, 1, { code: 'CONFLICT' });
}

async function create(context: CliContext, scope: ProjectScope, request: BranchRequest) {
  const { api, project } = scope;
  const { principal } = request.person;
  const named = await findBranch(api, project, request.base);
  const isChosen = request.base !== undefined || principal.sandbox_branch_id !== undefined;
  const base = isChosen ? named : await developmentBase(scope, named);
  // This also applies to maintainers, because a checkout must not copy production's rows to an open branch.
  if (!isOpenToDevelopers(project, base)) {
    const next = `set "base" in ${SETTINGS_FILE} to a masked or schema-only branch, or ${askForBase(project)}`;
    throw new CliError(`branch ${base.name} is restricted: ${next}`, 1, { code: 'FORBIDDEN' });
  }
  const lifetimeMs = Math.min(request.lifetimeMs, (principal.branch_ttl_seconds ?? Infinity) * 1000);
  const expiresAt = await expiry(context, scope, base, { ...request, lifetimeMs });
  const { branch } = await api.request('POST /projects/:project/branches', {
    project: project.id,
    body: {
      branch: { name: request.name, parent_id: base.id, expires_at: expiresAt },
      endpoints: [{ type: 'read_write' }],
      annotation_value: { [DEV_BRANCH_ANNOTATION]: 'true' },
    },
  });
  if (principal.sandbox_branch_id !== undefined) {
    context.printError(`note: with a sandbox key, ${branch.name} expires at ${expiresAt}, even if it is in use`);
  }
  return { branch, base };
}

/** Extends the expiration. A sandbox key may not, and a branch that was set to never expire stays so. */
async function renew(
  context: CliContext,
  scope: ProjectScope,
  branch: Branch,
  request: BranchRequest,
): Promise<Branch> {
  const { api } = scope;
  const { lifetimeMs, person } = request;
  if (branch.expires_at === undefined || person.principal.sandbox_branch_id !== undefined) return branch;
  const untilMs = context.now() + lifetimeMs;
  if (untilMs - Date.parse(branch.expires_at) < RENEWAL_SHARE * lifetimeMs) return branch;
  const expiresAt = await expiry(context, scope, await lookUpBranch(api, branch.project_id, branch.parent_id), request);
  if (Date.parse(expiresAt) <= Date.parse(branch.expires_at)) return branch;
  const body = { branch: { expires_at: expiresAt } };
  return (await api.request('PATCH /projects/:project/branches/:branch', { ...branchParams(branch), body })).branch;
}

/** Returns the expiration for a child of `parent`, which it cannot outlive. An own parent is renewed first. */
async function expiry(
  context: CliContext,
  scope: ProjectScope,
  parent: Branch | undefined,
  request: BranchRequest,
): Promise<string> {
  const { person, lifetimeMs } = request;
  const untilMs = context.now() + lifetimeMs;
  if (parent?.expires_at === undefined) return new Date(untilMs).toISOString();
  const isOwn = parent.name.startsWith(`dev/${person.name}/`) && parent.owner?.user_id === person.principal.user_id;
  const limit = (isOwn ? await renew(context, scope, parent, request) : parent).expires_at!;
  if (!isOwn && untilMs - Date.parse(limit) >= RENEWAL_SHARE * lifetimeMs) {
    const next = 'extend that with "strata branches set-expiration"';
    context.printError(`warning: ${request.name} expires with branch ${parent.name} at ${limit}: ${next}`);
  }
  return new Date(Math.min(untilMs, Date.parse(limit))).toISOString();
}

/** The name is random and stored, because a laptop's host name changes with its network. */
function machineName(environment: NodeJS.ProcessEnv): string {
  const path = join(stateDirectory(environment), 'dev-name');
  const stored = existsSync(path) ? readFileSync(path, 'utf8').trim() : '';
  if (stored !== '') return stored;
  const user = (environment['USER'] || environment['USERNAME'] || 'user').replace(/[^\w.-]/g, '-');
  const name = `${user}-${randomBytes(3).toString('hex')}`;
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  writeFileSync(path, `${name}\n`, { flush: true });
  return name;
}
