/**
 * The HTTP server. It handles authentication, request IDs, errors and limits for the API under /api/v2. `GET /health`
 * reports whether the platform is ready.
 *
 * Errors have Neon's body {request_id, code, message}. API requests get status 503 until the platform is ready.
 */
import { Readable } from 'node:stream';
import { AjvCompiler } from '@fastify/ajv-compiler';
import fastify, { type FastifyError, type FastifyInstance, type FastifyReply, type FastifyRequest } from 'fastify';
import type { FastifySchemaValidationError } from 'fastify';
import type { BackupAdmin, BackupMonitor } from '../../api/backups.ts';
import { VERSION_HEADER } from '../../api/client/releases.ts';
import type { DatabaseImportAdmin } from '../../api/database-imports.ts';
import type { SafekeeperAdmin } from '../../api/control.ts';
import { RETRY_AFTER_SECONDS, StrataError, errorTable, publicCode, toStrataError } from '../../base/errors.ts';
import type { Metric } from '../../base/metrics.ts';
import { sendErrorsAsJson } from '../../base/net/http-errors.ts';
import { clientOf, type TrustedProxies } from '../../api/settings/trusted-proxies.ts';
import type { Health } from '../../api/v2/monitoring.ts';
import type { StorageTools } from '../../api/cluster/storage-tools.ts';
import type { NodeAdmin } from '../../api/cluster/node-admin.ts';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import type { LogSource } from '../../base/disk/log-directory.ts';
import { packageVersion } from '../../base/process/package-version.ts';
import { chooseRequestId, inRequest } from '../../base/request-id.ts';
import type { Access } from '../access/access.ts';
import { type RecoveryKeyAdmin, registerRecoveryKey } from '../admin/recovery-key-routes.ts';
import { queueRequests } from '../admission/request-queue.ts';
import { requireOperation, admit } from '../routes/access.ts';
import { registerApiKeys } from '../access/routes/api-key-routes.ts';
import { registerAuditLog } from '../audit/routes/audit-routes.ts';
import { registerBackups } from '../admin/backup-routes.ts';
import { type CopyAdmin, registerCopies, type StoreMover } from '../admin/copy-routes.ts';
import { registerFollows } from '../follow/routes/follow-routes.ts';
import { examineFollows } from '../follow/follow-status.ts';
import { sendError } from '../routes/answers.ts';
import { abbreviate } from '../routes/request-fields.ts';
import { apiOf } from '../routes/serve.ts';
import type { Consumption } from '../usage/consumption.ts';
import { registerConsumption } from '../usage/routes/consumption-routes.ts';
import type { Control } from '../control.ts';
import { registerClientPackage } from './client-package.ts';
import { registerConsent } from './consent-hooks.ts';
import { registerConsole } from './console-files.ts';
import { openRowsAdvice, restrictionAdvice } from '../branches/restricting.ts';
import { unsearchedAdvice } from '../masks/exposures.ts';
import { sharingAdvice } from '../branches/shared-passwords.ts';
import { Blockers } from '../blockers.ts';
import { buildAdvice, examine, restartAdvice } from '../doctor.ts';
import { registerDatabaseImports } from '../projects/routes/database-import-routes.ts';
import { registerEvents } from '../usage/routes/events-route.ts';
import { registerAuditHooks } from './audit-hooks.ts';
import { admitOnFullDisk } from './full-disk.ts';
import { registerLogs } from '../admin/log-routes.ts';
import type { MetricHistory } from '../usage/metric-history.ts';
import { registerMetrics, type ReadMetrics } from '../usage/routes/metrics-route.ts';
import { registerMonitoring } from '../usage/routes/monitoring-routes.ts';
import { assertRepresentable, assertShallow } from './request-limits.ts';
import { registerMcp } from './mcp-route.ts';
import { registerOpenApi } from './openapi.ts';
import { admitIfReplaced } from './replaced-platform.ts';
import { registerExtensions } from '../projects/routes/extension-routes.ts';
import { registerRestriction } from '../access/routes/restriction-routes.ts';
import { registerRestores } from '../point-in-time/routes/restore-routes.ts';
import { registerUser } from '../users/routes/user-routes.ts';
import { registerProjects } from '../projects/routes/project-routes.ts';
import { registerBranches } from '../branches/routes/branch-routes.ts';
import { registerSnapshots } from '../point-in-time/routes/snapshot-routes.ts';
import { registerUpgrades } from '../upgrade/routes/upgrade-routes.ts';
import { registerCatalog } from '../branches/routes/catalog-routes.ts';
import { registerEndpoints } from '../endpoints/routes/endpoint-routes.ts';
import { registerOperations } from '../core/routes/operation-routes.ts';
import { registerMasks } from '../masks/routes/mask-routes.ts';
import { registerMerges } from '../merge/routes/merge-routes.ts';
import { registerReverts } from '../merge/routes/revert-routes.ts';
import { registerRecordings } from '../merge/routes/recording-routes.ts';
import { registerCommits } from '../history/routes/commit-routes.ts';
import { registerRowComparison } from '../diff/routes/row-routes.ts';
import { registerSchemas } from '../diff/routes/schema-routes.ts';
import { uncomparedCopies } from '../shards/reference-copies.ts';
import { registerShards } from '../shards/routes/shard-routes.ts';
import { registerStorage } from '../usage/routes/storage-routes.ts';
import { registerNodes } from '../admin/node-routes.ts';
import { registerSafekeepers } from '../admin/safekeeper-routes.ts';
import { registerTools } from '../admin/tool-routes.ts';
import { Accounts } from '../users/accounts.ts';
import { registerUsers } from '../users/routes/member-routes.ts';
import { recordSeenPasswords } from '../access/seen-passwords.ts';
import { undecidedPasswords } from '../access/withdrawn-passwords.ts';
import { registerQuotas } from '../quotas/routes/quota-routes.ts';
import { registerSignIn } from '../users/routes/sign-in-routes.ts';
import { registerMergeRequests } from '../merge/routes/request-routes.ts';
import { registerAnonymizedBranches } from '../masks/routes/neon-routes.ts';
import { registerBuilds } from '../projects/routes/build-routes.ts';

