/** Keeps a branch's roles and databases the same in its Postgres cluster and in the metadata database, starting a compute when necessary. */
import type { ClusterCatalog } from '../../api/control.ts';
import type { ControlContext } from '../core/context.ts';
import { servingShards } from '../state/shard-layouts.ts';
import type { BranchRow } from '../state/state.ts';
import { CatalogLanes } from './catalog-lanes.ts';
import type { CatalogObserver } from './catalog-observer.ts';
import type { Catalog } from './catalog.ts';
import type { EndpointLifecycle } from './endpoint-lifecycle.ts';
import { type EndpointRecords, refsOf } from './endpoint-records.ts';

export class CatalogSync {
  readonly lanes = new CatalogLanes();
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

  /** Gives a running compute the passwords that were asked for; one that does not run gets them when it starts. */
  applyCatalog(branch: BranchRow, operationId: string): Promise<void> {
    const { operations, computes, computeAdmin } = this.#context;
    const endpoint = this.#records.writerOf(branch.id);
    const apply = async () => {
      if (endpoint === undefined || computes.running(endpoint.id) === undefined) return undefined;
      const spec = this.#catalog.spec(branch.id);
      return { spec, found: await computeAdmin.applyCatalog(endpoint.id, spec) };
    };
    const onFinished = (applied: Awaited<ReturnType<typeof apply>>) => {
      if (applied !== undefined) this.#observer.see(branch.id, applied.found, applied.spec);
    };
    const run = () =>
      this.#lifecycle.inLane(endpoint?.id ?? branch.id, () => operations.run(operationId, apply, { onFinished }));
    return this.lanes.run(branch.id, run).then(() => this.#showToFollowers(branch.id));
  }

  /**
   * Changes what the branch's cluster has, and writes down what there is then; `also`, in the same transaction, before that. The compute is woken for it, and others come
   * and go meanwhile: making a database takes its time. Resolves to the operation's id.
   */
  changeCatalog(
    branch: BranchRow,
    change: (endpointId: string) => Promise<ClusterCatalog>,
    also: () => void = () => {},
  ): Promise<string> {
    const { state, operations } = this.#context;
    return this.lanes.run(branch.id, () =>
      this.#lifecycle.withCompute(branch, async (endpoint) => {
        const found = await change(endpoint.id);
        return state.transaction(() => {
          also();
          this.#observer.see(branch.id, found, { passwords: [] });
          return operations.begin('apply_config', refsOf(endpoint), 'finished');
        });
      }),
    );
  }

  /** changeStopped(), for branches that get other data: their roles and databases do not change meanwhile. */
  restoreStopped(branches: readonly BranchRow[], prepare: () => Promise<void>, change: () => void): Promise<void> {
    // Their shards stop first, because the start of a shard may wait for its home shard.
    const all = [...branches.flatMap((home) => servingShards(this.#context.state, home)), ...branches];
    const branchIds = all.map(({ id }) => id);
    return this.lanes.whileRestored(all.toReversed(), () => this.#lifecycle.changeStopped(branchIds, prepare, change));
  }

  /** Refreshes the branch's roles and databases if its compute is running. Never rejects. */
  look(branchId: string): Promise<void> {
    return this.#observer.look(branchId);
  }

  /** Looks, and starts a compute for it when nobody has looked yet what there was at the branch's point of the past. Rejects when that does not start. */
  lookOrFail(branch: BranchRow): Promise<void> {
    if (branch.catalog_is_seen === 1 || branch.state !== 'ready') return this.look(branch.id);
    return this.#lifecycle.withCompute(branch, () => Promise.resolve());
  }

  /** lookOrFail(), for who can do with what is known. */
  lookOrWake(branch: BranchRow): Promise<void> {
    return this.lookOrFail(branch).catch((error: unknown) =>
      this.#context.log.warn({ branchId: branch.id, err: error }, 'could not read the roles and databases of a branch'),
    );
  }

  /** Those that run would not know a new password before the next start of the one that writes. */
  async #showToFollowers(branchId: string): Promise<void> {
    if (this.#records.ofBranch(branchId).some(({ type, state }) => type === 'read_only' && state === 'active')) {
      await this.#lifecycle.makeFollowable(branchId);
    }
  }
}
