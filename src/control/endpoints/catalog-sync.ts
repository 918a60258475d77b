/**
 * Keeps a branch's roles and databases the same in its Postgres cluster and in the metadata database, starting a
 * compute when necessary.
 */
import type { ClusterCatalog } from '../../api/control.ts';
import type { Job } from '../../api/jobs/job.ts';
import type { ControlContext } from '../core/context.ts';
import { servingShards } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { CatalogObserver } from './catalog-observer.ts';
import type { Catalog } from './catalog.ts';
import type { EndpointLifecycle } from './endpoint-lifecycle.ts';
import { type EndpointRecords, refsOf } from './endpoint-records.ts';

export class CatalogSync {
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #records: EndpointRecords;
  readonly #observer: CatalogObserver;
  readonly #lifecycle: EndpointLifecycle;

  constructor(
    context: ControlContext,
    catalog: Catalog,
    records: EndpointRecords,
    observer: CatalogObserver,
    lifecycle: EndpointLifecycle,
  ) {
    this.#context = context;
    this.#catalog = catalog;
    this.#records = records;
    this.#observer = observer;
    this.#lifecycle = lifecycle;
  }

  /**
   * Applies the pending passwords to the branch's compute if it is running. A suspended compute gets them at its next
   * start. `begunId` is the operation, if the caller has begun it together with the change.
   */
  applyCatalog(branch: BranchRow, begunId?: string): Promise<void> {
    const { operations, computes, computeAdmin } = this.#context;
    const operationId =
      begunId ?? operations.begin('apply_config', { projectId: branch.project_id, branchId: branch.id });
    const endpoint = this.#records.writerOf(branch.id);
    const apply = async () => {
      if (endpoint === undefined || computes.running(endpoint.id) === undefined) return undefined;
      const spec = this.#catalog.spec(branch.id);
      return { spec, found: await computeAdmin.applyCatalog(endpoint.id, spec) };
    };
    const onFinished = (applied: Awaited<ReturnType<typeof apply>>) => {
      if (applied !== undefined) this.#observer.store(branch.id, applied.found, applied.spec);
    };
    const run = () =>
      this.#lifecycle.withLock(endpoint?.id ?? branch.id, () => operations.run(operationId, apply, { onFinished }));
    return operations.locks.hold('catalog', { branchId: branch.id }, run).then(() => this.#showToFollowers(branch.id));
  }

  /**
   * Wakes the compute and runs `change`, which alters its roles or databases. Then, in one metadata transaction, runs
   * `also` and stores the resulting roles and databases. Clients are not blocked meanwhile, because creating a database
   * can be slow. Resolves to the operation's ID.
   */
  changeCatalog(
    branch: BranchRow,
    change: (endpointId: string) => Promise<ClusterCatalog>,
    also: () => void = () => {},
  ): Promise<string> {
    const { metadata, operations } = this.#context;
    return operations.locks.hold('catalog', { branchId: branch.id }, () =>
      this.#lifecycle.withCompute(branch, async (endpoint) => {
        const found = await change(endpoint.id);
        return metadata.transaction(() => {
          also();
          this.#observer.store(branch.id, found, { passwords: [] });
          return operations.begin('apply_config', refsOf(endpoint), 'finished');
        });
      }),
    );
  }

  /**
   * Stops the computes of the branches and their shards, runs `prepare`, and replaces their data with `change`, in one
   * transaction. A change to their roles or databases would end up in the backup branch, so this waits for the running
   * ones, and new ones are rejected meanwhile.
   */
  restoreStopped(branches: readonly BranchRow[], prepare: () => Promise<void>, change: () => void): Promise<void> {
    // Stop a branch's home shard last, to avoid a deadlock. Another shard that is starting might be waiting for the
    // home shard. Its start could never finish if the home shard were already stopped and blocked from waking.
    const all = [...branches.flatMap((home) => servingShards(this.#context.metadata, home)), ...branches];
    const branchIds = all.map(({ id }) => id);
    const commit = () => this.#context.metadata.transaction(change);
    const { locks } = this.#context.operations;
    return locks.hold('switch', { lockedIds: branchIds.toReversed() }, async () => {
      await Promise.all(branchIds.map((branchId) => locks.hold('catalog', { branchId }, () => Promise.resolve())));
      await this.#lifecycle.changeStopped(branchIds, commit, prepare);
    });
  }

  /** Runs `restoreStopped` as the step `switch` of a job. Its transaction is the job's point of no return. */
  async switchData(job: Job, branches: readonly BranchRow[], prepare: () => Promise<void>, change: () => void) {
    await job.step('switch');
    await this.restoreStopped(branches, prepare, () => {
      job.commit();
      change();
    });
  }

  /** Refreshes the branch's roles and databases if its compute is running. Never rejects. */
  look(branchId: string): Promise<void> {
    return this.#observer.refresh(branchId);
  }

  /**
   * Refreshes the branch's stored roles and databases from its running compute. If they have never been read, as for a
   * point-in-time branch, starts a compute to read them. Rejects if that start fails.
   */
  refreshOrFail(branch: BranchRow): Promise<void> {
    const canStart = branch.state === 'ready' && branch.follow_method !== 'physical';
    const isCurrent = branch.catalog_is_seen === 1 && !this.#catalog.hasWithdrawn(branch);
    if (isCurrent || !canStart) return this.look(branch.id);
    return this.#lifecycle.withCompute(branch, () => Promise.resolve());
  }

  /**
   * Refreshes the branch's stored roles and databases like `refreshOrFail()`, but logs a failure instead of rejecting.
   * For callers that can continue with the previously stored ones.
   */
  refreshOrWake(branch: BranchRow): Promise<void> {
    return this.refreshOrFail(branch).catch((error: unknown) =>
      this.#context.log.warn({ branchId: branch.id, err: error }, 'could not read the roles and databases of a branch'),
    );
  }

  /**
   * Starts the primary to apply a new password if a read replica is running. The replica would otherwise lack the
   * password until the primary's next start.
   */
  async #showToFollowers(branchId: string): Promise<void> {
    if (this.#records.ofBranch(branchId).some(({ type, state }) => type === 'read_only' && state === 'active')) {
      await this.#lifecycle.makeFollowable(branchId);
    }
  }
}
