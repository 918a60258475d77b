/** The options that name a source, and what is left out of it. */
import { readFileSync } from 'node:fs';
import { buffer } from 'node:stream/consumers';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { type Command, Option } from 'commander';
import { COPY_JOBS_MAX } from '../../api/follow/follower.ts';
import type { ExclusionNames, SourceRequest } from '../../api/v2/follow/follows.ts';
import { CliError } from '../../base/cli-error.ts';
import { passwordFromFile, withDefaults, withUserCertificates } from '../../pg-tools/source/connection-defaults.ts';
import { readConnectionString } from '../../pg-tools/source/connection-string.ts';
import type { CliContext } from '../client/context.ts';
import { wholeNumber } from '../client/numbers.ts';

export interface ExclusionOptions {
  readonly excludeSchema: readonly string[];
  readonly excludeTable: readonly string[];
  readonly excludeExtension: readonly string[];
}

export const FROM_HELP = 'connection string of the source database; - reads it from standard input';
const FILE_PARAMETERS = ['sslrootcert', 'sslcert', 'sslkey', 'sslcrl'];

export function withExclusions(command: Command): Command {
  const add = (name: string, names: readonly string[]): string[] => [...names, name];
  return command
    .option('--exclude-schema <name>', 'leave out a schema; can be repeated', add, [])
    .option('--exclude-table <name>', 'leave out a table, given as schema.table; can be repeated', add, [])
    .option('--exclude-extension <name>', 'leave out an extension and what depends on it; can be repeated', add, []);
}

export function jobsOption(byDefault: number | string): Option {
  const help = `sessions that read the source at once in a logical copy, 1 to ${COPY_JOBS_MAX} (default: ${byDefault})`;
  return new Option('--jobs <count>', help).argParser(wholeNumber(1, COPY_JOBS_MAX));
}

export function exclusionsOf(options: ExclusionOptions): Required<ExclusionNames> {
  return { schemas: options.excludeSchema, tables: options.excludeTable, extensions: options.excludeExtension };
}

/**
 * Resolves the environment, the password file and certificate files here, as psql would, because the platform connects
 * later, and possibly from another machine.
 */
export async function sourceRequest({ environment }: CliContext, from: string): Promise<SourceRequest> {
  const given = readConnectionString(from === '-' ? legacyHookDecode(await buffer(process.stdin)) : from);
  const all = withUserCertificates(withDefaults(given, environment));
  const { passfile: _passfile, service: _service, servicefile: _servicefile, ...parameters } = all;
  const [host = '', port = ''] = [all['host'], all['port']].map((list) => list!.split(',')[0]!);
  const password = all['password'] || passwordFromFile(all, { host, port }, all['dbname'] ?? '');
  const entries = Object.entries({ ...parameters, ...(password !== undefined && { password }) });
  const isFile = ([name, value]: readonly [string, string]) => FILE_PARAMETERS.includes(name) && value !== 'system';
  const query = entries.filter((each) => !isFile(each)).map(([name, value]) => `${name}=${encodeURIComponent(value)}`);
  return {
    connection_string: `postgresql://?${query.join('&')}`,
    certificates: Object.fromEntries(entries.filter(isFile).map(([name, path]) => [name, readFile(name, path)])),
  };
}

function readFile(name: string, path: string): string {
  try {
    return legacyHookDecode(readFileSync(path));
  } catch (error) {
    throw new CliError(`could not read ${name}: ${(error as Error).message}`);
  }
}
