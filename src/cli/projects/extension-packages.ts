/** `strata extensions install` and `download`. They work on the files of this host, not through the API. */
import { existsSync, statSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { Argument, Command } from 'commander';
import { NODE_FILE_NAME, PLATFORM_FILE_NAME } from '../../api/control.ts';
import {
  describeBuild,
  type PackageBuild,
  type PackageInstaller,
  type PackageRequest,
} from '../../api/settings/extensions.ts';
import type { Project } from '../../api/v2/projects.ts';
import { CliError, unlessNotFound } from '../../base/cli-error.ts';
import {
  type CliContext,
  type CommonOptions,
  openPlatform,
  outputOption,
  platformCommand,
  show,
} from '../client/context.ts';
import { listBranches, listEndpoints, listProjects } from '../client/entities.ts';
import { helpText } from '../client/help.ts';
import { majorVersion } from '../client/numbers.ts';
import { catchSignals } from '../client/progress.ts';
import {
  type PlatformClient,
  chooseDataDirectory,
  findDataDirectory,
  isLocal,
  type RunningPlatform,
} from '../client/platform.ts';

const FROM_HELP =
  'file, directory or URL of a conda channel to read the packages from ' +
  '(default: STRATA_CONDA_CHANNEL, else conda-forge)';
import { installSources, type SourceOptions } from './extension-sources.ts';

export type LoadInstaller = () => Promise<PackageInstaller>;

interface PackageOptions extends CommonOptions {
  readonly pgVersion?: readonly number[];
  readonly from?: string;
}

export function installCommand(context: CliContext, loadInstaller: LoadInstaller): Command {
  const command = platformCommand(
    'install',
    "install pgvector or PostGIS on this host, or compile a directory's extension",
    {
      notes: `
pgvector is available immediately. Installing PostGIS restarts the active
endpoints of the affected major versions, which closes their connections.
A directory is compiled with PGXS for the project's build of Postgres, and its
extensions are allowed for all projects.
In a cluster, run the command on each agent's host.`,
      examples: [
        'strata extensions install vector',
        'strata extensions install ./pg_repack',
        'strata extensions install postgis --from extensions.tar',
      ],
    },
  );
  return withPackageOptions(command, '; or the path of a directory')
    .option('--project <project>', 'for a directory: name or ID of the project whose build is used')
    .option('--pg-build <build>', "for a directory: build of Postgres (default: the project's)")
    .option('--no-restart', 'do not restart endpoints; each can use PostGIS after its next start')
    .action(async (names: string[], options: PackageOptions & SourceOptions & { readonly restart: boolean }) => {
      const platform = localPlatform(context, options);
      if (names.some(isSource)) {
        if (!names.every(isSource)) throw new CliError('install packages and directories with separate commands', 2);
        const host = { installer: await loadInstaller(), platform };
        return withRequest(context, names, options, (request) => installSources(context, options, host, request));
      }
      const branches = platform === undefined ? [] : await inEachProject(platform.api, listBranches);
      const usedPgVersions = branches.map((branch) => branch.pg_version);
      const installer = await loadInstaller();
      const { directory, builds, notes } = await withRequest(context, names, options, (request) =>
        installer.install({ ...request, usedPgVersions }, platform?.file.extensionsDir),
      );
      for (const note of notes) context.printError(`warning: ${note}`);
      const outdated = builds.filter((build) => build.needsRestart).map((build) => build.pgVersion);
      const lines = builds.map(
        (build) => `${build.isNew ? 'installed' : 'already installed:'} ${describeBuild(build)}`,
      );
      const restarted: string[] = [];
      if (outdated.length > 0 && platform !== undefined && options.restart) {
        restarted.push(
          ...(await inEachProject(platform.api, (api, project) => restartEndpoints(api, project, outdated))),
        );
        lines.push(...restarted.map((id) => `restarted endpoint ${id}`));
      } else if (outdated.length > 0) {
        lines.push('active endpoints need a restart: strata endpoints suspend BRANCH');
      }
      const packages = builds.map((build) => ({ ...asJson(build), is_new: build.isNew }));
      show(context, options, { directory, packages, restarted_endpoints: restarted }, () =>
        [...lines, `location: ${directory}`].join('\n'),
      );
    });
}

export function installBuildCommand(context: CliContext, loadInstaller: LoadInstaller): Command {
  const command = platformCommand('install', "install conda-forge's build of Postgres on this host", {
    notes: `
No project changes its build. In a cluster, run the command on the host of each
agent and each pageserver. For a host without internet access, create the file
for --from with "strata extensions download postgres".`,
    examples: ['strata builds install --pg-version 18'],
  });
  return command
    .addArgument(new Argument('[build]', 'build to install').choices(['conda-forge']))
    .option('--pg-version <majors>', 'comma-separated major versions (default: those that branches use)', majorList)
    .option('--from <source>', FROM_HELP)
    .action(async (_, options: PackageOptions) => {
      const platform = localPlatform(context, options);
      const branches = platform === undefined ? [] : await inEachProject(platform.api, listBranches);
      const usedPgVersions = branches.map((branch) => branch.pg_version);
      const installer = await loadInstaller();
      const { directory, builds, notes } = await withRequest(context, ['postgres'], options, (request) =>
        installer.install({ ...request, usedPgVersions }, platform?.file.extensionsDir),
      );
      for (const note of notes) context.printError(`warning: ${note}`);
      const packages = builds.map((build) => ({ ...asJson(build), name: 'conda-forge', is_new: build.isNew }));
      show(context, options, { directory, builds: packages }, () =>
        builds
          .map(
            ({ isNew, version }) => `${isNew ? 'installed' : 'already installed:'} conda-forge's Postgres ${version}`,
          )
          .join('\n'),
      );
    });
}

export function downloadCommand(context: CliContext, loadInstaller: LoadInstaller): Command {
  return withPackageOptions(new Command('download'))
    .description('save packages in a file, for a host without internet access')
    .requiredOption('--to <file>', 'file to create')
    .addOption(outputOption())
    .addHelpText('after', helpText('extensions download vector postgis --to extensions.tar'))
    .action(async (names: string[], options: PackageOptions & { readonly to: string }) => {
      const file = resolve(options.to);
      if (existsSync(file)) throw new CliError(`${file} already exists: specify a new file with --to`, 2);
      const installer = await loadInstaller();
      const builds = await withRequest(context, names, options, (request) => installer.download(request, file));
      show(context, options, { file, packages: builds.map(asJson) }, () =>
        [
          ...builds.map((build) => `saved ${describeBuild(build)}`),
          `on the other host, run: strata extensions install ${names.join(' ')} --from ${options.to}`,
        ].join('\n'),
      );
    });
}

/** A plain name is a package, unless only a directory has it. */
function isSource(name: string): boolean {
  if (name.includes('/') || /^\.\.?$/.test(name)) return true;
  const isPackage = /^((pg[-_]?)?vector|postgis|pg_upgrade|postgres)$/i.test(name);
  return !isPackage && statSync(name, { throwIfNoEntry: false })?.isDirectory() === true;
}

function withPackageOptions(command: Command, otherArguments = ''): Command {
  return command
    .argument('<packages...>', `vector, postgis, or pg_upgrade (the programs for major upgrades)${otherArguments}`)
    .option(
      '--pg-version <majors>',
      'comma-separated major versions (default: all that the source has; ' +
        'for postgis from a URL, those that branches use, else the default version)',
      majorList,
    )
    .option('--from <source>', FROM_HELP);
}

function majorList(text: string, earlier: readonly number[] | undefined): number[] {
  return [...(earlier ?? []), ...text.split(',').map((major) => majorVersion(major.trim()))];
}

/** Returns undefined if no platform is running, as on an agent's host or during an image build. */
function localPlatform(context: CliContext, options: CommonOptions): RunningPlatform | undefined {
  if (existsSync(join(chooseDataDirectory(options.dataDir, context.environment), NODE_FILE_NAME))) return undefined;
  try {
    // Look for a local data directory instead of using the remote platform of `strata login`, because extensions are
    // installed on this machine.
    const dataDir = context.environment['STRATA_API_URL'] ? undefined : findDataDirectory(options.dataDir, context);
    const platform = openPlatform(context, dataDir === undefined ? options : { ...options, dataDir });
    if (!isLocal(platform)) {
      throw new CliError(
        'extensions cannot be installed through STRATA_API_URL: ' +
          'run this command without that variable on each host that runs Postgres, or add the extension to the image',
        2,
      );
    }
    // This command must run as the same Unix user as the platform, which could not write to directories that another
    // user creates.
    const { uid } = statSync(join(platform.dataDirectory, PLATFORM_FILE_NAME));
    if (uid === process.geteuid?.()) return platform;
    throw new CliError(`the platform runs with user ID ${uid}: run this command as that user`, 2);
  } catch (error) {
    if (error instanceof CliError && error.code === 'NOT_RUNNING') return undefined;
    throw error;
  }
}

/** Ctrl-C aborts the request, so that `work` can remove its partial files. */
async function withRequest<T>(
  context: CliContext,
  names: readonly string[],
  { pgVersion: pgVersions, from, output }: PackageOptions,
  work: (request: PackageRequest) => Promise<T>,
): Promise<T> {
  const reasonOf = () => new CliError('interrupted: run the command again to continue');
  using interrupted = catchSignals(['SIGINT', 'SIGTERM'], reasonOf);
  const progress = output === 'json' ? () => {} : context.printError;
  return await work({ names, pgVersions, from, progress, signal: interrupted.signal });
}

/** Skips any project that is deleted concurrently. */
async function inEachProject<T>(
  api: PlatformClient,
  use: (api: PlatformClient, project: Project) => Promise<readonly T[]>,
): Promise<T[]> {
  const results: T[] = [];
  for (const project of await listProjects(api)) {
    results.push(...((await use(api, project).catch(unlessNotFound)) ?? []));
  }
  return results;
}

/** Restarts the project's active endpoints whose branches use one of `pgVersions`, and returns their IDs. */
async function restartEndpoints(
  api: PlatformClient,
  project: Project,
  pgVersions: readonly number[],
): Promise<string[]> {
  const branches = (await listBranches(api, project)).filter((branch) => pgVersions.includes(branch.pg_version));
  const active = (await listEndpoints(api, project)).filter(
    (endpoint) => endpoint.current_state === 'active' && branches.some(({ id }) => id === endpoint.branch_id),
  );
  const restarted: string[] = [];
  for (const { id } of active) {
    try {
      await api.request('POST /projects/:project/endpoints/:endpoint/restart', { project: project.id, endpoint: id });
      restarted.push(id);
    } catch (error) {
      if (error instanceof CliError && error.code === 'NOT_FOUND') continue;
      throw new CliError(
        `the installation succeeded, but endpoint ${id} could not be restarted (${(error as Error).message}): ` +
          'restart the active endpoints with "strata endpoints suspend"',
        1,
        { cause: error },
      );
    }
  }
  return restarted;
}

function asJson({ name, version, pgVersion }: PackageBuild): object {
  return { name, version, pg_version: pgVersion };
}
