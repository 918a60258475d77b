/** What `strata dev` does: it finds the database branch, updates the env file, and runs the user's program. */
import { relative, resolve } from 'node:path';
import { verifiedUri } from '../../api/client/verified-uri.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import { withParametersOf } from '../../library/environment/connection-text.ts';
import { programEnvironment } from '../../library/environment/program-environment.ts';
import type { Variables } from '../../library/environment/variable-groups.ts';
import { type CliContext, type ProjectOptions, show } from '../client/context.ts';
import { NOT_FOUND_EXIT_CODE, runUserProgram } from '../client/user-program.ts';
import { branchUri } from '../projects/connect.ts';
import { caFileFor, type DriverOptions, nodeTrust, printedUri } from '../projects/remote-uri.ts';
import { chooseDatabase } from './application-database.ts';
import { devProject, openDevPlatform, type StartDetached } from './dev-platform.ts';
import { isWrittenValue, prepareEnvFile, updateEnvFile } from './env-file.ts';
import { describeObstacles, findEnvFiles, planEnvFiles } from './env-plan.ts';
import { currentBranch, findWorktree, isRebaseStarting, type Worktree } from './git.ts';
import { installHook, removeHook, repairHook } from './hook.ts';
import { branchName, identify, openOwnBranch } from './own-branch.ts';
import { type DevSettings, readSettings, rememberSettings } from './settings.ts';
import { environmentOfMode, type Mode, modeOf } from './test-environment.ts';

export interface DevOptions extends ProjectOptions, DriverOptions {
  readonly parent?: string;
  readonly role?: string;
  readonly database?: string;
  readonly mode?: Mode;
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
    const wasInstalled = await removeHook(worktree);
    const text = wasInstalled ? 'removed the git hook' : 'the git hook is not installed';
    return show(context, options, { was_installed: wasInstalled }, () => text);
  }
  const settings = readSettings(worktree, context.printError);
  const hasHook = options.installHook ?? (await repairHook(context, worktree, settings.directory));
  const asked = { ...options, runsProgram: passedOn.length > 0 };
  const database = await switchDatabase(context, worktree, settings, asked, options.fromHook ? undefined : start);
  if (database === undefined) return;
  // A checkout of someone else's commit must not change the settings of other git branches.
  if (!options.fromHook) rememberSettings(worktree, settings);
  if (options.installHook) await installHook(context, worktree, settings.directory, hookOptions(context, options));
  if (passedOn.length === 0) return report(context, options, database, hasHook);
  context.printError(summary(database));
  const mode = options.mode ?? modeOf(passedOn, context.environment);
  const environment = environmentOf(context, worktree, settings, database, mode);
  exit((await runUserProgram(context, passedOn, environment)) ?? NOT_FOUND_EXIT_CODE);
}

function environmentOf(
  context: CliContext,
  worktree: Worktree,
  { variables }: DevSettings,
  { libpqUri, url, driver, plan }: Database,
  mode: Mode | undefined,
): Variables {
  const { environment: shell, directory } = context;
  const setOwn = (valueOf: (name: string) => string | undefined) =>
    Object.fromEntries(variables.map((name) => [name, valueOf(name)]));
  const environmentFor = (target: string) => ({
    ...programEnvironment(target, shell, { directory, ownNames: variables }),
    ...nodeTrust(context, libpqUri),
    ...setOwn(() => target),
  });
  const development: Record<string, string | undefined> = environmentFor(libpqUri);
  // Prisma does not verify the platform with libpq's form.
  for (const [name, value] of driver === 'prisma' ? Object.entries(development) : []) {
    if (value?.split('?')[0] === libpqUri.split('?')[0]) development[name] = withParametersOf(value, url);
  }
  Object.assign(
    development,
    setOwn((name) => plan.own[name]),
  );
  const names = Object.entries(development).flatMap(([name, value]) =>
    value && (value !== shell[name] || isWrittenValue(worktree, value)) ? name : [],
  );
  return environmentOfMode(mode, { plan, development, names, variables, url: libpqUri, environmentFor });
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
  const { sources } = await findEnvFiles(worktree, settings, path, environment);
  const named = options.database ?? (platform.isDevelopmentPlatform ? undefined : settings.database);
  const database = await chooseDatabase(context, scope, branch, { worktree, settings, sources, named });
  const login = { ...(role !== undefined && { role }), ...(database !== undefined && { database }) };
  const plainUri = await branchUri(scope, branch, driver, login).catch(async (error: unknown) => {
    // The role may have no password in the base. A new one affects only this person's branch.
    const isUnknown = error instanceof CliError && error.code === 'CONFLICT' && error.message.includes('set with SQL');
    if (role === undefined || !isUnknown) throw error;
    const route = 'POST /projects/:project/branches/:branch/roles/:role/reset_password';
    await api.waitFor((await api.request(route, { ...branchParams(branch), role })).operations);
    return branchUri(scope, branch, driver, login);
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
  // Read the files again, because the repository's own hook can have written one meanwhile.
  const found = await findEnvFiles(worktree, settings, path, environment);
  const plan = await planEnvFiles(worktree, settings, found, { uri, url });
  const { own, others, obstacles } = plan;
  // A program gets the variables in its environment, which it prefers to every file.
  if (obstacles.length > 0 && !options.runsProgram) throw new CliError(describeObstacles(obstacles));
  const files = new Map([[path, { values: own, template: found.template }]]);
  for (const [envFile, values] of others) {
    const other = await prepareEnvFile(worktree, { ...settings, envFile }, printError);
    files.set(other, { values, template: found.copies.get(envFile) ?? other });
  }
  const isChanged = [...files]
    .map(([each, { values, template }]) => updateEnvFile(worktree, each, values, printError, template))
    .includes(true);
  // The hook can run in several directories.
  const file = relative(options.fromHook ? worktree.root : directory, path);
  return { scope, gitBranch, branch, base, path, file, driver, uri, url, libpqUri, isChanged, plan };
}

function report(context: CliContext, options: DevOptions, database: Database, hasHook: boolean): void {
  const { scope, gitBranch, branch, base, path, file, uri, plan } = database;
  for (const name of plan.stale) {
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
      ['env file', `${file} (${Object.keys(plan.own).join(', ')})`],
      ['checkouts', hasHook ? 'switch the database' : 'keep this database: run "strata dev --install-hook"'],
      ['expires', branch.expires_at ?? 'never'],
    ]),
  );
}

function summary({ branch, base, file }: Database): string {
  return `strata: ${file} points to ${branch.name}${base === undefined ? '' : ` (new, from ${base.name})`}`;
}

/** Returns the options of this command that the hook repeats. */
function hookOptions({ directory = process.cwd() }: CliContext, options: DevOptions): string[] {
  const { dataDir, project, parent, role, database, driver, caFile } = options;
  const values = {
    'data-dir': dataDir && resolve(directory, dataDir),
    project,
    parent,
    role,
    database,
    driver,
    'ca-file': caFile,
  };
  return Object.entries(values).flatMap(([name, value]) => {
    if (value === undefined) return [];
    return value === false ? `--no-${name}` : `--${name}=${value}`;
  });
}