/** `AjvCompiler` caches one validator compiler per set of options. */
const compiler = AjvCompiler();
const AJV_OPTIONS = {
  ...{ coerceTypes: false, removeAdditional: false, verbose: true, allowUnionTypes: true },
  // A route's first request waits for its validator. TypeBox builds the schemas, so they need no validation themselves.
  ...{ validateSchema: false, code: { optimize: false } },
};
const VERSION = packageVersion();
const BODY_LIMIT_BYTES = 1024 * 1024;
const REQUEST_TIMEOUT_MS = 60_000;
/** Requests that take longer than this are logged. */
const SLOW_REQUEST_MS = 100;

/** The administrative functions outside the control plane that the HTTP API exposes, such as backups and logs. */
export interface PlatformAdmin {
  readonly safekeepers: SafekeeperAdmin;
  readonly backups: BackupAdmin;
  readonly recoveryKeys?: RecoveryKeyAdmin;
  readonly bucketAdvice?: () => Promise<readonly string[]>;
  readonly scheduledBackups?: BackupMonitor | undefined;
  readonly copies?: CopyAdmin;
  /** Absent in a cluster. */
  readonly storeMover?: StoreMover;
  readonly databaseImports: DatabaseImportAdmin;
  readonly readMetrics: () => Promise<readonly Metric[]>;
  readonly logs: LogSource;
  /** Returns the kinds of problem that the platform's other processes have, for `/health`. */
  readonly problems?: () => readonly string[];
  /** Manages the nodes of a cluster. Absent on a single machine. */
  readonly nodes?: NodeAdmin;
  /** Gives CLI commands access to the storage services of a multi-host cluster. Absent on a single machine. */
  readonly tools?: StorageTools;
  readonly trustedProxies?: TrustedProxies | undefined;
}

/** The routes of an absent administrative function are not registered, except those that need a cluster. */
export interface ApiServerOptions extends Partial<Omit<PlatformAdmin, 'readMetrics'>> {
  readonly control: Control;
  /** The usage meter. If absent, the API reports no consumption. */
  readonly consumption?: Consumption;
  /** Collects the metrics. If absent, `/metrics` is not served. */
  readonly metrics?: ReadMetrics;
  /** The recorded metric history. If absent, the API does not serve it. */
  readonly history?: MetricHistory;
  /** Manages users and their sign-in. If omitted, the server has no public URL and no single sign-on. */
  readonly accounts?: Accounts;
  /** In a cluster, resolves when the proxies and agents have received all route and admission rule changes so far. */
  readonly published?: () => Promise<void> | undefined;
  /** Returns whether the platform is ready. Called for each request. */
  readonly isReady: () => boolean;
}

