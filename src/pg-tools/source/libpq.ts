/**
 * Reads a server with the installed psql and pg_dump. Their libpq supports what the `pg` package does not: Kerberos,
 * OAuth and the parameters below.
 *
 * Both programs read the connection parameters from an unlinked service file that they inherit as a file descriptor. No
 * secret is therefore in their arguments or left on disk.
 */
import { spawn } from 'node:child_process';
import { closeSync, mkdtempSync, openSync, rmSync, writeSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { CliError } from '../../base/cli-error.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';
import { type ConnectingProcess, runPgDump } from '../pg-dump/pg-dump.ts';
import { choosePgDump, installedPgDumps } from '../pg-dump/programs.ts';
import type { ConnectionParameters } from './connection-parameters.ts';
import { NoSuchDatabase, type SourceAccess, type SourceOptions } from './source-access.ts';

/**
 * The connection parameters that only libpq implements. Each maps to a pattern of the values that need no special
 * support, so that the `pg` package can still be used.
 */
const LIBPQ_ONLY_PARAMETERS: Readonly<Record<string, RegExp>> = {
  ...{ require_auth: /^$/, requirepeer: /^$/, sslcrldir: /^$/, scram_client_key: /^$/, scram_server_key: /^$/ },
  ...{ gssencmode: /^(?:|disable|allow|prefer)$/, sslcertmode: /^(?:|disable|allow)$/ },
  ...{ sslsni: /^(?:|1)$/, min_protocol_version: /^(?:|3\.0)$/ },
};
/** The service file is the child process's file descriptor 3. */
const SERVICE_FILE = '/dev/fd/3';
const SERVICE = 'source';

/** Returns the first parameter whose value only libpq supports, if any. */
export function parameterForLibpq(parameters: ConnectionParameters): string | undefined {
  return Object.keys(LIBPQ_ONLY_PARAMETERS).find((name) => !LIBPQ_ONLY_PARAMETERS[name]!.test(parameters[name] ?? ''));
}

/**
 * Accesses the source server through the installed psql and pg_dump. Returns undefined if no pg_dump is installed.
 * `parameters` must have all defaults (connection-defaults.ts) except the database.
 */
export async function openLibpq(
  parameters: ConnectionParameters,
  { environment, pgDump }: SourceOptions,
): Promise<SourceAccess | undefined> {
  const installed = await installedPgDumps(pgDump, environment['PATH']);
  const [newest] = installed.toSorted((a, b) => b.major - a.major);
  if (newest?.path === undefined) return undefined;
  const psql = join(dirname(newest.path), 'psql');
  return {
    ask: (database, query) => ask(psql, query, { ...parameters, dbname: database }, environment),
    prepareDump: async (serverMajor, database) => {
      const program = choosePgDump(installed, serverMajor, undefined);
      const options = `${parameters['options'] ?? ''} -c lc_monetary=C`.trim();
      return async function* (dumpOptions) {
        const file = openServiceFile({ ...parameters, options, dbname: database });
        try {
          yield* runPgDump({ program, options: dumpOptions, session: connecting(parameters, environment, file) });
        } finally {
          closeSync(file);
        }
      };
    },
  };
}

async function ask(
  psql: string,
  query: string,
  parameters: ConnectionParameters,
  environment: NodeJS.ProcessEnv,
): Promise<unknown> {
  const file = openServiceFile(parameters);
  try {
    const child = spawn(psql, ['-XAtqw', '-c', query], connecting(parameters, environment, file));
    const exited = new Promise<number | null>((resolve, reject) => {
      child.once('error', (error) => reject(new CliError(`could not run ${psql}: ${error.message}`)));
      child.once('close', resolve);
    });
    const [code, answer, complaints] = await Promise.all([exited, text(child.stdout!), text(child.stderr!)]);
    if (code === 0) return JSON.parse(answer);
    const line = new RegExp(`"${SERVICE_FILE}".* (\\d+)\\s*$`).exec(complaints)?.[1];
    if (line === undefined) {
      const message = `could not read from the source server: ${complaints.replace(/^psql: error: /, '').trim()}`;
      throw /database ".*" does not exist/.test(complaints) ? new NoSuchDatabase(message) : new CliError(message);
    }
    const name = serviceLines(parameters)[Number(line) - 1]?.replace(/=.*/s, '');
    throw new CliError(
      `${name} in the connection string is not supported by the libpq of ${psql}: install a newer Postgres client, ` +
        `or remove ${name}`,
    );
  } finally {
    closeSync(file);
  }
}

function connecting(
  { password }: ConnectionParameters,
  environment: NodeJS.ProcessEnv,
  file: number,
): ConnectingProcess {
  return {
    stdio: ['ignore', 'pipe', 'pipe', file],
    env: {
      ...withoutPgVariables(environment),
      ...{ PGSERVICEFILE: SERVICE_FILE, PGSERVICE: SERVICE, PGAPPNAME: 'strata import', PGCLIENTENCODING: 'UTF8' },
      // Pass the password in the environment, because a service file would lose its trailing spaces.
      ...(password === undefined ? {} : { PGPASSWORD: password }),
    },
  };
}

function openServiceFile(parameters: ConnectionParameters): number {
  const directory = mkdtempSync(join(tmpdir(), 'strata-service-'));
  try {
    const file = openSync(join(directory, 'file'), 'wx+', 0o600);
    writeSync(file, serviceLines(parameters).join('\n'));
    return file;
  } finally {
    rmSync(directory, { recursive: true });
  }
}

function serviceLines(parameters: ConnectionParameters): string[] {
  const isOther = (name: string): boolean => !['password', 'service', 'servicefile'].includes(name);
  const lines = Object.entries(parameters).filter(([name, value]) => isOther(name) && value !== '');
  return [`[${SERVICE}]`, ...lines.map(([name, value]) => `${name}=${value}`), ''];
}
