/**
 * Records the server's requests in the audit log (core/audit-log.ts): changes, reads of secrets and rows, and
 * rejections. A response that may contain a secret or rows is sent only after its entry is stored.
 */
import { Readable } from 'node:stream';
import type { FastifyInstance, FastifyRequest } from 'fastify';
import type { Action } from '../../api/access/policy.ts';
import type { Access } from '../access/access.ts';
import { type Actor, countRejection, type Entity, entityOf, outcomeOf, requestEntry } from '../audit/request-audit.ts';
import type { Control } from '../control.ts';
import { type PendingEntry, STATUS_UNKNOWN } from '../core/audit-log.ts';
import type { MetadataChange } from '../metadata/metadata.ts';
import { isOutOfSpace } from '../metadata/sqlite-database.ts';
import { isReadOnly } from '../routes/access.ts';
import { isAllowedOnFullDisk } from './full-disk.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';

/**
 * A read request is recorded if its route has one of these actions. `platform.manage` covers backups and WAL, and
 * `masks.manage` the rules, which can quote the source's rows.
 */
const RECORDED_READS = new Set<Action | undefined>([
  'rows.read',
  'branch.connect',
  'logs.read',
  'masks.manage',
  'platform.manage',
]);
/**
 * Read routes that are not audited although their action is in `RECORDED_READS`, because they return only names or
 * progress.
 */
const UNRECORDED_ROUTES = new Set(['/api/v2/logs', '/api/v2/imports/:import']);
/** The CLI polls this route during every slow request, and gets 404 until there is progress to report. */
const PROGRESS_ROUTE = '/api/v2/requests/:request/progress';
const REJECTIONS = new Set([400, 401, 403, 404]);

type Answer = Readonly<Record<string, unknown>>;

export function registerAuditHooks(server: FastifyInstance, control: Control): void {
  const { audit, log } = control.context;
  const pendingEntries = new WeakMap<FastifyRequest, PendingEntry>();

  /**
   * Calls `store` to write a request's audit entry. If the disk is full, a request that is still allowed then, such as
   * one that frees space, continues without an entry.
   */
  const storeFor = (request: FastifyRequest, store: () => void): void => {
    try {
      store();
    } catch (error) {
      if (!isOutOfSpace(error) || !isAllowedOnFullDisk(request)) throw error;
      log.error({ err: error, requestId: request.id }, 'could not record a request in the audit log: the disk is full');
    }
  };

  server.addHook('preHandler', (request, _reply, done) => {
    if ((request.access as Access | undefined) === undefined || isReadOnly(request)) return done();
    const pending = audit.begin((changes) => {
      const entity = withBranch(control, { ...createdBy(request, changes), ...entityOf(request) }, request);
      return { ...requestEntry(request, request.access, kindOf(request), entity), status: STATUS_UNKNOWN };
    });
    pendingEntries.set(request, pending);
    if (actsOutsideMetadata(request)) storeFor(request, () => pending.store());
    pending.run(done);
  });

  server.addHook('onSend', (request, { statusCode: status }, payload, done) => {
    const isChange = !isReadOnly(request);
    if (status < 400 && !isChange && !isRecordedRead(request)) return done();
    const answer = (): Answer => (isChange || status >= 400 ? parse(payload) : {});
    const describe = () => {
      const shown = answer();
      const entity = withBranch(control, entityOf(request, status < 400 ? shown : {}), request);
      const entry = requestEntry(request, request.access, kindOf(request), entity);
      return { ...entry, ...outcomeOf(status, shown['message']) };
    };
    const pending = pendingEntries.get(request);
    pendingEntries.delete(request);
    if (pending?.finish(describe) === true) return done();
    const isAdmitted = (request.access as Access | undefined) !== undefined;
    if (REJECTIONS.has(status) || (status >= 500 && isAdmitted)) {
      // Do not audit a request for an unknown route. Browsers and Neon's clients routinely probe for optional paths,
      // and such a probe is not an attempt to gain access.
      if (!request.is404 && !(status === 404 && request.routeOptions.url === PROGRESS_ROUTE))
        countRejection(audit, request, status, String(answer()['message']), callerOf(control, request));
    } else if (isAdmitted && (isChange || isRecordedRead(request))) {
      try {
        storeFor(request, () => audit.addOnce(identityOf(control, request, status), describe));
      } catch (error) {
        if (payload instanceof Readable) payload.destroy();
        return done(error as Error);
      }
    }
    done();
  });
}

