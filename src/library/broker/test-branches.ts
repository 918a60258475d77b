/**
 * The branches that a broker creates in one project. All of them expire, so a process that dies leaves nothing behind
 * permanently. A *held* branch has its expiry renewed until it is deleted or retained.
 */
import type { Principal } from '../../api/access/policy.ts';
import { lookUpBranchOrDefault } from '../../api/client/lookup.ts';
import { firstFailure } from '../../api/client/operation-polling.ts';
import { TEST_BRANCH_ANNOTATION as MARK } from '../../api/settings/dev-branches.ts';
import type { Branch, BranchCreated } from '../../api/v2/branches.ts';
import type { RowDifference } from '../../api/v2/diffs.ts';
import type { Operation } from '../../api/v2/operations.ts';
import { StrataError } from '../../base/errors.ts';
import type { Api } from './api.ts';
import { sleep } from './clock.ts';
import type { BrokerHost, Database } from './session.ts';

export const HOUR_MS = 3_600_000;
/**
 * Lifetime of a test branch whose expiry this process keeps renewing. It is long because a process paused in a debugger
 * cannot renew it.
 */
export const HOLD_MS = HOUR_MS;
/**
 * The library owns a branch only if it has both a matching name and the `MARK` annotation. A user can take over a
 * branch by renaming it.
 */
const OWN_NAME = /^test-(template|build|failure|lease|kept)-[0-9a-f]{12}/;
const OPERATION_POLL_MS = 20;
/**
 * The maximum number of test branch deletions in progress. The platform deletes a project's branches one at a time, and
 * each branch's compute keeps running until its turn.
 */
const PENDING_DELETIONS_MAX = 8;
const DIFF_ROWS = 100;

export interface TestBranch extends Branch {
  /**
   * The value of the annotation with which the test library marks its branches. Undefined if the library does not own
   * this branch.
   */
  readonly note: string | undefined;
}

interface Change {
  readonly operations: readonly Operation[];
}

export class TestBranches {
  readonly #api: Api;
  readonly #projectId: string;
  readonly #host: BrokerHost;
  /** Maps the ID of each test branch whose expiry is being renewed to its parent's ID. */
  readonly #held = new Map<string, string>();
  /** Branch deletions that may still be in progress, oldest first. */
  readonly #deletions: Change[] = [];
  #catchingUp: Promise<void> | undefined;
  #renewal: Promise<void> | undefined;
  /** The roles and limits of the API key, once they have been read. */
  #principal: Partial<Principal> | undefined;

  constructor(api: Api, projectId: string, host: BrokerHost) {
    this.#api = api;
    this.#projectId = projectId;
    this.#host = host;
  }

  /** Returns an ID for the user or sandbox key that owns the new branches, or an empty string if they have no owner. */
  async owner(): Promise<string> {
    const { sandbox_branch_id: baseId, key_id: keyId, user_id: userId = '' } = await this.#readPrincipal();
    return baseId === undefined ? userId : `key-${keyId}`;
  }

  async defaultBranch(): Promise<Branch> {
    return (await lookUpBranchOrDefault(this.#api, this.#projectId))!;
  }

  /** Lists the branches whose names contain `search`, including deleted ones that are still recoverable. */
  async list(search = 'test-'): Promise<TestBranch[]> {
    const { branches, annotations } = await this.#api.request('GET /projects/:project/branches', {
      project: this.#projectId,
      query: { include_deleted: true, search },
    });
    return branches.map((branch) => ({
      ...branch,
      note: OWN_NAME.test(branch.name) ? annotations[branch.id]?.value[MARK] : undefined,
    }));
  }

