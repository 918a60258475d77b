/**
 * Serves `GET /openapi.json`, an OpenAPI 3.1 document of the routes that Neon's API lacks. It is generated from their
 * definitions in api/v2. Neon documents its own routes.
 *
 * own-api.test.ts checks each response against the document, and that no route is missing.
 */
import { findRoute } from '../../api/v2/routes.ts';
import { errorResponse, text } from '../../api/v2/values.ts';
import type { ApiScope } from '../routes/serve.ts';

/**
 * Registers the route that serves the OpenAPI document. Call it before registering any other route, because it collects
 * the others through Fastify's `onRoute` hook.
 */
export function registerOpenApi({ server, serve }: ApiScope): void {
  const paths: Record<string, Record<string, object>> = {};
  server.addHook('onRoute', ({ method, url }) => {
    const path = url.slice(server.prefix.length);
    const route = findRoute(`${String(method)} ${path}`);
    if (route?.summary === undefined) return;
    const { body, query } = route;
    const parameters = [...parametersIn(path), ...parametersOf(query)];
    (paths[path.replaceAll(/:(\w+)/g, '{$1}')] ??= {})[String(method).toLowerCase()] = {
      summary: route.summary,
      ...(parameters.length === 0 ? {} : { parameters }),
      ...(body === undefined
        ? {}
        : { requestBody: { required: true, content: { 'application/json': { schema: body } } } }),
      ...(route.hasBinaryBody && { requestBody: { required: true, content: { 'application/octet-stream': {} } } }),
      responses: {
        [route.status ?? 200]: {
          description: 'Success',
          content: { [route.contentType ?? 'application/json']: { schema: route.response } },
        },
        default: { $ref: '#/components/responses/Error' },
      },
    };
  });

  serve('GET /openapi.json', () => ({
    openapi: '3.1.0',
    info: {
      title: 'Strata',
      version: '2',
      description: 'The routes that Strata provides in addition to those of Neon’s API v2.',
    },
    servers: [{ url: server.prefix }],
    security: [{ key: [] }],
    paths,
    components: {
      securitySchemes: { key: { type: 'http', scheme: 'bearer' } },
      responses: {
        Error: {
          description: 'An error, with its cause and a suggested next step',
          content: { 'application/json': { schema: errorResponse } },
        },
      },
    },
  }));
}

function parametersIn(path: string): object[] {
  return [...path.matchAll(/:(\w+)/g)].map(([, name]) => ({ name, in: 'path', required: true, schema: text }));
}

function parametersOf(query: object | undefined): object[] {
  const { properties = {}, required = [] } = (query ?? {}) as {
    readonly properties?: Readonly<Record<string, object>>;
    readonly required?: readonly string[];
  };
  return Object.entries(properties).map(([name, schema]) => ({
    name,
    in: 'query',
    ...(required.includes(name) ? { required: true } : {}),
    schema,
  }));
}
