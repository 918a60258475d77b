/** Operations: asynchronous work that a request starts. */
import type { Static } from 'typebox';
import { described, enumOf, exactObject, list, record } from './json-schema.ts';
import { pageQuery } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { count, cursorPagination, flag, integer, text, time } from './values.ts';

export const operation = record(
  {
    id: text,
    project_id: described(text, 'Empty for an operation of the whole platform'),
    action: text,
    status: enumOf('scheduling', 'running', 'finished', 'failed', 'cancelling', 'cancelled'),
    failures_count: count,
    created_at: time,
    updated_at: time,
    total_duration_ms: integer,
  },
  {
    branch_id: text,
    branch_label: described(text, 'The name of the branch when the operation began, or what an internal branch is for'),
    endpoint_id: text,
    error: text,
    retry_at: time,
    kind: described(text, 'The kind of job, such as restore or upgrade. The action is the closest one that Neon has.'),
    step: described(text, 'The step that a running job has reached'),
    progress: described(text, 'The progress within that step, as a message'),
    cancellable: described(flag, 'Whether the caller can cancel the running job now'),
  },
);
export type Operation = Static<typeof operation>;

export const operations = list(operation);

const operationResponse = record({ operation });

const operationList = record({ operations }, { pagination: cursorPagination });
export type OperationList = Static<typeof operationList>;

const message = { type: 'string', maxLength: 1000 } as const;

export const operationRoutes = {
  'GET /projects/:project/operations': { action: 'project.read', query: pageQuery, response: operationList },
  'GET /projects/:project/operations/:operation': { action: 'project.read', response: operationResponse },
  'GET /operations': {
    action: 'project.read',
    summary: 'List the running operations of all projects, and the latest operations of the whole platform',
    response: record({ operations }),
  },
  'GET /operations/:operation': {
    action: 'project.read',
    summary: 'Get an operation of any project, or of the whole platform',
    response: operationResponse,
  },
  'POST /operations/:operation/cancel': {
    action: 'branch.manage',
    summary: 'Cancel an operation. This requires the right to start it. Poll the operation until it has ended.',
    status: 202,
    response: operationResponse,
  },
  'POST /operations': {
    action: 'branch.manage',
    summary: 'Record a job that the client runs itself',
    body: exactObject({ kind: enumOf('dump_import', 'backup'), branch_id: text }, ['kind']),
    status: 201,
    response: operationResponse,
  },
  // This uses GET because it stores nothing, and would otherwise fill the audit log.
  'GET /operations/:operation/heartbeat': {
    action: 'branch.manage',
    summary: 'Report the progress of a job of the client. Without a heartbeat, it fails after a minute.',
    query: exactObject({ progress: message }, []),
    response: operationResponse,
  },
  'POST /operations/:operation/end': {
    action: 'branch.manage',
    summary: 'Record the outcome of a job of the client',
    body: exactObject({ error: message }, []),
    response: operationResponse,
  },
} satisfies RouteTable;
