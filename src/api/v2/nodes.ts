/** API routes and schemas for the nodes of a multi-host cluster. */
import type { Static } from 'typebox';
import { enumOf, exactObject, list, record } from './json-schema.ts';
import type { RouteTable } from './route.ts';
import { count, flag, text, time } from './values.ts';

/** docs/operations/failures.md lists the values of `kind`, such as `disk-full` and `network`. */
const nodeProblem = record({ kind: text, problem: text, next_step: text });
export type NodeProblem = Static<typeof nodeProblem>;

const node = record(
  {
    name: text,
    role: enumOf('safekeeper', 'pageserver', 'agent', 'proxy'),
    address: text,
    state: enumOf('up', 'starting', 'unreachable', 'down'),
    version: text,
    created_at: time,
  },
  {
    endpoint_ids: list(text),
    project_ids: list(text),
    free_memory_bytes: count,
    is_spare: flag,
    pod: text,
    problems: list(nodeProblem),
  },
);
export type ClusterNodeStatus = Static<typeof node>;

/** Whether the cluster keeps working after the loss of any one more host. `risks` says why not. */
const redundancy = record({ survives_next_failure: flag, risks: list(text) });

const nodeList = record(
  { nodes: list(node) },
  { cluster_version: record({ current: count, newest: count }), control_problems: list(nodeProblem), redundancy },
);
export type NodeList = Static<typeof nodeList>;

export const nodeRoutes = {
  'GET /nodes': {
    action: 'platform.read',
    summary: 'List the nodes of the cluster. A platform on one machine has none.',
    response: nodeList,
  },
  'POST /nodes/finalize': {
    action: 'platform.manage',
    summary: 'Complete a rolling upgrade. The previous release can no longer join.',
    response: nodeList,
  },
  'DELETE /nodes/:node': {
    action: 'platform.manage',
    summary: 'Remove a pageserver, agent or proxy that is down',
    response: nodeList,
  },
  'POST /projects/:project/move': {
    action: 'platform.manage',
    summary: 'Move a project to another pageserver of the cluster. Its computes keep running.',
    body: exactObject({ pageserver: text }, ['pageserver']),
    response: record({ project_id: text, pageserver: text }),
  },
} satisfies RouteTable;