/** Creates the API server. The caller starts it with `await server.listen({ host, port })`. */
export function createApiServer(options: ApiServerOptions): FastifyInstance {
  const { control, accounts = new Accounts(control), isReady } = options;
  const { disk } = control.context;
  const server = fastify({
    bodyLimit: BODY_LIMIT_BYTES,
    requestTimeout: REQUEST_TIMEOUT_MS,
    forceCloseConnections: true,
    // Fastify's built-in responses to a closing server, a missing Host header and a framework error lack the API's
    // error format, so override them.
    return503OnClosing: false,
    http: { requireHostHeader: false },
    frameworkErrors: (error, request, reply: FastifyReply) => {
      const body = { request_id: request.id, code: publicCode('bad-request'), message: error.message };
      void reply
        .code(error.statusCode ?? 400)
        .header('x-request-id', request.id)
        .header(VERSION_HEADER, VERSION)
        .send(body);
    },
    genReqId: (request) => chooseRequestId(request.headers['x-request-id']),
    ajv: { customOptions: AJV_OPTIONS },
    schemaController: { compilersFactory: { buildValidator: compileLazily } },
    schemaErrorFormatter: (errors, part) => new StrataError('bad-request', describeInvalid(errors[0], part)),
  });
  supportProxies(server, options.trustedProxies);
  readBodies(server);
  followRequests(server, control);
  registerAuditHooks(server, control);
  rejectWhileClosing(server);
  sendErrorsAsJson(server.server, (message) => ({
    request_id: chooseRequestId(undefined),
    code: publicCode('bad-request'),
    message,
  }));
  server.decorateRequest('access');
  server.setErrorHandler((error: FastifyError, request, reply) => handleError(control, error, request, reply));
  server.setNotFoundHandler((request, reply) => {
    const path = request.url.split('?')[0];
    // Do not change the wording of this message. Neon's clients take it to mean that an optional service is missing,
    // and continue without that service.
    const message = `${request.method} ${path} is not available: Strata does not provide this service`;
    return sendError(reply, new StrataError('not-found', message));
  });

  server.get<{ Querystring: { strict?: string } }>('/health', (request, reply) => {
    const status: Health = !isReady() ? 'starting' : disk === undefined || disk.level === 'ok' ? 'ready' : 'disk-full';
    // Problems of the platform's other processes fail the health check only with `?strict`. Otherwise load balancers
    // would stop sending requests to an API that still works.
    const problems = [...(options.problems?.() ?? []), ...(control.context.ownership?.replaced ? ['replaced'] : [])];
    const isHealthy = status === 'ready' && (request.query.strict === undefined || problems.length === 0);
    return reply.code(isHealthy ? 200 : 503).send(problems.length === 0 ? { status } : { status, problems });
  });
  if (options.metrics !== undefined) registerMetrics(server, control, options.metrics);
  registerConsole(server);
  registerClientPackage(server, VERSION);
  registerMcp(server, control, isReady);
  registerSignIn(server, control, accounts);
  server.register(
    async (scope) => {
      queueRequests(scope);
      scope.addHook('onRequest', async (request, reply) => {
        // `/nodes` is served during startup, because it shows what a starting cluster is waiting for.
        if (!isReady() && request.routeOptions.url !== '/api/v2/nodes') {
          throw new StrataError('unavailable', 'the platform is starting: try again in a moment');
        }
        admit(request, reply, control);
        admitIfReplaced(request, control.context.ownership);
        admitOnFullDisk(request, disk);
      });
      scope.addHook('preHandler', async (request) => assertRepresentable(request));
      registerConsent(scope);
      scope.addHook('onSend', (request, _reply, _payload, done) => {
        // Delay the response until proxies and agents have the change, so that the client's next connection sees it,
        // for example a new `allowed_ips`.
        const published = request.method === 'GET' ? undefined : options.published?.();
        if (published === undefined) done();
        else void published.finally(done);
      });
      recordSeenPasswords(scope, control.context);
      scope.addHook('preHandler', async (request) => requireOperation(request, control));
      const api = apiOf(scope, control);
      registerOpenApi(api);
      registerAuditLog(api);
      registerRestriction(api);
      if (options.safekeepers !== undefined) registerSafekeepers(api, options.safekeepers);
      registerApiKeys(api);
      if (options.consumption !== undefined) registerConsumption(api, options.consumption);
      if (options.backups !== undefined) registerBackups(api, options.backups, options.recoveryKeys);
      if (options.copies !== undefined) registerCopies(api, options.copies, options.storeMover);
      if (options.recoveryKeys !== undefined) registerRecoveryKey(api, options.recoveryKeys);
      if (options.databaseImports !== undefined) registerDatabaseImports(api, options.databaseImports);
      registerFollows(api);
      registerExtensions(api);
      registerBuilds(api);
      registerRestores(api);
      registerUser(api, accounts);
      registerProjects(api);
      registerBranches(api);
      registerSnapshots(api);
      registerUpgrades(api);
      registerCatalog(api);
      registerEndpoints(api);
      registerOperations(api);
      registerSchemas(api);
      registerShards(api);
      registerStorage(api);
      registerRowComparison(api);
      registerCommits(api);
      registerRecordings(api);
      registerMergeRequests(api);
      registerMerges(api);
      registerReverts(api);
      registerAnonymizedBranches(api);
      registerMasks(api);
      registerEvents(api, [control.context.metadata, options.databaseImports], options.history);
      if (options.history !== undefined) registerMonitoring(api, options.history, options.consumption);
      if (options.logs !== undefined) registerLogs(api, options.logs);
      registerUsers(api, accounts);
      registerQuotas(api, accounts);
      registerTools(api, options.tools);
      registerNodes(api, options.nodes);
      const report = async (access: Access, repair: boolean) => {
        const risks = (await options.nodes?.risks()) ?? [];
        const notes = [
          ...uncomparedCopies(control),
          ...risks,
          ...(await restartAdvice(control)),
          ...(await sharingAdvice(control)),
          ...(await buildAdvice(control.context)),
          ...restrictionAdvice(control.context.metadata),
          ...openRowsAdvice(control.context.metadata),
          ...unsearchedAdvice(control.context.metadata),
          ...undecidedPasswords(control.context.metadata),
          ...(options.recoveryKeys?.advice() ?? []),
          ...((await options.bucketAdvice?.()) ?? []),
        ];
        const findings = [
          ...(options.nodes?.examine() ?? []),
          ...(await examine(control, repair, access)),
          ...(options.scheduledBackups?.examine() ?? []),
          ...((await options.copies?.examine()) ?? []),
          ...examineFollows(control, access),
        ];
        return notes.length === 0 ? { findings } : { findings, notes };
      };
      api.serve('GET /doctor', ({ access }) => report(access, false));
      api.serve('POST /doctor', ({ access }) => report(access, true));
      const blockers = new Blockers(control);
      api.serve('GET /doctor/blockers', async ({ access }) => ({ findings: await blockers.list(access) }));
    },
    { prefix: '/api/v2' },
  );
  return server;
}

