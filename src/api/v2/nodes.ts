/** The nodes of a cluster. */
import type { Static } from 'typebox';
import { enumOf, list, record } from './json-schema.ts';
import type { RouteTable } from './route.ts';
import { count, flag, text, time } from './values.ts';

const node = record(
  {
    name: text,
    role: enumOf('safekeeper', 'pageserver', 'agent', 'proxy'),
    address: text,
    state: enumOf('up', 'starting', 'unreachable', 'down'),
    version: text,
    created_at: time,
  },
  { endpoint_ids: list(text), free_memory_bytes: count, is_spare: flag },
);
export type ClusterNodeStatus = Static<typeof node>;

const nodeList = record({ nodes: list(node) });
export type NodeList = Static<typeof nodeList>;

export const nodeRoutes = {
  'GET /nodes': {
    summary: 'List the nodes of the cluster. A platform on one machine has none.',
    response: nodeList,
  },
} satisfies RouteTable;
