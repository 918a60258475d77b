/**
 * Authorization of API requests. A key has a scope, and may be limited to one project. These defaults apply unless a
 * route overrides them in its `access` (api/v2):
 *
 * - `scope`: GET requires `read`. Other methods require `all`, and so does a GET that returns passwords.
 * - `reach`: routes under `/projects/:project` also accept that project's keys. Other routes require a platform-wide
 *   key. A route with reach `own` accepts any key, and returns only what that key may see.
 *
 * A new route is therefore closed to restricted keys unless it allows them explicitly. A project's key learns nothing
 * about another project, not even whether it exists.
 */
import type { FastifyRequest } from 'fastify';
import { API_KEY_SCOPES, type RouteAccess } from '../../api/v2/route.ts';
import { StrataError } from '../../base/errors.ts';
import type { ApiKeys } from '../core/api-keys.ts';
import type { ApiKeyRow } from '../metadata/metadata.ts';

declare module 'fastify' {
  interface FastifyRequest {
    /** The request's API key. Undefined until the key has been authenticated. */
    apiKey: ApiKeyRow | undefined;
  }
  interface FastifyContextConfig extends RouteAccess {}
}

const READ_ONLY_METHODS = new Set(['GET', 'HEAD', 'OPTIONS']);

/** Returns true if the request's method is read-only. */
export function isReadOnly(request: FastifyRequest): boolean {
  return READ_ONLY_METHODS.has(request.method);
}

/**
 * Authenticates and authorizes a request. Throws `unauthorized`, `forbidden`, or `not-found` for a project that the key
 * may not see.
 */
export function admit(request: FastifyRequest, keys: ApiKeys): void {
  const key = keys.authenticate(request.headers.authorization, request.ip);
  request.apiKey = key;
  const { config, url = '' } = request.routeOptions;
  const scope = config.scope ?? (isReadOnly(request) ? 'read' : 'all');
  const who = `API key ${key.id} (${key.name})`;
  if (API_KEY_SCOPES.indexOf(key.scope) < API_KEY_SCOPES.indexOf(scope)) {
    const message = `${who} has the scope "${key.scope}", but ${request.method} ${url} requires the scope "${scope}"`;
    throw new StrataError('forbidden', message);
  }
  if (key.project_id === null || config.reach === 'own') return;
  const { project } = request.params as { readonly project?: string };
  if (project === undefined || config.reach === 'platform') {
    const requirement = `${request.method} ${url} requires a key for the whole platform`;
    const message = `${who} is limited to one project, but ${requirement}`;
    throw new StrataError('forbidden', message);
  }
  if (project !== key.project_id) throw new StrataError('not-found', `project ${project} does not exist`);
}
