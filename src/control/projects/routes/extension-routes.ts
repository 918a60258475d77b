/** The API route that lists the extensions available to a project's databases. */
import type { FastifyInstance } from 'fastify';
import type { Control } from '../../control.ts';
import { refusePgVersion } from '../projects.ts';
import { serve } from '../../routes/serve.ts';

export function registerExtensions(api: FastifyInstance, { projects, context }: Control): void {
  serve(api, 'GET /projects/:project/available_extensions', async ({ params, query }) => {
    const project = projects.get(params.project);
    const pgVersion = Number(query.pg_version ?? project.pg_version);
    if (pgVersion !== project.pg_version) refusePgVersion(context, pgVersion);
    return { extensions: await context.computeAdmin.extensions(pgVersion) };
  });
}
