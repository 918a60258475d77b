/** API routes for operations. */
import { ACTIVITIES } from '../../../api/access/activities.ts';
import type { Operation } from '../../../api/v2/operations.ts';
import { JOB_KINDS, traitsOf } from '../../../api/jobs/job-kinds.ts';
import { StrataError } from '../../../base/errors.ts';
import { type Access, HIDDEN_ERROR } from '../../access/access.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { OperationRow } from '../../metadata/metadata.ts';
import { Settings } from '../../metadata/settings.ts';
import { pageOf } from '../../routes/answers.ts';
import { NO_PROJECT } from '../operations.ts';

const OPERATIONS_LIMIT = { default: 1000, max: 1000 };
const PLATFORM_OPERATIONS_MAX = 100;
const CLIENT_TIMEOUT_MS = 60_000;

export function registerOperations(api: ApiScope): void {
  const { serve, control } = api;
  const { projects, operations, context } = control;
  const { metadata } = context;
  const isVisible = ({ project_id: projectId, branch_id: branchId }: OperationRow, access: Access): boolean =>
    access.mayOnProject(projectId === NO_PROJECT ? 'platform.read' : 'project.read', projectId) &&
    (access.sees(branchId) || metadata.byId('branches', branchId) === undefined);
  const find = (id: string, access: Access): OperationRow => {
    const row = metadata.byId('operations', id);
    if (row !== undefined && isVisible(row, access)) return row;
    throw new StrataError('not-found', `operation ${id} does not exist`);
  };
  const mayCancel = (row: OperationRow, access: Access): boolean => {
    const branch = metadata.byId('branches', row.branch_id);
    return branch === undefined ? access.isUnlimited : access.may(traitsOf(row).right ?? 'branch.manage', branch);
  };
  /** Progress can name tables and quote errors, so it is hidden like an error. */
  const shown = (row: OperationRow, access: Access): Operation => {
    const isHidden = () => !access.seesErrorsOf(row.project_id, row.branch_id);
    const stored = shapes.operation(row.error !== null && isHidden() ? { ...row, error: HIDDEN_ERROR } : row);
    const job = operations.running(row.id);
    if (job === undefined) return stored;
    const cancellable = operations.cancelObstacle(row) === undefined && mayCancel(row, access);
    return { ...stored, step: job.currentStep, progress: isHidden() ? undefined : job.progress?.(), cancellable };
  };

  registerClientJobs(api, (id, access) => shown(find(id, access), access));

  serve('GET /operations', ({ access }) => {
    const ofPlatform = operations.list(NO_PROJECT, { limit: PLATFORM_OPERATIONS_MAX }).items;
    const rows = [...operations.unfinished(), ...ofPlatform.filter(({ status }) => status !== 'running')].filter(
      (row) => access.sees(row.branch_id) && isVisible(row, access),
    );
    return { operations: rows.sort((a, b) => b.sequence - a.sequence).map((row) => shown(row, access)) };
  });

  serve('GET /operations/:operation', ({ params, access }) => ({
    operation: shown(find(params.operation, access), access),
  }));

  serve('POST /operations/:operation/cancel', ({ params, access }) => {
    const row = find(params.operation, access);
    if (!mayCancel(row, access)) {
      const next = `that counts as ${ACTIVITIES[traitsOf(row).right ?? 'branch.manage']}; ask a maintainer or an admin`;
      throw new StrataError('forbidden', `you may not cancel operation ${row.id}: ${next}`);
    }
    const obstacle = operations.cancelObstacle(row);
    if (obstacle !== undefined) throw new StrataError('conflict', `cannot cancel operation ${row.id}: ${obstacle}`);
    operations.job(row.id).cancel();
    return { operation: shown(find(row.id, access), access) };
  });

  serve('GET /projects/:project/operations', ({ params, query, access }) => {
    const page = operations.list(projects.get(params.project).id, pageOf(query, OPERATIONS_LIMIT));
    return {
      operations: page.items.filter((row) => access.sees(row.branch_id)).map((row) => shown(row, access)),
      ...(page.cursor === undefined ? {} : { pagination: { cursor: page.cursor } }),
    };
  });

  serve('GET /projects/:project/operations/:operation', ({ params, access }) => {
    const { id: projectId } = projects.get(params.project);
    const row = metadata.byId('operations', params.operation);
    if (row?.project_id === projectId && isVisible(row, access)) return { operation: shown(row, access) };
    throw new StrataError('not-found', `operation ${params.operation} does not exist in project ${projectId}`);
  });
}

/** Serves api/client/client-jobs.ts. Only the key that began a job can report on it. */
function registerClientJobs({ serve, control }: ApiScope, show: (id: string, access: Access) => Operation): void {
  const { metadata, operations } = control.context;
  const clients = new Map<string, { keyId: number; timer: NodeJS.Timeout }>();
  const clientOf = (id: string, access: Access) => {
    const client = clients.get(id);
    if (client?.keyId === access.key.id) return client;
    throw new StrataError('not-found', `operation ${id} is not a running job of this API key`);
  };
  const end = (id: string, error: string | undefined): void => {
    clearTimeout(clients.get(id)?.timer);
    clients.delete(id);
    if (error === undefined) operations.finish(id);
    else operations.fail(id, error);
  };

  serve('POST /operations', ({ body: { kind, branch_id: branchId }, access }) => {
    const branch = metadata.byId('branches', branchId ?? null);
    if (branchId === undefined) access.require('platform.manage');
    else if (branch === undefined || !access.may(JOB_KINDS[kind].right, branch))
      throw new StrataError('not-found', `branch ${branchId} does not exist, or you may not manage it`);
    const { id } = operations.job(operations.beginAlone(kind, { projectId: branch?.project_id, branchId }));
    const abandon = async () => end(id, 'its command no longer reports');
    const timer = setTimeout(() => operations.inBackground(`end of operation ${id}`, abandon()), CLIENT_TIMEOUT_MS);
    clients.set(id, { keyId: access.key.id, timer: timer.unref() });
    return { operation: show(id, access) };
  });

  serve('GET /operations/:operation/heartbeat', ({ params: { operation: id }, query, access }) => {
    clientOf(id, access).timer.refresh();
    operations.job(id).progress = () => query.progress;
    return { operation: show(id, access) };
  });

  serve('POST /operations/:operation/end', ({ params: { operation: id }, body, access }) => {
    clientOf(id, access);
    end(id, body.error);
    const { kind, created_at: startedAtMs } = metadata.byId('operations', id)!;
    if (kind === 'backup' && body.error === undefined) new Settings(metadata).manualBackup = { startedAtMs };
    return { operation: show(id, access) };
  });
}
