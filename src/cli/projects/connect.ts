/** `strata connection-string` and `strata psql`. */
import type { Command } from 'commander';
import type { Client } from 'pg';
import type { Driver } from '../../api/client/driver-forms.ts';
import { verifiedUri } from '../../api/client/verified-uri.ts';
import { requiringPast } from '../../api/access/login-names.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { Database } from '../../api/v2/databases.ts';
import {
  type CliContext,
  type ProjectOptions,
  type ProjectScope,
  openProject,
  projectCommand,
  show,
} from '../client/context.ts';
import { POINT_IN_TIME_OPTIONS } from '../../api/settings/read-only-settings.ts';
import { withBranchAt } from '../client/branch-at.ts';
import { findBranch, listEndpoints } from '../client/entities.ts';
import { printable } from '../client/follow-text.ts';
import { CliError } from '../../base/cli-error.ts';
import { CERTIFICATE_HINT, isCertificateError, sslModeOptions } from '../../base/net/ssl-mode.ts';
import type { CliEnvironment } from '../client/platform.ts';
import { parsePoint, POINT_FORMS } from '../client/point.ts';
import {
  caFileFor,
  type DriverOptions,
  notePersonalLogin,
  printedUri,
  remoteHost,
  withDriverOptions,
} from './remote-uri.ts';
import { parameterOfVariable } from '../../pg-tools/source/connection-parameters.ts';

/** Allows time for a suspended endpoint to wake. Equals the proxy's wake timeout. */
const CONNECT_TIMEOUT_MS = 600_000;
const LOOPBACK = '127.0.0.1';

interface ConnectOptions extends ProjectOptions {
  readonly role?: string;
  readonly database?: string;
  readonly host?: string;
  readonly pooled?: boolean;
  readonly shared?: boolean;
}

interface AtOption {
  readonly at?: string;
}

type StringOptions = ConnectOptions & AtOption & DriverOptions;

export function connectionStringCommand(context: CliContext): Command {
  const command = projectCommand(
    'connection-string',
    'print the connection string of a branch',
    'connection-string dev',
  );
  command.option(
    '--pooled',
    'connect through the connection pooler (transaction pooling), for applications with many clients',
  );
  command.option('--shared', "print the role's own password, for an application, instead of a personal login");
  command.option('--host <name>', 'host name or address at which remote clients reach this machine');
  command.option('--at <point>', `connect read-only to a past state of the branch: ${POINT_FORMS}`);
  withDriverOptions(command);
  return withTarget(command).action(async (wanted: string | undefined, options: StringOptions) => {
    const point = options.at === undefined ? undefined : parsePoint(options.at, context);
    // With `--at`, use the host name that all endpoints share, so that the proxy reads the requested point in time from
    // the startup options. At an endpoint's own address, the proxy would not read those options, which TLS encrypts. It
    // would connect the client to the branch's current state instead.
    const scope = await openProject(context, options);
    const target = await findTarget(scope, wanted, { ...options, chooseRole: onlyApplicationRole });
    const sharedHost = async (): Promise<string> =>
      scope.file === undefined ? new URL(await uriOf(scope, target, options)).hostname : LOOPBACK;
    const host = options.host ?? (point === undefined ? undefined : await sharedHost());
    const present = await uriOf(scope, target, { ...options, host });
    // Avoid spaces in the value, because a space separates Postgres startup options.
    const value = encodeURIComponent(point?.value.replace(' ', 'T') ?? '');
    const plain =
      point === undefined
        ? present
        : requiringPast(present).replace(/\?options=[^&]*/, `$&%20neon_${point.kind}%3A${value}`);
    const uri = printedUri(context, plain, options.driver, await caFileFor(context, scope.api, plain, options));
    notePersonalLogin(context, plain);
    if (URL.parse(plain)?.password === '') {
      context.printError(printable(`note: Strata does not know the password of ${target.roleName}: add it yourself`));
    }
    if (point?.shownTime !== undefined) context.printError(`as of ${point.shownTime}`);
    show(context, options, { connection_uri: uri }, () => uri);
  });
}

