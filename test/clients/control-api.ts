/**
 * A test client for the complete API of an in-memory control plane (test/harness/fake-world.ts). Every response is
 * validated against Neon's or Strata's OpenAPI document.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { FastifyInstance } from 'fastify';
import type { Route } from '../../src/api/v2/route.ts';
import { ROUTES } from '../../src/api/v2/routes.ts';
import { logDirectory } from '../../src/base/disk/log-directory.ts';
import { StrataError } from '../../src/base/errors.ts';
import { createLog } from '../../src/base/log.ts';
import type { Metric } from '../../src/base/metrics.ts';
import { Consumption } from '../../src/control/usage/consumption.ts';
import { World } from '../harness/fake-world.ts';
import { MetricHistory } from '../../src/control/usage/metric-history.ts';
import { createApiServer } from '../../src/control/http/server.ts';
import { ApiDescription, type ApiDocument } from './api-description.ts';
import { fakeBackups, fakeCopies, fakeDatabaseImports, fakeSafekeepers } from './fake-admins.ts';
import { assertAsNeon } from './neon-openapi.ts';

export type Json = Record<string, unknown>;

const PREFIX = '/api/v2';
/** Caches compiled OpenAPI documents by the server's set of routes, because compiling is slow. */
const ownDescriptions = new Map<string, ApiDescription>();
const NOTHING_DESCRIBED = new ApiDescription('nobody', { paths: {}, components: { responses: {} } });
const definitions = new ApiDescription('api/v2', { paths: definedPaths(), components: { responses: {} } });

export class Api implements AsyncDisposable {
  readonly world = new World();
  ready = true;
  readonly consumption = this.countConsumption();
  /** The metric values that the test supplies for the next sample of the metric history. */
  metrics: readonly Metric[] = [];
  readonly history = new MetricHistory({
    path: join(this.world.dataDirectory, 'metrics.db'),
    read: async () => this.metrics,
    now: () => this.world.nowMs,
    log: createLog({ name: 'test', level: 'silent' }),
  });
  readonly server: FastifyInstance;
  readonly key = readFileSync(join(this.world.dataDirectory, 'api-key'), 'utf8').trim();
  /** The server's routes under the Neon-compatible API prefix, such as `GET /projects/:project`. */
  readonly servedRoutes = new Set<string>();
  /** The API routes that have served at least one successful request. */
  readonly answeredRoutes = new Set<string>();

  /** If `counts` is true, the server also has the API routes that report resource consumption. */
  constructor({ counts = false } = {}) {
    this.server = createApiServer({
      nodes: {
        list: async () => ({ nodes: [] }),
        risks: async () => [],
        finalize: () => {},
        remove: async () => {},
        moveProject: async () => {},
        examine: () => [],
      },
      tools: {
        scrub: () => assert.fail('no storage'),
        openWal: (id) => Promise.reject(new StrataError('not-found', `timeline ${id} belongs to no project`)),
        callPageserver: async () => ({ result: {} }),
        uploads: {
          begin: async () => ({ id: '1', data_directory: '/uploads/1' }),
          write: async () => {},
          discard: async () => {},
        },
      },
      control: this.world.control,
      ...(counts ? { consumption: this.consumption } : {}),
      safekeepers: fakeSafekeepers,
      backups: fakeBackups,
      recoveryKeys: {
        status: () => ({ id: null, confirmed: false, encrypted: false }),
        advice: () => [],
        reveal: () => 'key',
        change: async () => 'new key',
        confirm: async () => {},
      },
      copies: fakeCopies,
      storeMover: { begin: async () => this.world.control.operations.begin('store_move', {}, 'finished') },
      databaseImports: fakeDatabaseImports,
      metrics: async () => this.metrics,
      history: this.history,
      logs: logDirectory(join(this.world.dataDirectory, 'logs')),
      isReady: () => this.ready,
    });
    this.server.addHook('onRoute', ({ method, url }) => {
      if (method !== 'HEAD' && url.startsWith(PREFIX))
        this.servedRoutes.add(`${String(method)} ${url.slice(PREFIX.length)}`);
    });
    this.server.addHook('onRequest', async (request, reply) => {
      reply.header('x-route', request.routeOptions.url?.slice(PREFIX.length) ?? '');
    });
  }

