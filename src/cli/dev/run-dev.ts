/** What `strata dev` does: it finds the database branch, updates the env file, and runs the user's program. */
import { relative, resolve } from 'node:path';
import { verifiedUri } from '../../api/client/verified-uri.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import { programEnvironment } from '../../library/environment/program-environment.ts';
import { type CliContext, type ProjectOptions, show } from '../client/context.ts';
import { NOT_FOUND_EXIT_CODE, runUserProgram } from '../client/user-program.ts';
import { branchUri } from '../projects/connect.ts';
import { caFileFor, type DriverOptions, nodeTrust, printedUri } from '../projects/remote-uri.ts';
import { devProject, openDevPlatform, type StartDetached } from './dev-platform.ts';
import { prepareEnvFile, updateEnvFile } from './env-file.ts';
import { describeObstacles, planEnvFiles } from './env-plan.ts';
import { currentBranch, findWorktree, isRebaseStarting, type Worktree } from './git.ts';
import { branchName, identify, openOwnBranch } from './own-branch.ts';
import { type DevSettings, readSettings, rememberSettings } from './settings.ts';

export interface DevOptions extends ProjectOptions, DriverOptions {
  readonly parent?: string;
  readonly role?: string;
  readonly installHook?: true;
  readonly removeHook?: true;
  readonly fromHook?: true;
}

export async function runDev(
  context: CliContext,
  options: DevOptions,
  passedOn: readonly string[],
  exit: (code: number) => void,
  start: StartDetached | undefined,
): Promise<void> {
  const worktree = await findWorktree(context);
  if (options.removeHook) {
    const wasInstalled = await (await import('./hook.ts')).removeHook(worktree);
    const text = wasInstalled ? 'removed the git hook' : 'the git hook is not installed';
    return show(context, options, { was_installed: wasInstalled }, () => text);
  }
  const settings = readSettings(worktree, context.printError);
  const asked = { ...options, runsProgram: passedOn.length > 0 };
  const database = await switchDatabase(context, worktree, settings, asked, options.fromHook ? undefined : start);
  if (database === undefined) return;
  // A checkout of someone else's commit must not change the settings of other git branches.
  if (!options.fromHook) rememberSettings(worktree, settings);
  if (options.installHook) {
    const { installHook } = await import('./hook.ts');
    const path = await installHook(worktree, settings.directory, hookOptions(context, options));
    context.printError(`installed the git hook in ${path}`);
  }
  if (passedOn.length === 0) return report(context, options, database);
  context.printError(summary(database));
  const { libpqUri, url } = database;
  const variables = programEnvironment(libpqUri, context.environment, context.directory, settings.variables);
  const environment = {
    ...variables,
    // Prisma does not verify the platform with libpq's form.
    ...(database.driver === 'prisma' &&
      Object.fromEntries(
        Object.entries(variables).flatMap(([name, value]) => (value === libpqUri ? [[name, url]] : [])),
      )),
    ...nodeTrust(context, database.libpqUri),
    ...Object.fromEntries(settings.variables.map((name) => [name, database.uri])),
  };
  exit((await runUserProgram(context, passedOn, environment)) ?? NOT_FOUND_EXIT_CODE);
}

type Database = NonNullable<Awaited<ReturnType<typeof switchDatabase>>>;

