/**
 * Returns a test's branch to its state at creation, which costs much less than deleting it and creating another.
 *
 * This works only while the branch's WAL has never left its compute (compute/wal/wal-stream.ts), and its metadata is
 * unchanged. Discarding the compute then discards every change. The branch gets a new endpoint, so that a connection
 * string of the previous test cannot reach the next one.
 */
import type { EndpointRow } from '../metadata/metadata.ts';
import type { BranchParts } from './branch-parts.ts';
import { timelinesStartingIn } from '../metadata/conditions.ts';

/**
 * The branch columns to ignore when checking whether a test has changed its branch. Renewing the branch's expiry or
 * starting its compute changes them.
 */
const IGNORED = { expires_at: 0, ttl_seconds: 0, updated_at: 0, copies_subscriptions: 0 };

export interface RecyclerParts extends Omit<BranchParts, 'branches'> {
  /** Resolves to true if neither the pageserver nor a safekeeper has WAL of the timeline. */
  readonly isUnwritten: (timelineId: string) => Promise<boolean>;
}

export class BranchRecycler {
  readonly #parts: RecyclerParts;
  readonly #branchId: string;
  readonly #original: string | undefined;

  /**
   * Remembers a branch's metadata, to detect later changes. The branch must be new, and have only a read-write
   * endpoint.
   */
  constructor(parts: RecyclerParts, branchId: string) {
    this.#parts = parts;
    this.#branchId = branchId;
    this.#original = this.#describe();
  }

  /**
   * Resets the branch for another test. Returns undefined, and changes nothing, if the test has changed the branch's
   * metadata. Otherwise, removes the endpoint at once. The promise resolves to the new endpoint, or to undefined if the
   * branch cannot be reused after all, so that the caller must delete it.
   */
  recycle(): Promise<EndpointRow | undefined> | undefined {
    const [endpoint, other] = this.#parts.endpoints.records.allOfBranch(this.#branchId);
    return endpoint === undefined || other !== undefined || !this.#isOriginal() ? undefined : this.#replace(endpoint);
  }

  async #replace(endpoint: EndpointRow): Promise<EndpointRow | undefined> {
    const { context, endpoints, isUnwritten } = this.#parts;
    const { metadata, computeFiles } = context;
    const { id, project_id: projectId, timeline_id: timelineId } = metadata.byId('branches', this.#branchId)!;
    // Take the endpoint's lock, so that the WAL is discarded after any compute start in progress, and before the
    // compute is removed.
    const discarded = endpoints.lifecycle.withLock(endpoint.id, () => computeFiles.discardWal(timelineId));
    await Promise.all([discarded, endpoints.lifecycle.remove(endpoint).done]);
    if (!(await isUnwritten(timelineId))) return undefined;
    return metadata.transaction(() => {
      if (!this.#isOriginal()) return undefined;
      metadata.update('branches', id, { copies_subscriptions: 1 });
      return endpoints.records.insert(metadata.byId('projects', projectId)!, id, {});
    });
  }

  #isOriginal(): boolean {
    return this.#original !== undefined && this.#describe() === this.#original;
  }

  #describe(): string | undefined {
    const { context, catalog } = this.#parts;
    const branch = context.metadata.byId('branches', this.#branchId);
    if (branch === undefined || context.metadata.has(timelinesStartingIn(branch.timeline_id))) return undefined;
    return JSON.stringify([{ ...branch, ...IGNORED }, catalog.roles(branch.id), catalog.databases(branch.id)]);
  }
}