  /** Opens the database of resource consumption records. Call it again after restarting the fake control plane. */
  countConsumption(): Consumption {
    return new Consumption(this.world.control.context);
  }

  async call(
    method: 'GET' | 'POST' | 'PATCH' | 'PUT' | 'DELETE',
    path: string,
    body?: unknown,
    headers: Record<string, string> = {},
  ) {
    const own = await this.describe();
    const isBinary = Buffer.isBuffer(body);
    const response = await this.server.inject({
      method,
      url: `${PREFIX}${path}`,
      headers: {
        authorization: `Bearer ${this.key}`,
        ...(body === undefined ? {} : { 'content-type': `application/${isBinary ? 'octet-stream' : 'json'}` }),
        ...headers,
      },
      ...(body === undefined ? {} : { payload: isBinary ? body : JSON.stringify(body) }),
    });
    const { statusCode: status } = response;
    if (status !== 204)
      assert.match(String(response.headers['content-type']), /^application\/json/, `${method} ${path}`);
    const answer = status === 204 ? {} : response.json<Json>();
    const route = String(response.headers['x-route']);
    assertAsNeon(method, route, status, answer);
    own.assertResponse(method, route, status, answer);
    if (status < 300 && status !== 204) definitions.assertResponse(method, route, status, answer);
    if (status < 300) this.answeredRoutes.add(`${method} ${route}`);
    return { status, body: answer };
  }

  /** Returns the server's own OpenAPI document, which covers the routes specific to Strata. */
  async describe(): Promise<ApiDescription> {
    await this.server.ready();
    const routes = [...this.servedRoutes].join();
    let ownDescription = ownDescriptions.get(routes);
    if (ownDescription === undefined) {
      const url = `${PREFIX}/openapi.json`;
      const response = await this.server.inject({ url, headers: { authorization: `Bearer ${this.key}` } });
      // The OpenAPI document is unavailable while the server is starting.
      if (response.statusCode !== 200) return NOTHING_DESCRIBED;
      ownDescription = new ApiDescription('the API', response.json<ApiDocument>());
      ownDescriptions.set(routes, ownDescription);
    }
    return ownDescription;
  }

  /** Makes a request, asserts that it succeeds with `status`, and returns the body. */
  async ok(status: number, ...call: Parameters<Api['call']>): Promise<Json> {
    const response = await this.call(...call);
    assert.equal(response.status, status, JSON.stringify(response.body));
    return response.body;
  }

  /** Asserts that a request fails with `status` and a message that contains all of `words`. Returns the error body. */
  async refused(status: number, words: string[], ...call: Parameters<Api['call']>): Promise<Json> {
    const { status: actual, body } = await this.call(...call);
    assert.equal(actual, status, JSON.stringify(body));
    const risks = body['code'] === 'RISK_NOT_ACCEPTED' ? ['risks'] : [];
    assert.deepEqual(Object.keys(body).sort(), ['code', 'message', 'request_id', ...risks]);
    for (const word of words)
      assert(String(body['message']).includes(word), `"${String(body['message'])}" says ${word}`);
    return body;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.server.close();
    await this.consumption.close();
    await this.history.close();
    await this.world[Symbol.asyncDispose]();
  }
}

/**
 * Returns the schema of the success response of every route, including Neon's. The clients' types are derived from
 * these schemas.
 */
function definedPaths(): ApiDocument['paths'] {
  const paths: Record<string, Record<string, ApiDocument['paths'][string][string]>> = {};
  for (const [name, { status = 200, response: schema }] of Object.entries<Route>(ROUTES)) {
    const [method, path] = name.split(' ') as [string, string];
    (paths[path] ??= {})[method.toLowerCase()] = {
      responses: { [status]: { content: { 'application/json': { schema } } } },
    };
  }
  return paths;
}