/** Returns undefined if the hook has nothing to do. */
async function switchDatabase(
  context: CliContext,
  worktree: Worktree,
  settings: DevSettings,
  options: DevOptions & { readonly runsProgram: boolean },
  start: StartDetached | undefined,
) {
  const { printError, environment, directory = process.cwd() } = context;
  const [gitBranch, path] = await Promise.all([
    currentBranch(worktree),
    prepareEnvFile(worktree, settings, printError),
  ]);
  if (options.fromHook && gitBranch === undefined && (await isRebaseStarting(worktree))) {
    printError('strata: if this rebase changes the git branch, run "strata dev" after it');
    return undefined;
  }
  const platform = await openDevPlatform(context, options, start);
  const { api } = platform;
  const [project, person] = await Promise.all([
    devProject(context, platform, options.project, worktree),
    identify(context, api),
  ]);
  const scope = { ...platform, project };
  const { branch, base } = await openOwnBranch(context, scope, {
    person,
    name: branchName(person, gitBranch, worktree),
    // The repository names a branch of the shared platform.
    base: options.parent ?? (platform.isDevelopmentPlatform ? undefined : settings.base),
    lifetimeMs: settings.lifetimeMs,
  });
  const driver = options.driver ?? settings.driver ?? 'psql';
  // The repository names a role of the shared platform too.
  const role = options.role ?? (platform.isDevelopmentPlatform ? undefined : settings.role);
  const plainUri = await branchUri(scope, branch, driver, role).catch(async (error: unknown) => {
    // The role may have no password in the base. A new one affects only this person's branch.
    const isUnknown = error instanceof CliError && error.code === 'CONFLICT' && error.message.includes('set with SQL');
    if (role === undefined || !isUnknown) throw error;
    const route = 'POST /projects/:project/branches/:branch/roles/:role/reset_password';
    await api.waitFor((await api.request(route, { ...branchParams(branch), role })).operations);
    return branchUri(scope, branch, driver, role);
  });
  const caFile = await caFileFor(context, api, plainUri, { driver, caFile: options.caFile });
  // A slow hook continues in the background, and must not overwrite the result of a later checkout.
  if (options.fromHook && (await currentBranch(worktree)) !== gitBranch) return undefined;
  const uri = printedUri(context, plainUri, driver, caFile);
  const isChosen = options.caFile !== undefined || caFile !== undefined;
  const libpqUri = isChosen
    ? printedUri(context, plainUri, 'psql', caFile)
    : await verifiedUri(api, plainUri, environment);
  const url = driver === 'jdbc' ? libpqUri : uri;
  const { own, others, obstacles, stale } = await planEnvFiles(worktree, settings, path, { uri, url }, environment);
  // A program gets the variables in its environment, which it prefers to every file.
  if (obstacles.length > 0 && !options.runsProgram) throw new CliError(describeObstacles(obstacles));
  const files = new Map([[path, own]]);
  for (const [envFile, values] of others) {
    files.set(await prepareEnvFile(worktree, { ...settings, envFile }, printError), values);
  }
  const isChanged = [...files]
    .map(([each, values]) => updateEnvFile(worktree, each, values, printError))
    .includes(true);
  // The hook can run in several directories.
  const file = relative(options.fromHook ? worktree.root : directory, path);
  return { scope, gitBranch, branch, base, path, file, driver, uri, url, libpqUri, isChanged, own, stale };
}

function report(context: CliContext, options: DevOptions, database: Database): void {
  const { scope, gitBranch, branch, base, path, file, uri } = database;
  for (const name of database.stale) {
    context.printError(`note: ${name} in this shell still names the previous branch: load ${file} again`);
  }
  if (options.fromHook) {
    if (database.isChanged) context.printError(summary(database));
    return;
  }
  const result = {
    git_branch: gitBranch ?? null,
    branch,
    created: base !== undefined,
    env_file: path,
    connection_uri: uri,
  };
  show(context, options, result, () =>
    formatFields([
      ['branch', base === undefined ? branch.name : `${branch.name} (new, from ${base.name})`],
      ['project', `${scope.project.name} at ${scope.dataDirectory ?? scope.api.origin}`],
      ['env file', `${file} (${Object.keys(database.own).join(', ')})`],
      ['expires', branch.expires_at ?? 'never'],
    ]),
  );
}

function summary({ branch, base, file }: Database): string {
  return `strata: ${file} points to ${branch.name}${base === undefined ? '' : ` (new, from ${base.name})`}`;
}

/** Returns the options of this command that the hook repeats. */
function hookOptions({ directory = process.cwd() }: CliContext, options: DevOptions): string[] {
  const { dataDir, project, parent, role, driver, caFile } = options;
  const values = {
    'data-dir': dataDir && resolve(directory, dataDir),
    project,
    parent,
    role,
    driver,
    'ca-file': caFile,
  };
  return Object.entries(values).flatMap(([name, value]) => {
    if (value === undefined) return [];
    return value === false ? `--no-${name}` : `--${name}=${value}`;
  });
}
