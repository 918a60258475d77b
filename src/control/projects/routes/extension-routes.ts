/**
 * The routes that list a project's available extensions, and the libraries that its computes can preload. A project
 * selects those in `settings.preload_libraries.enabled_libraries`.
 */
import { JOBS_DATABASE, WAKE_FOR_JOBS } from '../../../api/settings/preload-libraries.ts';
import type { ProjectUpdateOptions } from '../../../api/v2/projects.ts';
import { StrataError } from '../../../base/errors.ts';
import type { ControlContext } from '../../core/context.ts';
import { chooseBuild } from '../../core/pg-builds.ts';
import type { Postgres } from '../../metadata/branch-versions.ts';
import { Settings } from '../../metadata/settings.ts';
import { changeAllowedExtensions } from '../allowed-extensions.ts';
import { refusePgVersion } from '../projects.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerExtensions({ serve, control: { context } }: ApiScope): void {
  serve('GET /allowed_extensions', () => ({ allowed_extensions: new Settings(context.metadata).allowedExtensions }));
  serve('PATCH /allowed_extensions', async ({ body }) => ({
    allowed_extensions: await changeAllowedExtensions(context, body),
  }));

  serve('GET /projects/:project/available_extensions', async ({ project, query }) => {
    const pgVersion = Number(query.pg_version ?? project.pg_version);
    if (pgVersion !== project.pg_version) refusePgVersion(context, pgVersion);
    const isOwn = pgVersion === project.pg_version && query.pg_build === undefined;
    const pgBuild = isOwn ? project.pg_build : await chooseBuild(context, pgVersion, query.pg_build);
    return { extensions: await context.computeAdmin.extensions(pgVersion, pgBuild) };
  });

  serve('GET /projects/:project/available_preload_libraries', async ({ project }) => {
    const libraries = await context.computeAdmin.preloadLibraries(project.pg_version, project.pg_build);
    return {
      libraries: libraries.map(({ name, description, version }) => ({
        library_name: name,
        description,
        is_default: false,
        is_experimental: false,
        version,
      })),
    };
  });
}

/**
 * Throws `bad-request` if a project requests a preload library that is not installed or not allowed. Also rejects
 * enabling scheduled jobs for all endpoints, because every branch, including internal ones, would run the same jobs.
 */
export async function checkPreloadLibraries(
  { computeAdmin }: ControlContext,
  { pg_version: pgVersion, pg_build: pgBuild }: Postgres,
  {
    settings,
    default_endpoint_settings: defaults,
  }: Pick<ProjectUpdateOptions, 'settings' | 'default_endpoint_settings'>,
): Promise<void> {
  const forJobs = [JOBS_DATABASE, WAKE_FOR_JOBS].find((name) => Object.hasOwn(defaults?.pg_settings ?? {}, name));
  if (forJobs !== undefined) {
    throw new StrataError(
      'bad-request',
      `${forJobs} can be set only for one endpoint, which then runs the jobs: ` +
        `use "strata endpoints update main ${forJobs}=${forJobs === JOBS_DATABASE ? 'DATABASE' : 'on'}"`,
    );
  }
  const asked = (settings?.['preload_libraries'] as { readonly enabled_libraries?: unknown } | null | undefined)
    ?.enabled_libraries;
  if (asked === undefined || asked === null) return;
  if (!Array.isArray(asked)) {
    throw new StrataError('bad-request', `enabled_libraries must be a list of names, not ${JSON.stringify(asked)}`);
  }
  if (asked.length === 0) return;
  const names = (await computeAdmin.preloadLibraries(pgVersion, pgBuild)).map(({ name }) => name);
  const missing = asked.find((name) => !names.includes(name as string));
  if (missing === undefined) return;
  throw new StrataError(
    'bad-request',
    `cannot preload library ${JSON.stringify(missing)} (available: ${names.join(', ') || 'none'}): ` +
      'the operator can install other libraries and allow them with "strata extensions allow"',
  );
}
