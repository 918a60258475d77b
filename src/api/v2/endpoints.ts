/** Schemas and routes of the API for endpoints and their connection strings. */
import type { Static } from 'typebox';
import { MAX_CU, MIN_CU } from '../settings/compute-sizes.ts';
import { SETTING_SOURCES } from '../settings/endpoint-settings.ts';
import { enumOf, list, map, nullable, object, record } from './json-schema.ts';
import { operations } from './operations.ts';
import { displayName, flagText, id, shortText, uncheckedSettings } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { amount, bytes, flag, integer, text, time } from './values.ts';

const endpointType = enumOf('read_write', 'read_only');

/** Endpoint settings are stored as the client sent them, so there may be other fields. */
export const endpointSettings = object({ pg_settings: map(text) });
export type EndpointSettings = Static<typeof endpointSettings>;

export const endpoint = record(
  {
    host: text,
    id: text,
    project_id: text,
    branch_id: text,
    autoscaling_limit_min_cu: amount,
    autoscaling_limit_max_cu: amount,
    region_id: text,
    type: endpointType,
    current_state: enumOf('init', 'active', 'idle'),
    settings: endpointSettings,
    pooler_enabled: flag,
    pooler_mode: enumOf('transaction'),
    disabled: flag,
    passwordless_access: flag,
    creation_source: text,
    created_at: time,
    updated_at: time,
    proxy_host: text,
    suspend_timeout_seconds: integer,
    provisioner: text,
  },
  {
    name: text,
    pending_state: enumOf('active', 'idle'),
    last_active: time,
    started_at: time,
    suspended_at: time,
    // The following fields of an endpoint are not in Neon's API.
    /**
     * Present if this endpoint was created to share the load of a read-only endpoint. It is the ID of that read-only
     * endpoint.
     */
    replica_of: text,
    /** Present if the endpoint serves a shard other than the home shard. `branch_id` is that of the sharded branch. */
    shard: record({ name: text, branch_id: text }),
    /**
     * How many bytes of WAL the replica has not replayed yet. Present while a read-only endpoint's compute is running.
     */
    replication_lag_bytes: bytes,
    /** The compute's current size, within the autoscaling limits. Absent if the compute may use the whole machine. */
    size_cu: amount,
    /** Why autoscaling chose the current size. */
    size_reason: text,
    /**
     * The size that currently applies to the running compute. Present only if it differs from the intended size,
     * `size_cu`.
     */
    size_in_force_cu: amount,
    /** Why the compute's CPU and memory limits cannot be enforced. */
    size_refusal: text,
    /** The memory settings of the running compute, with their origins. Only a request for one endpoint returns them. */
    compute_settings: list(
      record({ name: text, value: text, source: enumOf(...SETTING_SOURCES) }, { note: text, next_value: text }),
    ),
  },
);
export type Endpoint = Static<typeof endpoint>;

const endpointResponse = record({ endpoint });
export type EndpointResponse = Static<typeof endpointResponse>;

const endpointList = record({ endpoints: list(endpoint) });
export type EndpointList = Static<typeof endpointList>;

const endpointChanged = record({ endpoint, operations });
export type EndpointChanged = Static<typeof endpointChanged>;

export const connectionDetails = record({
  connection_uri: text,
  connection_parameters: record({ database: text, password: text, role: text, host: text, pooler_host: text }),
});
export type ConnectionDetails = Static<typeof connectionDetails>;

const connectionUri = record({ uri: text });
export type ConnectionUri = Static<typeof connectionUri>;

const computeUnits = nullable({ type: 'number', minimum: MIN_CU, maximum: MAX_CU } as const);
export const sizeLimitFields = { autoscaling_limit_min_cu: computeUnits, autoscaling_limit_max_cu: computeUnits };
export type RequestedSizeLimits = { readonly [Name in keyof typeof sizeLimitFields]: Static<typeof computeUnits> };

export const suspendTimeout = { type: 'integer', minimum: -1, maximum: 604_800 } as const;

export const endpointRequestFields = {
  type: endpointType,
  name: displayName,
  settings: uncheckedSettings,
  ...sizeLimitFields,
  suspend_timeout_seconds: suspendTimeout,
  pooler_enabled: flag,
  disabled: flag,
  passwordless_access: flag,
};
export type EndpointOptions = Static<ReturnType<typeof object<typeof endpointRequestFields>>>;

/** A host name or address without a port. */
const host = { type: 'string', pattern: '^[A-Za-z0-9._:-]{1,253}$', description: 'a host name or an address' } as const;

export const endpointRoutes = {
  'GET /projects/:project/endpoints': {
    action: 'project.read',
    /** `lookup` lists only the endpoint, or the endpoints of the branch, with this ID. Not in Neon's API. */
    query: object({ lookup: shortText }),
    response: endpointList,
  },
  'GET /projects/:project/branches/:branch/endpoints': { action: 'branch.read', response: endpointList },
  'POST /projects/:project/endpoints': {
    action: 'branch.manage',
    body: object({ endpoint: object({ branch_id: id, ...endpointRequestFields }, ['branch_id', 'type']) }, [
      'endpoint',
    ]),
    status: 201,
    response: endpointChanged,
  },
  'GET /projects/:project/endpoints/:endpoint': { action: 'branch.read', response: endpointResponse },
  'PATCH /projects/:project/endpoints/:endpoint': {
    action: 'branch.manage',
    operation: null,
    body: object({ endpoint: object({ branch_id: id, ...endpointRequestFields }, []) }, ['endpoint']),
    response: endpointChanged,
  },
  'DELETE /projects/:project/endpoints/:endpoint': {
    action: 'branch.manage',
    operation: null,
    response: endpointChanged,
  },
  'POST /projects/:project/endpoints/:endpoint/start': {
    action: 'branch.manage',
    operation: 'connect',
    response: endpointChanged,
  },
  'POST /projects/:project/endpoints/:endpoint/suspend': {
    action: 'branch.manage',
    operation: null,
    response: endpointChanged,
  },
  'POST /projects/:project/endpoints/:endpoint/restart': {
    action: 'branch.manage',
    operation: 'connect',
    response: endpointChanged,
  },
  'GET /projects/:project/connection_uri': {
    action: 'branch.connect',
    query: object(
      {
        branch_id: id,
        endpoint_id: id,
        database_name: shortText,
        role_name: shortText,
        pooled: flagText,
        /**
         * The host name to put in the connection string, by which remote clients reach this machine. Not in Neon's API.
         */
        host,
        /** Asks for the role's own password instead of a personal login. Not in Neon's API. */
        shared: flagText,
      },
      ['database_name', 'role_name'],
    ),
    response: connectionUri,
  },
} satisfies RouteTable;
