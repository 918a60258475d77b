/** `strata extensions install DIRECTORY`: compiles an extension on this host for a project's build, and allows it. */
import { resolve } from 'node:path';
import type { CompileRequest, PackageInstaller } from '../../api/settings/extensions.ts';
import { deduplicatesBpchar } from '../../api/settings/pg-builds.ts';
import type { ListedBuild } from '../../api/v2/projects.ts';
import { CliError } from '../../base/cli-error.ts';
import { type CliContext, openProject, type ProjectOptions, show } from '../client/context.ts';
import type { RunningPlatform } from '../client/platform.ts';

export interface SourceOptions extends ProjectOptions {
  readonly pgVersion?: readonly number[];
  readonly pgBuild?: string;
}

type Target = Pick<CompileRequest, 'pgVersion' | 'pgBuild'>;

/** `platform` is undefined if none runs on this host, as on an agent's host or during an image build. */
export async function installSources(
  context: CliContext,
  options: SourceOptions,
  { installer, platform }: { readonly installer: PackageInstaller; readonly platform: RunningPlatform | undefined },
  { names, ...request }: { readonly names: readonly string[] } & Omit<CompileRequest, 'directory' | keyof Target>,
): Promise<void> {
  const compiled = [];
  for (const target of await targetsOf(context, options, platform !== undefined)) {
    for (const name of names) {
      const directory = resolve(name);
      compiled.push(await installer.compile({ ...request, ...target, directory }, platform?.file.extensionsDir));
    }
  }
  const allow = [...new Set(compiled.flatMap(({ extensions, libraries }) => [...extensions, ...libraries]))];
  await platform?.api.request('PATCH /allowed_extensions', { body: { allow } });
  const lines = compiled.flatMap(({ extensions, libraries, programs, pgVersion, pgBuild }) => [
    `installed ${[...new Set([...extensions, ...libraries])].join(', ')} for Postgres ${pgVersion} (${pgBuild})`,
    ...programs.map((path) => `program: ${path}`),
  ]);
  const last =
    platform === undefined
      ? `to let project owners use it, run: strata extensions allow ${allow.join(' ')}`
      : `allowed for all projects: ${allow.join(', ')}`;
  const installed = compiled.map(({ pgVersion, pgBuild, ...rest }) => ({
    ...rest,
    pg_version: pgVersion,
    pg_build: pgBuild,
  }));
  show(context, options, { installed, allowed: platform === undefined ? [] : allow }, () =>
    [...lines, last].join('\n'),
  );
}

export async function targetsOf(context: CliContext, options: SourceOptions, isRunning: boolean): Promise<Target[]> {
  const { pgVersion: pgVersions, pgBuild } = options;
  if (pgVersions !== undefined && (pgBuild !== undefined || !isRunning))
    return pgVersions.map((pgVersion) => ({ pgVersion, pgBuild }));
  if (!isRunning) {
    const step = 'name the build with --pg-version and --pg-build, as "strata builds" lists it';
    throw new CliError(`no platform runs on this host, so the project's build is unknown: ${step}`, 2);
  }
  const { api, project } = await openProject(context, options);
  const { builds } = await api.request('GET /builds', { query: {} });
  return (pgVersions ?? [project.pg_version]).map((pgVersion) => {
    if (pgBuild !== undefined || pgVersion === project.pg_version)
      return { pgVersion, pgBuild: pgBuild ?? project.pg_build };
    const present = builds.find((build) => build.pg_version === project.pg_version && build.name === project.pg_build);
    const choosable = builds.filter((build) => build.pg_version === pgVersion && build.is_choosable);
    return { pgVersion, pgBuild: buildAfterUpgrade(present, choosable)?.name };
  });
}

/** Chooses as `planBuildChange` in control/upgrade/build-differences.ts does. */
function buildAfterUpgrade(
  present: ListedBuild | undefined,
  choosable: readonly ListedBuild[],
): ListedBuild | undefined {
  const usual = choosable.find((build) => build.is_default);
  if (present === undefined || usual === undefined) return usual;
  const wanted = present.features.filter((feature) => feature === 'icu' || feature === 'lz4');
  const complete = [usual, ...choosable].find(({ features }) => wanted.every((each) => features.includes(each)));
  const isEarly = (build: ListedBuild) =>
    deduplicatesBpchar({ pgVersion: build.pg_version, fullVersion: build.version });
  return complete === undefined || (isEarly(complete) && !isEarly(present)) ? usual : complete;
}
