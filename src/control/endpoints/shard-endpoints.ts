/**
 * Manages the endpoints of shards, and the shard configuration of their computes. While a sharded branch has any
 * endpoint, each of its shards has a read-write endpoint. While the branch has a read-only endpoint, each shard has a
 * read-only endpoint too. The shards of an internal branch for a past state only mirror that branch's one endpoint.
 */
import type { ShardRoute, ShardSpec } from '../../api/shards/layout.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { StrataError } from '../../base/errors.ts';
import type { ControlContext } from '../core/context.ts';
import { labelOf } from '../metadata/branch-labels.ts';
import {
  currentLayout,
  homeOf,
  isPastCopy,
  isShard,
  lastLayout,
  servingShards,
  type Shard,
  shardNameOf,
} from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import type { EndpointRecords } from './endpoint-records.ts';
import { replicaOf } from './replicas.ts';

type EndpointType = EndpointRow['type'];

/**
 * A callback that returns the existing endpoint from which a shard's new endpoint copies its options. If it returns
 * undefined, the options of the home shard's endpoint are copied.
 */
export type EndpointModel = (shard: BranchRow, type: EndpointType) => EndpointRow | undefined;

export class ShardEndpoints {
  readonly #context: ControlContext;
  readonly #records: EndpointRecords;

  constructor(context: ControlContext, records: EndpointRecords) {
    this.#context = context;
    this.#records = records;
  }

  /**
   * Returns the shard configuration for the branch's compute, or undefined if the branch is neither sharded nor a
   * shard. For a home shard, this also creates any missing endpoints of the other shards, because the configuration
   * must list them.
   */
  specOf(branch: BranchRow): ShardSpec | undefined {
    const { metadata } = this.#context;
    const home = homeOf(metadata, branch);
    const layout = home && currentLayout(metadata, home);
    if (layout === undefined) {
      if (isShard(branch)) throw new StrataError('not-found', `${labelOf(metadata, branch)} was removed`);
      return undefined;
    }
    const { database, version, shards } = layout;
    const own = shards.find(({ branchId }) => branchId === (isShard(branch) ? branch.id : null));
    if (own === undefined) return { database, version: version + 1, buckets: { first: 0, end: 0 } };
    const spec = { database, version, buckets: { first: own.first, end: own.end } };
    if (isShard(branch)) return spec;
    this.createMissing(branch);
    return { ...spec, shards: shards.map((shard) => this.#routeOf(shard)) };
  }

  /**
   * Returns true if the shard layout has changed since the endpoint's compute started. This matters for a read replica
   * that was unreachable during the change. It might lack the rows of its shard's new buckets, or might not know that
   * it serves a shard at all.
   */
  hasChangedSinceStart({ branch_id: branchId, started_at: startedAtMs }: EndpointRow): boolean {
    const { metadata } = this.#context;
    const home = homeOf(metadata, metadata.byId('branches', branchId)!);
    const layout = home && lastLayout(metadata, home.timeline_id);
    return layout !== undefined && layout.sinceUs > (startedAtMs ?? 0) * 1000;
  }

  /**
   * Returns a shard's read-write or read-only endpoint, to which the shard router connects. Ignores the extra endpoints
   * that replica scaling adds.
   */
  find(branchId: string | null, type: EndpointType): EndpointRow | undefined {
    const endpoints = branchId === null ? [] : this.#records.ofBranch(branchId);
    return endpoints.find((row) => row.type === type && replicaOf(row) === undefined);
  }

  /**
   * Creates any missing endpoints of a branch's shards. By default, a new endpoint copies its options from the endpoint
   * of the shard that its own shard was split or copied from.
   */
  createMissing(
    home: BranchRow,
    shards: readonly BranchRow[] = servingShards(this.#context.metadata, home),
    modelOf: EndpointModel = (shard, type) => this.find(shard.parent_id, type),
  ): void {
    if (shards.length === 0) return;
    const { metadata } = this.#context;
    const types = this.#neededTypes(home);
    const missing = shards.flatMap((shard) =>
      types.flatMap((type) => (this.find(shard.id, type) ? [] : { shard, type })),
    );
    if (missing.length === 0) return;
    metadata.transaction(() => {
      const project = metadata.byId('projects', home.project_id)!;
      for (const { shard, type } of missing) {
        const model = (isPastCopy(metadata, home) ? undefined : modelOf(shard, type)) ?? this.find(home.id, type);
        this.#records.create(project, shard, { ...(model && optionsOf(model)), type, name: shardNameOf(shard) });
      }
    });
  }

  /**
   * Returns the shards' endpoints that are no longer needed, because the user has deleted the endpoints of the sharded
   * branch that required them.
   */
  unneeded(home: BranchRow): EndpointRow[] {
    const types = this.#neededTypes(home);
    return servingShards(this.#context.metadata, home)
      .flatMap(({ id }) => this.#records.ofBranch(id))
      .filter(({ type }) => !types.includes(type));
  }

  /**
   * Throws `conflict` if the endpoint serves a shard, unless it is only an extra replica. Call it before a user deletes
   * an endpoint.
   */
  rejectNeeded(endpoint: EndpointRow): void {
    const { metadata } = this.#context;
    const shard = metadata.byId('branches', endpoint.branch_id)!;
    if (!isShard(shard) || replicaOf(endpoint) !== undefined) return;
    const nextStep =
      endpoint.type === 'read_only'
        ? 'delete the read-only endpoints of the branch instead'
        : `remove the shard with "strata shards undo ${shardNameOf(shard)}"`;
    const message = `endpoint ${endpoint.id} serves ${labelOf(metadata, shard)} and cannot be deleted: ${nextStep}`;
    throw new StrataError('conflict', message);
  }

  #neededTypes(home: BranchRow): EndpointType[] {
    const endpoints = this.#records.ofBranch(home.id);
    if (endpoints.length === 0 || isPastCopy(this.#context.metadata, home)) return endpoints.map(({ type }) => type);
    return this.find(home.id, 'read_only') === undefined ? ['read_write'] : ['read_write', 'read_only'];
  }

  #routeOf({ name, branchId, first, end }: Shard): ShardRoute {
    const [writer, reader] = [this.find(branchId, 'read_write'), this.find(branchId, 'read_only')];
    return { name, first, end, ...(writer && { writerId: writer.id }), ...(reader && { readerId: reader.id }) };
  }
}

function optionsOf(row: EndpointRow): EndpointOptions {
  const { autoscaling_limit_min_cu: min, autoscaling_limit_max_cu: max } = row;
  return {
    settings: JSON.parse(row.settings) as Record<string, unknown>,
    suspend_timeout_seconds: row.suspend_timeout_seconds,
    pooler_enabled: row.pooler_enabled === 1,
    passwordless_access: row.passwordless_access === 1,
    ...(row.size_cu !== null && { autoscaling_limit_min_cu: min, autoscaling_limit_max_cu: max }),
  };
}