/** `psqlArguments` are the arguments after `--` on the command line. psql's exit code is passed to `setExitCode`. */
export function psqlCommand(
  context: CliContext,
  psqlArguments: readonly string[],
  setExitCode: (code: number) => void,
): Command {
  const command = projectCommand('psql', 'open psql on a branch', "psql dev -- -c 'SELECT 1'");
  return withTarget(command)
    .usage('[options] [branch] [-- psql arguments]')
    .option('--at <point>', `connect read-only to a past state of the branch: ${POINT_FORMS}`)
    .configureOutput({
      outputError: (text, write) => {
        const isUnknown = text.startsWith('error: unknown option');
        write(isUnknown ? `${text}(put psql arguments after "--": strata psql main -- -c 'SELECT 1')\n` : text);
      },
    })
    .action(async (wanted: string | undefined, options: ConnectOptions & AtOption) => {
      const scope = await openProject(context, options);
      const runOwnShell = async (environment: NodeJS.ProcessEnv): Promise<number> => {
        const { runShell, SHELL_SCRIPT } = await import('../shell/shell.ts');
        if (options.at === undefined) return runShell(psqlArguments, environment);
        // With `--at`, run the built-in SQL shell in a child process. A signal or a closed pipe ends the shell's
        // process, and this process must survive to delete the temporary branch.
        const nodeArguments = [...process.execArgv, SHELL_SCRIPT, ...psqlArguments];
        return (await context.runProgram(process.execPath, nodeArguments, environment))!;
      };
      const open = async (target: string | undefined): Promise<void> => {
        // Pass the connection in the environment, because every user of the machine can read a process's arguments.
        const uri = await sessionUri(context, scope, target, options);
        const environment = psqlEnvironment(uri, context.environment);
        if (options.at !== undefined)
          environment['PGOPTIONS'] = `${environment['PGOPTIONS']} ${POINT_IN_TIME_OPTIONS}`.trim();
        const code = await context.runProgram('psql', psqlArguments, environment);
        setExitCode(code ?? (await runOwnShell(environment)));
      };
      if (options.at === undefined) await open(wanted);
      else await withBranchAt(context, scope, wanted, options.at, (_branchId, readOnlyId) => open(readOnlyId));
    });
}

/** Adds the argument and options that select the branch, role and database to connect to. */
export function withTarget(command: Command): Command {
  return command
    .argument('[branch]', 'name or ID of the branch, or ID of an endpoint (default: the default branch)')
    .option('--role <name>', 'role to connect as (default: the owner of the database)')
    .option('--database <name>', 'database to connect to (default: the first database)');
}

export async function connectionUri(
  scope: ProjectScope,
  wanted: string | undefined,
  options: TargetOptions & Pick<ConnectOptions, 'host' | 'pooled' | 'shared'> & Pick<DriverOptions, 'driver'>,
): Promise<string> {
  return uriOf(scope, await findTarget(scope, wanted, options), options);
}

/** Returns the connection string for a session that the CLI opens, or hands to a program. It verifies the platform. */
export async function sessionUri(
  { environment }: CliEnvironment,
  scope: ProjectScope,
  wanted: string | undefined,
  options: Pick<ConnectOptions, 'role' | 'database'>,
): Promise<string> {
  return verifiedUri(scope.api, await connectionUri(scope, wanted, options), environment);
}

/** Returns a connection string of a branch, by default for its first database and the application's role. */
export async function branchUri(
  scope: ProjectScope,
  branch: Branch,
  driver: Driver,
  login: Pick<ConnectOptions, 'role' | 'database'>,
): Promise<string> {
  return uriOf(scope, await targetIn(scope, branch, undefined, { ...login, chooseRole: onlyApplicationRole }), {
    driver,
  });
}

interface Target {
  readonly branch: Branch;
  /** Undefined selects the branch's default endpoint. */
  readonly endpointId: string | undefined;
  readonly databaseName: string;
  readonly roleName: string;
}

interface TargetOptions extends Pick<ConnectOptions, 'role' | 'database'> {
  /** Replaces the database's default role, which is meant for administration. */
  readonly chooseRole?: (database: Database) => string | undefined;
}

/** A printed string must not bypass the row-level security on which the application of a followed source relies. */
export function onlyApplicationRole({
  name,
  login_role: owner,
  application_roles: roles,
}: Database): string | undefined {
  if (roles === undefined || roles.length === 1) return roles?.[0];
  const choices = roles.length === 0 ? '' : ` (${roles.join(', ')})`;
  const problem = `database ${name} uses row-level security, which the role ${owner} bypasses`;
  throw new CliError(printable(`${problem}: specify the application's role with --role${choices}`), 2);
}

