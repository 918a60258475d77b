/**
 * Creates the shards of a new branch, snapshot or restore. The shards' metadata rows and the shard layout are written
 * together with the row of the branch itself, and become ready together with it. After a crash, the operation that
 * resumes the branch's creation therefore resumes that of its shards too.
 */
import { allDone } from '../../base/concurrency/all-done.ts';
import { restrictCopies } from '../access/restriction.ts';
import type { ControlContext } from '../core/context.ts';
import { newBranchId } from '../core/ids.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import { storedOwnerOf } from '../metadata/conditions.ts';
import {
  HOME_SHARD,
  insertLayout,
  servingShards,
  shardColumns,
  shardNameOf,
  shardsGone,
  updateShardsOf,
} from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import { insertBranch } from './branch-row.ts';
import type { ShardCut, ShardPoint } from './shard-cuts.ts';

export class ShardCopies {
  readonly #context: ControlContext;
  readonly #catalog: Catalog;
  readonly #endpoints: Endpoints;

  constructor(context: ControlContext, catalog: Catalog, endpoints: Endpoints) {
    this.#context = context;
    this.#catalog = catalog;
    this.#endpoints = endpoints;
  }

  /**
   * Inserts the metadata rows of a new branch's shards. Call it in the transaction that inserts the branch, after
   * inserting its endpoints.
   */
  insert(homeId: string, cut: ShardCut | undefined): void {
    if (cut === undefined) return;
    const { metadata } = this.#context;
    const home = metadata.byId('branches', homeId)!;
    const shards = cut.layout.shards.map((shard, index) =>
      index === 0 ? shard : { ...shard, branchId: this.#insertShard(home, shard.name, cut, cut.points[index - 1]!) },
    );
    const lsns = [home.ancestor_lsn, ...cut.points.map(({ lsn }) => lsn)];
    const switchLsns = Object.fromEntries(lsns.map((lsn, index) => [shards[index]?.name ?? HOME_SHARD, lsn]));
    const origin = { sinceUs: cut.timeUs, commitUs: undefined, switchLsns, sourceTimelineId: cut.layout.timelineId };
    insertLayout(metadata, { ...cut.layout, ...origin, timelineId: home.timeline_id, shards });
    this.#endpoints.shards.createMissing(home);
  }

  /** Creates the timelines of a new branch and of its shards. Idempotent. */
  async createTimelines(home: BranchRow): Promise<void> {
    const { metadata, storage } = this.#context;
    const create = (shard: BranchRow): Promise<void> => {
      const { tenant_id: tenantId } = metadata.byId('projects', shard.project_id)!;
      const ancestor = { timelineId: shard.ancestor_timeline_id, lsn: shard.ancestor_lsn };
      return storage.createTimeline({ tenantId, timelineId: shard.timeline_id, pgVersion: shard.pg_version, ancestor });
    };
    await create(home);
    await allDone(servingShards(metadata, home).map(create));
  }

  /** Marks the shards as ready. Call it in the transaction that marks the branch as ready. */
  setReady(home: BranchRow): void {
    const { metadata } = this.#context;
    for (const { id } of servingShards(metadata, home)) metadata.update('branches', id, { state: 'ready' });
  }

  /**
   * Ends all writes to the timelines of a stopped branch and its shards. When this resolves, the pageserver has all
   * their commits, and no more can be made.
   */
  endWrites(home: BranchRow): Promise<void> {
    const { metadata, storage } = this.#context;
    return allDone([home, ...servingShards(metadata, home)].map((each) => storage.endWrites(each.timeline_id)));
  }

  /**
   * Replaces the endpoints of the shards of two branches with new endpoints, so that a router with a stale shard layout
   * cannot reach the shards. Call it in the metadata transaction that swaps the data of the two branches. Each new
   * endpoint copies its options from the shard of the same name in the other branch.
   */
  afterExchange(firstId: string, secondId: string): void {
    const { metadata } = this.#context;
    const { records, lifecycle, shards: shardEndpoints } = this.#endpoints;
    restrictCopies(metadata, metadata.byId('branches', firstId)!.project_id);
    const homes = [firstId, secondId].map((id) => metadata.byId('branches', id)!);
    const former = homes.map((home) => {
      const byName = new Map<string, EndpointRow | undefined>();
      for (const shard of servingShards(metadata, home)) {
        for (const type of ['read_write', 'read_only'] as const) {
          byName.set(`${shardNameOf(shard)} ${type}`, shardEndpoints.find(shard.id, type));
        }
        for (const endpoint of records.allOfBranch(shard.id)) lifecycle.remove(endpoint);
      }
      return byName;
    });
    for (const [index, home] of homes.entries()) {
      updateShardsOf(metadata, home.id);
      const modelOf = (shard: BranchRow, type: EndpointRow['type']) =>
        former[1 - index]!.get(`${shardNameOf(shard)} ${type}`);
      shardEndpoints.createMissing(home, servingShards(metadata, home), modelOf);
    }
  }

  #insertShard(home: BranchRow, name: string, cut: ShardCut, { source, timelineId, lsn }: ShardPoint): string {
    const { metadata } = this.#context;
    const owner = metadata.get(storedOwnerOf(timelineId));
    if (owner === undefined) throw shardsGone(cut.timeUs);
    const row = insertBranch(metadata, {
      ...shardColumns(home, newBranchId(), name),
      ancestor_timeline_id: timelineId,
      ancestor_lsn: lsn,
      ...postgresOf(home),
      parent_id: source.id,
      parent_lsn: lsn,
      catalog_is_seen: cut.isHead && this.#catalog.isInSync(source) ? 1 : 0,
      created_at: home.created_at,
    });
    this.#catalog.inherit(row.id, source, { branch: owner, keeper: source, lsn, isHead: cut.isHead });
    // If the home shard must replace all inherited credentials, this shard must too. It keeps none of its passwords,
    // because the router checks passwords only at the home shard.
    if (home.inherited_secrets === 'all') this.#catalog.isolate(row.id, 'all', () => false);
    return row.id;
  }
}