  /**
   * Creates a test branch with an endpoint, and keeps renewing its expiry. Rejects with `conflict` if the name is in
   * use. Without `roleOf`, the connection string has the role that can run migrations.
   */
  async hold(parentId: string, name: string, roleOf?: BrokerHost['roleOf']): Promise<Database> {
    await this.#keepPaceWithDeletions();
    await this.#readPrincipal();
    const created = await this.#expiring(parentId, this.#after(HOLD_MS), (expiry) =>
      this.#api.request('POST /projects/:project/branches', {
        project: this.#projectId,
        body: {
          branch: { parent_id: parentId, name, expires_at: expiry, temporary: true },
          endpoints: [{ type: 'read_write' }],
          annotation_value: { [MARK]: '' },
        },
        accepted: this.#host.acceptance ?? {},
      }),
    );
    const { id } = created.branch;
    this.#held.set(id, parentId);
    try {
      return { id, name, endpointId: created.endpoints[0]!.id, url: await this.#urlOf(created, roleOf) };
    } catch (error) {
      await this.delete(id);
      throw error;
    }
  }

  /**
   * Leaves a message for other test processes. The message is stored as the annotation of a new branch, which has no
   * endpoint and expires after `lifetimeMs`.
   */
  async leaveNote(name: string, note: string, lifetimeMs: number): Promise<void> {
    const branch = { name, expires_at: this.#after(lifetimeMs), temporary: true };
    await this.#api.request('POST /projects/:project/branches', {
      project: this.#projectId,
      body: { branch, annotation_value: { [MARK]: note } },
      accepted: this.#host.acceptance ?? {},
    });
  }

  /** Extends the expiry of all test branches that are in use. Never rejects, because the next renewal retries. */
  async renewHeld(): Promise<void> {
    for (const id of this.#held.keys()) {
      this.#renewal = this.#update(id, { expires_at: this.#after(HOLD_MS) }).catch(() => {});
      await this.#renewal;
    }
  }

  /** Stops renewing the branch's expiry, and gives the branch a new name and lifetime. */
  async retain(id: string, name: string, lifetimeMs: number): Promise<void> {
    const parentId = this.#held.get(id);
    this.#held.delete(id);
    await this.#renewal; // An expiry renewal that is in flight must not overwrite the branch's new lifetime.
    const latest = this.#after(lifetimeMs, await this.#sandboxAgeMs(id));
    await this.#expiring(parentId, latest, (expiry) => this.#update(id, { name, expires_at: expiry }));
  }

  rename(id: string, name: string): Promise<void> {
    return this.#update(id, { name });
  }

  /** Deletes a branch permanently. The platform stops the compute and frees the space asynchronously. */
  async delete(id: string): Promise<void> {
    this.#held.delete(id);
    // Deleting a branch that is already deleted returns no response body.
    const deletion: Change | undefined = await this.#api.request('DELETE /projects/:project/branches/:branch', {
      project: this.#projectId,
      branch: id,
      query: { hard_delete: true },
    });
    if (deletion !== undefined) this.#deletions.push(deletion);
  }

  /**
   * Permanently deletes the library's expired branches, which would otherwise stay recoverable and use space for days.
   */
  async purgeExpired(branches: readonly TestBranch[]): Promise<void> {
    const expired = branches.filter(({ note, recovery }) => note !== undefined && recovery?.deletion_method === 'ttl');
    // Ignore a failed deletion, because the next test run tries again.
    for (const { id } of expired) await this.delete(id).catch(() => {});
  }

  async wake({ endpointId }: Database): Promise<void> {
    await this.#finished(
      await this.#api.request('POST /projects/:project/endpoints/:endpoint/start', {
        project: this.#projectId,
        endpoint: endpointId,
      }),
    );
  }

  async suspendWhenIdle({ endpointId }: Database, seconds: number): Promise<void> {
    await this.#api.request('PATCH /projects/:project/endpoints/:endpoint', {
      project: this.#projectId,
      endpoint: endpointId,
      body: { endpoint: { suspend_timeout_seconds: seconds } },
    });
  }

  /**
   * Makes a branch immutable. The clean shutdown stores exact sequence values and statistics, and deleting the endpoint
   * prevents further writes.
   */
  async freeze({ endpointId }: Database): Promise<void> {
    await this.#finished(
      await this.#api.request('POST /projects/:project/endpoints/:endpoint/suspend', {
        project: this.#projectId,
        endpoint: endpointId,
      }),
    );
    await this.#finished(
      await this.#api.request('DELETE /projects/:project/endpoints/:endpoint', {
        project: this.#projectId,
        endpoint: endpointId,
      }),
    );
  }

  diff(id: string): Promise<RowDifference> {
    return this.#api.request('GET /projects/:project/branches/:branch/compare_rows', {
      project: this.#projectId,
      branch: id,
      query: { rows: DIFF_ROWS },
    });
  }

  nowMs(): number {
    return this.#api.nowMs?.() ?? Date.now();
  }

  async #readPrincipal(): Promise<Partial<Principal>> {
    if (this.#principal !== undefined) return this.#principal;
    return (this.#principal = (await this.#api.request('GET /users/me/access')).principal);
  }

  /** Returns the expiry of a branch that is to live for `durationMs` more, within the limit of a sandbox key. */
  #after(durationMs: number, ageMs = 0): string {
    const remainingMs = (this.#principal?.branch_ttl_seconds ?? Infinity) * 1000 - ageMs;
    return new Date(this.nowMs() + Math.min(durationMs, remainingMs)).toISOString();
  }

  /** Returns the branch's age if a sandbox key limits its lifetime, and otherwise 0. */
  async #sandboxAgeMs(id: string): Promise<number> {
    if (this.#principal?.branch_ttl_seconds === undefined) return 0;
    const params = { project: this.#projectId, branch: id };
    const { branch } = await this.#api.request('GET /projects/:project/branches/:branch', params);
    return this.nowMs() - Date.parse(branch.created_at);
  }

  async #keepPaceWithDeletions(): Promise<void> {
    if (this.#deletions.length >= PENDING_DELETIONS_MAX) {
      const older = this.#deletions.splice(0, this.#deletions.length - PENDING_DELETIONS_MAX / 2);
      // Ignore a failed deletion, because the platform retries it.
      this.#catchingUp = this.#finished(older.at(-1)!).catch(() => {});
    }
    await this.#catchingUp;
  }

  async #update(id: string, branch: { name?: string; expires_at?: string }): Promise<void> {
    await this.#api.request('PATCH /projects/:project/branches/:branch', {
      project: this.#projectId,
      branch: id,
      body: { branch },
    });
  }

  /**
   * Sends a request that sets a branch's expiry, which cannot be later than its parent's. That limit rarely applies, so
   * the parent is read only after a rejection.
   */
  async #expiring<T>(
    parentId: string | undefined,
    expiry: string,
    request: (expiry: string) => Promise<T>,
  ): Promise<T> {
    try {
      return await request(expiry);
    } catch (error) {
      if (parentId === undefined) throw error;
      const { branch } = await this.#api.request('GET /projects/:project/branches/:branch', {
        project: this.#projectId,
        branch: parentId,
      });
      if (branch.expires_at === undefined || branch.expires_at >= expiry) throw error;
      return request(branch.expires_at);
    }
  }

  async #urlOf(created: BranchCreated, roleOf: BrokerHost['roleOf']): Promise<string> {
    const url = await this.#reachableUrl(created, roleOf);
    return this.#host.verified?.(url) ?? url;
  }

  async #reachableUrl(created: BranchCreated, roleOf: BrokerHost['roleOf']): Promise<string> {
    const { branch, databases, connection_uris: uris = [] } = created;
    const first = uris.find(({ connection_parameters: { database } }) => database === databases[0]?.name);
    const [listed] = databases;
    // The response has the string of a followed application, but a template also runs migrations.
    const wanted = listed && (roleOf?.(listed) ?? (listed.application_roles && listed.login_role));
    if (wanted !== undefined) {
      const query = { branch_id: branch.id, database_name: listed!.name, role_name: wanted };
      const uri = await this.#uriOf(query);
      const host = this.#host.clientHost?.(uri);
      return host === undefined ? uri : this.#uriOf({ ...query, host });
    }
    if (first === undefined) {
      const next = "do not change the owner's password with SQL, and use a project that stores passwords";
      throw new StrataError('bad-request', `Strata does not know the password for branch ${branch.name}: ${next}`);
    }
    const host = this.#host.clientHost?.(first.connection_uri);
    if (host === undefined) return first.connection_uri;
    const { database, role } = first.connection_parameters;
    return this.#uriOf({ branch_id: branch.id, database_name: database, role_name: role, host });
  }

  async #uriOf(query: { branch_id: string; database_name: string; role_name: string; host?: string }): Promise<string> {
    return (await this.#api.request('GET /projects/:project/connection_uri', { project: this.#projectId, query })).uri;
  }

  /**
   * Waits for a change's operations to finish. No timeout is needed, because the platform limits each operation's
   * duration.
   */
  async #finished({ operations }: Change): Promise<void> {
    const failed = await firstFailure(this.#api, operations, () => sleep(OPERATION_POLL_MS));
    if (failed !== undefined) throw new StrataError('unavailable', `${failed.action} failed: ${failed.error}`);
  }
}
