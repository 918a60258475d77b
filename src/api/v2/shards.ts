/** API routes and schemas for the shards of a branch. */
import type { Static } from 'typebox';
import { described, enumOf, list, nullable, object, record } from './json-schema.ts';
import { identifier, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { bytes, count, flag, text } from './values.ts';

const shard = record(
  { name: text, first_bucket: count, last_bucket: count, state: enumOf('active', 'idle') },
  {
    endpoint_id: text,
    read_only_endpoint_id: text,
    logical_size: bytes,
    is_clean: described(flag, 'The shard has no rows of other shards. Only while its compute is running.'),
    transactions: described(count, 'A counter, which a restart may reset. Only while the compute is running.'),
  },
);
export type ShardSummary = Static<typeof shard>;

const shards = described(list(shard), 'In the order of their buckets. Empty if the branch is not sharded.');
const layout = { database: text, version: described(count, 'It increases with each split and undo') };

const shardList = record({ shards }, layout);
export type ShardList = Static<typeof shardList>;

const shardChange = record(
  { shards, pause_ms: described(count, 'How long writes to the moving keys waited'), duration_ms: count },
  layout,
);
export type ShardChange = Static<typeof shardChange>;

const initRequest = object(
  {
    database: described(identifier, 'Default: the first database'),
    key: described(identifier, 'Every table with this column is sharded by it, unless it is listed below'),
    sharded: described(
      list(object({ table: shortText, key: identifier }, ['table', 'key'])),
      'Sharded tables whose key has another name',
    ),
    reference: described(list(shortText), 'Tables that every shard has in full'),
    unsharded: described(list(shortText), 'Tables that only the home shard has'),
    functions: described(list(shortText), 'Functions that use no rows of other keys'),
  },
  ['key'],
);

const changeRequest = nullable(
  object({
    timeout_ms: described(
      { type: 'integer', minimum: 0, maximum: 3_600_000 } as const,
      'How long to retry while running transactions block the change. Default: 10,000.',
    ),
  }),
);

export const shardRoutes = {
  'GET /projects/:project/branches/:branch/shards': {
    action: 'branch.read',
    summary: 'List the shards of a branch',
    response: shardList,
  },
  'POST /projects/:project/branches/:branch/shards': {
    action: 'branch.manage',
    operation: 'shard',
    summary: 'Declare the sharded database of a branch, which restarts its computes',
    body: initRequest,
    response: shardList,
  },
  'DELETE /projects/:project/branches/:branch/shards': {
    action: 'branch.manage',
    operation: 'shard',
    summary: 'Make a branch with one shard unsharded, which restarts its computes',
    response: shardList,
  },
  'POST /projects/:project/branches/:branch/shards/:shard/split': {
    action: 'branch.manage',
    operation: 'shard',
    summary: 'Give the upper half of the buckets of a shard to a new shard',
    body: changeRequest,
    response: shardChange,
  },
  'POST /projects/:project/branches/:branch/shards/:shard/undo': {
    action: 'branch.manage',
    operation: 'shard',
    summary: 'Move the rows of a shard into the shard before it, and respond when that is done',
    body: changeRequest,
    response: shardChange,
  },
  'POST /projects/:project/branches/:branch/shards/cleanup': {
    action: 'branch.manage',
    operation: null,
    summary: 'Delete the rows that the shards do not own, and respond when that is done',
    response: shardList,
  },
} satisfies RouteTable;
