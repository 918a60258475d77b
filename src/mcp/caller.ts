/**
 * The caller of one MCP tool: its API key's privileges, and the projects and branches that it names. The API decides
 * what the key may do. On top of that, tools write only to the caller's own branches, so that a key with wider rights
 * than a sandbox key does not change production by accident.
 */
import { refusal } from '../api/access/branch-rules.ts';
import { type Action, decide, type Principal } from '../api/access/policy.ts';
import type { ApiClient } from '../api/client/api-client.ts';
import { lookUpBranchOrDefault } from '../api/client/lookup.ts';
import type { Branch } from '../api/v2/branches.ts';
import { allows } from '../api/v2/client-helpers.ts';
import type { Project } from '../api/v2/projects.ts';
import { Refusal } from './replies.ts';

/** How the MCP server reaches the platform. */
export interface PlatformAccess {
  /** A client of the API, with the caller's key. */
  readonly api: ApiClient;
  /** Inside the platform, a client for connection strings that the caller never sees. */
  readonly unseenApi?: ApiClient;
  /** The host name by which the MCP client reaches the platform. Undefined if both are on the same machine. */
  readonly remoteHost?: string | undefined;
  /** The user's variables, which can ask for a stricter verification of SQL sessions. Absent inside the platform. */
  readonly environment?: NodeJS.ProcessEnv;
  /** The MCP client's IP address. It is set only if the MCP server runs inside the platform. */
  readonly clientAddress?: string;
  /** True for a private platform that only MCP clients use. All of its branches count as the caller's own. */
  readonly isPrivate?: boolean;
  /** Returns the project for calls that name none. The default is the only project. */
  readonly defaultProject?: () => Promise<Project>;
}

export interface BranchArguments {
  readonly projectId?: string | undefined;
  readonly branchId?: string | undefined;
}

export interface Target {
  readonly project: Project;
  readonly branch: Branch;
}

const PROJECTS_MAX = 400;
/** The tools that work only on the caller's own branches, and the operation that the branch must allow. */
const NEEDS = {
  delete_branch: 'delete',
  reset_from_parent: 'restore',
  create_checkpoint: 'restore',
  rollback_to_checkpoint: 'restore',
  get_connection_string: 'connect',
  request_merge: 'write',
  revert_commit: 'revert',
} as const;

/**
 * Throws if the branch's rows are restricted, unless the project lets developers branch from it. This applies even to a
 * maintainer, because the model's provider would see the rows, and every developer could read a temporary copy.
 */
export function assertCopyable(target: Target): void {
  if (isCopyable(target)) return;
  throw new Refusal('The rows of this branch are restricted. Call create_branch with schemaOnly, and work there.');
}

function isCopyable({ project, branch }: Target): boolean {
  return branch.restricted !== true || project.restricted_branching === 'developers';
}

export class Caller {
  readonly platform: PlatformAccess;
  readonly api: ApiClient;
  readonly principal: Principal;
  /** Aborts when the client cancels the call or disconnects. */
  readonly signal: AbortSignal;

  constructor(platform: PlatformAccess, principal: Principal, signal: AbortSignal) {
    this.platform = platform;
    this.api = platform.api;
    this.principal = principal;
    this.signal = signal;
  }

  /** Finds a project by ID or name. */
  async project(wanted: string | undefined): Promise<Project> {
    if (wanted === undefined && this.platform.defaultProject !== undefined) return this.platform.defaultProject();
    const { projects } = await this.api.request('GET /projects', {
      query: { limit: PROJECTS_MAX, search: wanted, lookup: wanted },
    });
    const matching = projects.filter(({ name }) => wanted === undefined || name === wanted);
    const found = projects.find(({ id }) => id === wanted) ?? (matching.length === 1 ? matching[0] : undefined);
    if (found !== undefined) return found;
    const problem = matching.length === 0 ? 'The project does not exist' : 'There are several projects';
    throw new Refusal(`${problem}: pass an ID from list_projects as projectId.`, { projectId: wanted });
  }

  /** Finds a branch by ID or name, or else the default branch. */
  async target({ projectId, branchId }: BranchArguments): Promise<Target> {
    const project = await this.project(projectId);
    return { project, branch: await this.branch(project, branchId) };
  }

  /** Like `target`, for a tool that shows rows. */
  async rowsTarget(wanted: BranchArguments): Promise<Target> {
    const target = await this.target(wanted);
    if (!this.owns(target.branch)) assertCopyable(target);
    return target;
  }

  seesRows(target: Target): boolean {
    return this.owns(target.branch) || isCopyable(target);
  }

  async branch(project: Project, wanted: string | undefined): Promise<Branch> {
    const found = await lookUpBranchOrDefault(this.api, project.id, wanted);
    if (found !== undefined) return found;
    const problem = 'The branch does not exist, or has expired: use one from describe_project, or call create_branch.';
    throw new Refusal(problem, { branch: wanted });
  }

  /** Like `target`, but refuses a branch that the caller does not own, or that does not allow the tool. */
  async ownTarget(wanted: BranchArguments, tool: keyof typeof NEEDS): Promise<Target> {
    const target = await this.target(wanted);
    if (this.owns(target.branch)) {
      const trait = target.branch.refused_operations?.[NEEDS[tool]];
      if (trait === undefined) return target;
      throw new Refusal(`You ${refusal(NEEDS[tool], trait, 'this branch').message}.`, { branch: target.branch.name });
    }
    throw new Refusal(
      'This branch is read-only for you, because it is the default, protected or restricted, or has another owner. ' +
        'Call create_branch, and pass the new branch as branchId. request_merge proposes its changes.',
      { branch: target.branch.name },
    );
  }

  owns({ default: isDefault, protected: isProtected, restricted, owner }: Branch): boolean {
    if (this.platform.isPrivate === true) return true;
    const { sandbox_branch_id: baseId, key_id: keyId, user_id: userId } = this.principal;
    if (isDefault || isProtected || restricted === true) return false;
    if (baseId !== undefined) return owner?.api_key_id === keyId;
    return owner?.api_key_id === undefined && owner?.user_id === userId;
  }

  /** Predicts the API's decision, so that a tool can choose a way that will be allowed. */
  may(action: Action, { project_id: projectId, id, restricted = false, owner }: Branch): boolean {
    const branch = { id, ownerUserId: owner?.user_id, ownerKeyId: owner?.api_key_id };
    return decide(this.principal, action, { projectId, isRestricted: restricted, branch }).outcome === 'allow';
  }

  /** Returns the fields of a branch that an MCP client needs. */
  describe(branch: Branch): object {
    const { id, name, parent_id, expires_at, restricted } = branch;
    const writable = this.owns(branch) && allows(branch, 'write');
    const refused = Object.entries(NEEDS).flatMap(([tool, operation]) => (allows(branch, operation) ? [] : tool));
    const unavailable = this.owns(branch) && refused.length > 0 && { unavailable_tools: refused };
    return { id, name, parent_id, default: branch.default, writable, restricted, expires_at, ...unavailable };
  }
}