/** Compiles a route's schema on its first request. Compiling all schemas eagerly added 0.3 s to each start. */
const compileLazily: typeof compiler = (schemas, options) => (route) => {
  let validate: Validate | undefined;
  const validateLater: Validate = (value) => {
    validate ??= compiler(schemas, options)(route) as Validate;
    return validate(value) || { error: validate.errors };
  };
  return validateLater as ReturnType<ReturnType<typeof compiler>>;
};

/** Makes each request's `ip` and `host` those of its client, and asks reverse proxies not to buffer streams. */
function supportProxies(server: FastifyInstance, proxies: TrustedProxies | undefined): void {
  server.addHook('onRequest', (request, _reply, done) => {
    const { address, host } = clientOf(request.socket.remoteAddress, request.raw, proxies);
    Object.defineProperties(request, { ip: { value: address }, host: { value: host } });
    done();
  });
  server.addHook('onSend', (_request, reply, payload, done) => {
    if (payload instanceof Readable) reply.header('x-accel-buffering', 'no');
    done();
  });
}

/** Adds the request ID to the response and to all related log lines, and logs slow requests. */
function followRequests(server: FastifyInstance, control: Control): void {
  server.addHook('onRequest', (request, reply, done) => {
    reply.header('x-request-id', request.id).header(VERSION_HEADER, VERSION);
    done();
  });
  // Attach the request ID to the async context, for log lines. This must happen after Fastify has read the body,
  // because reading the body loses that context.
  server.addHook('preHandler', (request, _reply, done) => inRequest(request.id, done));
  server.addHook('onResponse', (request, reply, done) => {
    const tookMs = Math.round(reply.elapsedTime);
    if (tookMs > SLOW_REQUEST_MS) {
      const details = { requestId: request.id, status: reply.statusCode, tookMs };
      control.context.log.info(details, `${request.method} ${request.routeOptions.url ?? 'unknown route'} was slow`);
    }
    done();
  });
}

