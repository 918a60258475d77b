/** The route that lists the platform's Postgres builds. It is not in Neon's API. */
import { knownBuilds } from '../../core/pg-builds.ts';
import { db } from '../../metadata/query.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerBuilds({ serve, control: { context } }: ApiScope): void {
  serve('GET /builds', async ({ query }) => {
    const pgVersion = query.pg_version === undefined ? undefined : Number(query.pg_version);
    const builds = await knownBuilds(context, pgVersion);
    const projects = context.metadata.all(
      db.selectFrom('projects').select(['pg_version', 'pg_build']).where('deleted_at', 'is', null),
    );
    const described = builds.map(async (build) => ({
      name: build.name,
      pg_version: build.pgVersion,
      version: build.fullVersion,
      state: build.state,
      ...(build.binDir !== undefined && { bin_directory: build.binDir }),
      libraries: build.libraries,
      features: build.features,
      is_default: build.isDefault,
      is_choosable: build.isChoosable,
      reason: build.reason,
      project_count: projects.filter((row) => row.pg_version === build.pgVersion && row.pg_build === build.name).length,
      ...(query.extensions === 'true' &&
        build.isChoosable &&
        (build.isDefault || build.state === 'installed') && {
          extensions: (await context.computeAdmin.extensions(build.pgVersion, build.name)).map(({ name }) => name),
        }),
    }));
    return { builds: await Promise.all(described) };
  });
}
