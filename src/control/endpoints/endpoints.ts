/** Assembles the control plane's components that manage endpoints. */
import type { ControlContext } from '../core/context.ts';
import { CatalogObserver } from './catalog-observer.ts';
import { CatalogSync } from './catalog-sync.ts';
import type { Catalog } from './catalog.ts';
import { ComputeNodes } from './compute-nodes.ts';
import { ComputeSpecs } from './compute-specs.ts';
import { EndpointLifecycle } from './endpoint-lifecycle.ts';
import { EndpointRecords } from './endpoint-records.ts';
import { ShardEndpoints } from './shard-endpoints.ts';

export interface Endpoints {
  /** The endpoint rows in the metadata database. */
  readonly records: EndpointRecords;
  /** Builds the specification that a compute starts with. */
  readonly specs: ComputeSpecs;
  /** Starts and stops computes. */
  readonly lifecycle: EndpointLifecycle;
  /** Reads and changes the roles and databases in a branch's Postgres. */
  readonly catalogSync: CatalogSync;
  /** Tells each compute about the other computes of its project. */
  readonly nodes: ComputeNodes;
  /** The endpoints of a sharded branch's other shards. */
  readonly shards: ShardEndpoints;
}

export function createEndpoints(context: ControlContext, catalog: Catalog): Endpoints {
  const records = new EndpointRecords(context);
  const shards = new ShardEndpoints(context, records);
  const specs = new ComputeSpecs(context, catalog, records, shards);
  const observer = new CatalogObserver(context, catalog, records);
  const nodes = new ComputeNodes(context);
  const lifecycle = new EndpointLifecycle({ context, catalog, records, specs, observer, nodes, shards });
  const catalogSync = new CatalogSync(context, catalog, records, observer, lifecycle);
  return { records, specs, lifecycle, catalogSync, nodes, shards };
}
