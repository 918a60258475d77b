/**
 * Registers a handler for a route that api/v2 defines. The definition supplies validation, access rules, the success
 * status and the handler's types.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify';
import type { Route } from '../../api/v2/route.ts';
import {
  type BodyOf,
  type ParamsOf,
  type QueryOf,
  type ResponseOf,
  type RouteName,
  ROUTES,
} from '../../api/v2/routes.ts';

type Request<Name extends RouteName> = FastifyRequest & {
  readonly params: ParamsOf<Name>;
  readonly query: QueryOf<Name>;
  /** The request body. If the route's schema allows null, the body may also be missing. */
  readonly body: null extends BodyOf<Name> ? BodyOf<Name> | undefined : BodyOf<Name>;
};

/** A route handler returns the route's JSON response, or the Fastify reply if it has already sent something else. */
type Result<Name extends RouteName> = ResponseOf<Name> | FastifyReply;

export function serve<Name extends RouteName>(
  api: FastifyInstance,
  name: Name,
  handler: NoInfer<(request: Request<Name>, reply: FastifyReply) => Result<Name> | Promise<Result<Name>>>,
): void {
  const [method, url] = name.split(' ') as [string, string];
  const { action, operation = null, query, body, status = 200 }: Route = ROUTES[name];
  api.route({
    method,
    url,
    config: { action, operation },
    // Do not give Fastify a response schema. It would use the schema to serialize responses, which drops and reorders
    // fields.
    schema: { ...(query === undefined ? {} : { querystring: query }), ...(body === undefined ? {} : { body }) },
    handler: (request, reply) => {
      // Use the access from before the handler, because a long request gets a new one periodically.
      const { access } = request;
      const result = handler(request as Request<Name>, reply.code(status));
      if (!(result instanceof Promise)) return result;
      return result.finally(() => {
        if (!reply.sent) access.requireAgain();
      });
    },
  });
}