async function findTarget(scope: ProjectScope, wanted: string | undefined, options: TargetOptions): Promise<Target> {
  const { api, project } = scope;
  const [endpoint] = wanted?.startsWith('ep-') ? await listEndpoints(api, project, wanted) : [];
  const branch = await findBranch(api, project, endpoint?.branch_id ?? wanted);
  return targetIn(scope, branch, endpoint?.id, options);
}

export async function targetIn(
  { api }: ProjectScope,
  branch: Branch,
  endpointId: string | undefined,
  options: TargetOptions,
): Promise<Target> {
  const { databases } = await api.request('GET /projects/:project/branches/:branch/databases', branchParams(branch));
  const known = databases.find((each) => each.name === options.database) ?? databases[0];
  const databaseName = options.database ?? known?.name;
  const roleName = options.role ?? (known && (options.chooseRole?.(known) ?? known.login_role));
  if (databaseName === undefined || roleName === undefined) {
    throw new CliError(`branch ${branch.name} has no database: specify --database and --role`);
  }
  return { branch, endpointId, databaseName, roleName };
}

async function uriOf(
  scope: ProjectScope,
  target: Target,
  { host, pooled, shared, driver }: Pick<ConnectOptions, 'host' | 'pooled' | 'shared'> & Pick<DriverOptions, 'driver'>,
): Promise<string> {
  const { api, project } = scope;
  const { branch, endpointId, databaseName, roleName } = target;
  const { uri } = await api.request('GET /projects/:project/connection_uri', {
    project: project.id,
    query: {
      branch_id: branch.id,
      database_name: databaseName,
      role_name: roleName,
      endpoint_id: endpointId,
      host,
      pooled,
      shared,
    },
  });
  const other = host === undefined ? remoteHost(api, uri, driver) : undefined;
  return other === undefined
    ? uri
    : uriOf(scope, target, { host: other, pooled: pooled === true, ...(shared && { shared }) });
}

/** Converts a connection string to libpq environment variables. */
export function psqlEnvironment(uri: string, environment: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const url = new URL(uri);
  // Drop most inherited libpq variables: a PGSERVICE or PGHOSTADDR meant for another server would redirect the
  // connection.
  const retained = [undefined, 'application_name', 'connect_timeout'];
  // If the URI has no password, the user must supply it, so keep the environment variables for the password and the
  // password file.
  if (url.password === '') retained.push('password', 'passfile');
  const others = Object.entries(environment).filter(([name]) => retained.includes(parameterOfVariable(name)));
  return {
    ...Object.fromEntries(others),
    PGHOST: url.hostname.replace(/^\[|\]$/g, ''),
    PGPORT: url.port,
    PGUSER: decodeURIComponent(url.username),
    ...(url.password === '' ? {} : { PGPASSWORD: decodeURIComponent(url.password) }),
    PGDATABASE: decodeURIComponent(url.pathname.slice(1)),
    PGSSLMODE: url.searchParams.get('sslmode') ?? 'prefer',
    ...(url.searchParams.has('sslrootcert') && { PGSSLROOTCERT: url.searchParams.get('sslrootcert')! }),
    PGOPTIONS: url.searchParams.get('options') ?? '',
  };
}

/** Opens a Postgres connection for the CLI's own queries. `uri` is a result of `verifiedUri`. */
export async function openClient(uri: string): Promise<Client> {
  // Import lazily, because most commands need no Postgres client.
  const { ExplicitClient } = await import('../../postgres/explicit-client.ts');
  const { passwordOf, targetFromEnvironment } = await import('../shell/connection.ts');
  // Pass explicit fields, because the `pg` package misparses some names in a connection string.
  const target = targetFromEnvironment(psqlEnvironment(uri, process.env));
  const { host, port, user, database, options, sslMode, sslRootCert } = target;
  const client = new ExplicitClient({
    ...{ host, port, user, database, options, password: passwordOf(target) },
    ssl: sslMode !== 'prefer' && sslModeOptions(host, sslMode, sslRootCert),
    connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
    application_name: 'strata',
  });
  client.on('error', () => {});
  await client.connect().catch((error: Error) => {
    if (!isCertificateError(error)) throw error;
    throw new CliError(`could not verify ${host} (${error.message}): ${CERTIFICATE_HINT}`, 1, { cause: error });
  });
  return client;
}

export async function withClient<T>(uri: string, use: (client: Client) => Promise<T>): Promise<T> {
  const client = await openClient(uri);
  try {
    return await use(client);
  } finally {
    await client.end().catch(() => {});
  }
}
