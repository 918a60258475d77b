/**
 * API routes and schemas for monitoring: metric history, process status, logs, change events and consistency checks.
 */
import type { Static } from 'typebox';
import { enumOf, list, object, orNull, record } from './json-schema.ts';
import { flagText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { amount, bytes, count, flag, text, time } from './values.ts';

/**
 * The `status` field in the response to `GET /health`. In the state `disk-full`, the API still serves reads and
 * deletions.
 */
export type Health = 'starting' | 'ready' | 'disk-full';

const period = enumOf('hour', 'day', 'week');

/**
 * The query of a request for metric history. A client that already has the earlier samples can set `from` to get only
 * those from that time on.
 */
const metricsQuery = object({ period, from: { type: 'string', maxLength: 100 } as const });
export type MetricsQuery = Static<typeof metricsQuery>;

const periodFields = { period, to: time, step_seconds: count };
const measured = orNull(amount);
const processFields = {
  at: time,
  processors: measured,
  memory_bytes: measured,
  wal_bytes_per_second: measured,
  wal_lag_bytes: measured,
};

const processSample = record(processFields);
export type ProcessSample = Static<typeof processSample>;

const endpointSample = record({
  ...processFields,
  connections: measured,
  pooled_clients: measured,
  transactions_per_second: measured,
  cache_hit_ratio: measured,
  replica_lag_bytes: measured,
});
export type EndpointSample = Static<typeof endpointSample>;

const branchSample = record({ at: time, follow_lag_seconds: measured, retained_wal_bytes: measured });
export type BranchSample = Static<typeof branchSample>;

const serviceMetrics = record({
  ...periodFields,
  services: list(record({ name: text, samples: list(processSample) })),
});

const service = record(
  { name: text, state: enumOf('up', 'silent'), restart_count: count },
  { started_at: time, problem: text, next_step: text },
);
export type Service = Static<typeof service>;

const release = record({ version: text });
export type Release = Static<typeof release>;

const requestProgress = record({ progress: text });
export type RequestProgress = Static<typeof requestProgress>;

const finding = record(
  {
    /** What a consistency check's finding is about, for example `branch main of project shop`. */
    about: text,
    problem: text,
    is_mended: flag,
  },
  { next_step: text },
);
export type Finding = Static<typeof finding>;

/**
 * The result of `strata doctor`'s checks. `findings` are the problems found. `notes` give advice, and say which checks
 * were not run.
 */
const doctorReport = record({ findings: list(finding) }, { notes: list(text) });
export type DoctorReport = Static<typeof doctorReport>;

const stoppedBranch = record({
  project_id: text,
  project_name: text,
  branch_id: text,
  branch_name: text,
  is_cause: flag,
  used_size: bytes,
});

/** In a cluster, `level` is the lowest among the agents that are up, and `agents` names those that have it. */
const confinement = record(
  { level: enumOf('none', 'landlock', 'namespaces', 'full') },
  { reason: text, agents: list(text) },
);

/** `stopped_branches` lists the branches whose writes are rejected to keep disk space for production, if any. */
const computeResources = record(
  {
    memory: record(
      {
        limit_size: bytes,
        reserved_size: bytes,
        used_size: bytes,
        waiting_wake_count: count,
        early_suspend_count: count,
        rejected_wake_count: count,
      },
      { eviction_count: count, stop_count: count },
    ),
    caches: record({ limit_size: bytes, shared_size: bytes, private_size: bytes }),
  },
  { stopped_branches: list(stoppedBranch), confinement },
);
export type ComputeResources = Static<typeof computeResources>;

export const monitoringRoutes = {
  'GET /events': {
    action: 'account.read',
    summary:
      'Stream server-sent events until the client disconnects: ' +
      '"change" after any change, and "sample" when new metrics are available',
    contentType: 'text/event-stream',
    response: text,
  },
  'GET /projects/:project/endpoints/:endpoint/metrics': {
    action: 'branch.read',
    summary: 'Get an endpoint’s metrics for the last hour, day or week. There are no samples while it is suspended.',
    query: metricsQuery,
    response: record({ ...periodFields, samples: list(endpointSample) }),
  },
  'GET /projects/:project/branches/:branch/metrics': {
    action: 'branch.read',
    summary: 'Get the lag of a followed branch, and the WAL that its source retains, for the last hour, day or week',
    query: metricsQuery,
    response: record({ ...periodFields, samples: list(branchSample) }),
  },
  'GET /compute_resources': {
    action: 'platform.read',
    summary: 'Get the memory and the disk space that all computes use, their limits, and their confinement level',
    response: computeResources,
  },
  'GET /version': { action: 'account.read', summary: 'Get the version number of Strata', response: release },
  'GET /requests/:request/progress': {
    action: 'account.read',
    summary: 'Get the latest progress message of the request with this x-request-id, such as a download',
    response: requestProgress,
  },
  'GET /services': {
    action: 'platform.read',
    summary: 'List Strata’s processes, with advice for those that are not responding',
    response: record({ services: list(service) }),
  },
  'GET /services/metrics': {
    action: 'platform.read',
    summary: 'Get the metrics of Strata’s processes for the last hour, day or week',
    query: metricsQuery,
    response: serviceMetrics,
  },
  'GET /logs': { action: 'logs.read', summary: 'List the available logs', response: record({ logs: list(text) }) },
  'GET /logs/:log': {
    action: 'logs.read',
    summary:
      'Get the last lines of a log. With follow=true, also stream new lines. Requires an API key with full access.',
    query: object({
      lines: { type: 'string', pattern: '^\\d{1,5}$', description: 'a whole number from 0 to 99999' } as const,
      follow: flagText,
    }),
    contentType: 'text/plain',
    response: text,
  },
  'GET /doctor': {
    action: 'platform.read',
    summary: 'Check the metadata against storage and computes',
    response: doctorReport,
  },
  'GET /doctor/blockers': {
    action: 'project.read',
    summary:
      'List the findings that stop work, such as a full disk. Those about storage can be 30 seconds old. ' +
      'A caller who may not run doctor gets only their effects.',
    response: doctorReport,
  },
  'POST /doctor': {
    action: 'platform.manage',
    summary: 'Check the metadata against storage and computes, and repair what can be repaired without data loss',
    response: doctorReport,
  },
} satisfies RouteTable;