function rejectWhileClosing(server: FastifyInstance): void {
  let isClosing = false;
  server.addHook('preClose', async () => {
    isClosing = true;
  });
  server.addHook('onRequest', (_request, _reply, done) => {
    done(isClosing ? new StrataError('unavailable', 'the platform is stopping') : undefined);
  });
}

/** Parses request bodies as JSON. An empty body may have any content type; axios, for example, declares a form. */
function readBodies(server: FastifyInstance): void {
  server.removeAllContentTypeParsers();
  server.addContentTypeParser('*', { parseAs: 'string' }, (request, text, done) => {
    if (text === '') return done(null, undefined);
    const type = request.headers['content-type'] ?? 'none';
    if (!/^application\/json\b/i.test(type)) {
      return done(new StrataError('bad-request', `content type ${type} is not supported: send application/json`));
    }
    let body: unknown;
    try {
      body = JSON.parse(text as string);
      assertShallow(body);
    } catch (error) {
      if (error instanceof StrataError) return done(error);
      // Omit the parser's message, because it quotes the body, which may contain secrets.
      return done(new StrataError('bad-request', 'the body is not valid JSON', { cause: error }));
    }
    done(null, body);
  });
}

function handleError(control: Control, thrown: FastifyError, request: FastifyRequest, reply: FastifyReply) {
  const { disk } = control.context;
  const known = asStrataError(thrown);
  const error = known.code === 'internal' && disk !== undefined && isDiskFull(known) ? disk.error(known) : known;
  if (error.code === 'overloaded') reply.header('retry-after', RETRY_AFTER_SECONDS);
  else if (errorTable[error.code].httpStatus >= 500 && error.code !== 'not-implemented') {
    const route = `${request.method} ${request.routeOptions.url ?? 'unknown route'}`;
    control.context.log.error({ err: error, requestId: request.id }, `${route} failed`);
  }
  return sendError(reply, error);
}

/**
 * Converts an error for the response. Fastify's own errors with a status below 500, such as an oversized body, become
 * `bad-request`.
 */
function asStrataError(thrown: FastifyError | StrataError): StrataError {
  if (thrown instanceof StrataError) return thrown;
  if (thrown.statusCode !== undefined && thrown.statusCode < 500) return new StrataError('bad-request', thrown.message);
  return toStrataError(thrown);
}

interface Validate {
  (value: unknown): unknown;
  readonly errors?: unknown;
}

/** With the option `verbose`, Ajv adds these fields to an error. */
interface InvalidValue extends FastifySchemaValidationError {
  readonly data?: unknown;
  readonly parentSchema?: { readonly description?: string };
}

/** Formats a validation error, such as `project.pg_version must be integer, not "x"`. */
function describeInvalid(error: InvalidValue | undefined, part: string): string {
  if (error === undefined) return `the ${part} is not valid`;
  const path = error.instancePath.slice(1).replaceAll('/', '.');
  const where = path === '' ? `the ${part === 'querystring' ? 'query' : part}` : path;
  const allowed = error.params['allowedValues'];
  const described = error.keyword === 'pattern' ? error.parentSchema?.description : undefined;
  const expected = Array.isArray(allowed)
    ? `must be one of ${allowed.join(', ')}`
    : described === undefined
      ? (error.message ?? 'is not valid')
      : `must be ${described}`;
  if (error.params['missingProperty'] !== undefined) return `${where} ${expected}`;
  return `${where} ${expected}, not ${abbreviate(error.data)}`;
}
