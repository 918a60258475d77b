/** Connects every API request to the rule for restricted rows (branches/restricted-rows.ts), and lists exposed rows. */
import type { FastifyRequest } from 'fastify';
import { exposureOf } from '../exposure.ts';
import { requestEntry } from '../../audit/request-audit.ts';
import type { RowRequest } from '../../branches/restricted-rows.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerRestriction({ server, serve, control: { branches, context } }: ApiScope): void {
  const running = new WeakMap<FastifyRequest, RowRequest>();
  server.addHook('preHandler', (request, _reply, done) => {
    const state: RowRequest = {
      warnings: new Set(),
      stops: [],
      auditEntry: (entity) => ({ ...requestEntry(request, request.access, 'change', entity), status: 200 }),
    };
    running.set(request, state);
    branches.restrictedRows.requests.run(state, done);
  });
  server.addHook('preSerialization', (request, _reply, payload: object, done) => {
    const state = running.get(request);
    if (state === undefined) return done(null, payload);
    running.delete(request);
    // Background work that the request has started keeps the state, but must open nothing.
    state.openedName = undefined;
    if (state.warnings.size + state.stops.length === 0) return done(null, payload);
    const respond = () =>
      done(null, { ...payload, ...(state.warnings.size > 0 && { restriction_warnings: [...state.warnings] }) });
    const fail = (error: Error) => done(error);
    void Promise.all(state.stops).then(respond, fail);
  });

  serve('GET /projects/:project/exposure', ({ project }) => ({ exposed: exposureOf(context.metadata, project.id) }));
}
