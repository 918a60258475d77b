/** Adapts the API's connection strings to this machine: the platform's address, and its root certificate as a file. */
import { type Command, Option } from 'commander';
import { type Driver, DRIVERS, forDriver, withTls } from '../../api/client/driver-forms.ts';
import { rootCertificateFile } from '../../api/client/verified-uri.ts';
import { personalLoginEnd } from '../../api/access/login-names.ts';
import { CliError } from '../../base/cli-error.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';
import type { CliContext, CommonOptions } from '../client/context.ts';
import type { CliEnvironment, PlatformClient } from '../client/platform.ts';

export interface DriverOptions {
  readonly driver?: Driver | undefined;
  /** False for `--no-ca-file`. */
  readonly caFile?: string | false | undefined;
}

export function withDriverOptions(command: Command): Command {
  return command
    .addOption(
      new Option('--driver <name>', "use this driver's form of connection string, which verifies the platform").choices(
        DRIVERS,
      ),
    )
    .option('--ca-file <path>', "path of the platform's root certificate where the connection string will be used")
    .option('--no-ca-file', 'name no root certificate in the connection string');
}

/**
 * Returns the host that must replace the one in `uri`, if any. A platform returns a loopback address through an SSH
 * tunnel, and only Linux has the endpoints' own addresses. Over HTTPS, a driver's form never has such an address,
 * because that string would use no TLS.
 */
export function remoteHost({ origin }: PlatformClient, uri: string, driver?: Driver): string | undefined {
  const [api, database] = [new URL(origin), new URL(uri)];
  const mayUseOwnAddress = process.platform === 'linux' && (driver === undefined || api.protocol === 'http:');
  const hasAddress = mayUseOwnAddress || database.searchParams.has('options');
  const isReachable = !isLocalUrl(database) || (isLocalUrl(api) && hasAddress);
  return isReachable ? undefined : api.hostname.replace(/^\[|\]$/g, '');
}

/**
 * Returns the connection string for a table that a person reads: after a login, it names the root certificate. Output
 * for scripts does not, because they pass the string to containers and other machines, which lack the file.
 */
export async function tableUri(
  context: CliContext,
  api: PlatformClient,
  { output }: CommonOptions,
  uri: string | undefined,
): Promise<string> {
  if (uri === undefined) return '-';
  notePersonalLogin(context, uri);
  if (output !== 'table') return uri;
  return printedUri(
    context,
    uri,
    'psql',
    api.isLogin ? await caFileFor(context, api, uri, { driver: 'psql' }) : undefined,
  );
}

/** Call it for each string that a command prints, so that no application comes to depend on a personal login. */
export function notePersonalLogin(context: CliContext, uri: string): void {
  const end = personalLoginEnd(uri);
  if (end === undefined) return;
  context.printError(
    `note: this login stops working ${end}; for an application, run "strata connection-string --shared"`,
  );
}

/** Returns a driver's form of `uri`. The string's `sslmode` overrides PGSSLMODE, so it must not be weaker. */
export function printedUri({ environment }: CliEnvironment, uri: string, driver?: Driver, caFile?: string): string {
  const { PGSSLMODE: asked = '' } = environment;
  const isWeaker = caFile === undefined && asked.startsWith('verify-') && new URL(uri).searchParams.has('sslmode');
  return forDriver(isWeaker ? withTls(uri, asked) : uri, driver, caFile);
}

/**
 * Returns the variable that gives the root certificate of `uri` to Node.js drivers, unless the user has set it. They
 * read PGSSLMODE, but not PGSSLROOTCERT.
 */
export function nodeTrust({ environment }: CliEnvironment, uri: string): NodeJS.ProcessEnv {
  const path = environment['NODE_EXTRA_CA_CERTS'] ? null : new URL(uri).searchParams.get('sslrootcert');
  return path === null ? {} : { NODE_EXTRA_CA_CERTS: path };
}

/** Returns the path of the root certificate that `uri` is to name, if the options ask for one and it uses TLS. */
export async function caFileFor(
  { environment }: CliEnvironment,
  api: PlatformClient,
  uri: string,
  { driver, caFile }: DriverOptions,
): Promise<string | undefined> {
  if (caFile === '') throw new CliError('--ca-file must not be an empty string', 2);
  if (caFile !== undefined) return caFile || undefined;
  if (driver === undefined || !new URL(uri).searchParams.has('sslmode')) return undefined;
  return rootCertificateFile(api, environment);
}