/** Previews, and the check of masking rules or of a source, are POST requests that change nothing. */
function kindOf(request: FastifyRequest): 'change' | 'read' {
  const { merge } = (request.body ?? {}) as { readonly merge?: { readonly preview?: unknown } | null };
  const { url = '' } = request.routeOptions;
  const isPreview = url.endsWith('/merge') ? merge?.preview === true : /\/(?:check|masks\/preview)$/.test(url);
  return isReadOnly(request) || isPreview ? 'read' : 'change';
}

function isRecordedRead({ routeOptions: { config, url = '' } }: FastifyRequest): boolean {
  return RECORDED_READS.has(config.action) && !UNRECORDED_ROUTES.has(url);
}

/** Returns true for an admin's request that may act without writing any metadata, such as a backup or a repair. */
function actsOutsideMetadata({ method, routeOptions: { config, url = '' } }: FastifyRequest): boolean {
  return method === 'POST' && config.action === 'platform.manage' && !/^\/api\/v2\/(projects|timelines)\b/.test(url);
}

/** Returns the caller of a rejected request. A key that has expired still identifies one. */
function callerOf({ apiKeys, context }: Control, request: FastifyRequest): Actor | undefined {
  if ((request.access as Access | undefined) !== undefined) return request.access;
  const key = apiKeys.identify(request.headers.authorization);
  return key && { key, user: context.metadata.byId('users', key.user_id) };
}

/** Returns a string that is equal for repetitions of the same API request, so that they can share one audit entry. */
function identityOf(control: Control, request: FastifyRequest, status: number): string {
  const { access, ip, method, routeOptions, params } = request;
  const named = withDefaultBranch(control, entityOf(request), request);
  return JSON.stringify([access.key.id, ip, method, routeOptions.url, params, named, status, kindOf(request)]);
}

/**
 * Returns the ID of the project, branch or endpoint that the request creates. The ID is taken from the metadata
 * changes, so that the audit entry has it even if a crash prevents the response.
 */
function createdBy({ routeOptions: { url = '' } }: FastifyRequest, changes: readonly MetadataChange[]): Entity {
  const kinds: Readonly<Record<string, string>> = { projects: 'project', branches: 'branch', endpoints: 'endpoint' };
  const created = changes.find(({ table, id }) => table in kinds && id !== undefined && url.endsWith(`/${table}`));
  return created === undefined ? {} : { [`${kinds[created.table]}_id`]: String(created.id) };
}

/** Adds the default branch to the audit entry of a connection string request that names no branch or endpoint. */
function withDefaultBranch({ branches }: Control, entity: Entity, { routeOptions }: FastifyRequest): Entity {
  const { project_id: projectId, branch_id: branchId, endpoint_id: endpointId } = entity;
  if (routeOptions.config.action !== 'branch.connect' || (branchId ?? endpointId) !== undefined) return entity;
  return projectId === undefined ? entity : { ...entity, branch_id: branches.defaultBranch(projectId).id };
}

/** Adds the ID and name of the branch that a request concerns, which it may name by an endpoint, log or timeline. */
function withBranch(control: Control, named: Entity, request: FastifyRequest): Entity {
  const { metadata } = control.context;
  const entity = withDefaultBranch(control, named, request);
  const { log = null, timeline } = request.params as Readonly<Record<string, string | undefined>>;
  const branchId = entity['branch_id'] ?? metadata.byId('endpoints', entity['endpoint_id'] ?? log)?.branch_id;
  const branch =
    timeline === undefined ? metadata.byId('branches', branchId ?? null) : metadata.get(ownerOfTimeline(timeline));
  // Add nothing if the branch belongs to another project than the request does. That branch's name must not appear in
  // this project's audit log.
  if (branch === undefined || (entity['project_id'] ?? branch.project_id) !== branch.project_id) return entity;
  return { ...entity, project_id: branch.project_id, branch_id: branch.id, branch_name: branch.name };
}

function parse(payload: unknown): Answer {
  return typeof payload === 'string' && payload.startsWith('{') ? (JSON.parse(payload) as Answer) : {};
}
