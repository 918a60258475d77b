/**
 * `strata logs`: prints the logs of the platform's processes and of each Postgres. Local log files are read directly,
 * so the command works even if the platform cannot start.
 */
import { existsSync, readdirSync } from 'node:fs';
import { basename, join } from 'node:path';
import type { Command } from 'commander';
import { lastLines } from '../../base/disk/last-lines.ts';
import { readableLogLine } from '../../base/log-line.ts';
import { type CliContext, type ProjectOptions, openProject, projectCommand } from '../client/context.ts';
import { findEndpoint } from '../client/find-endpoint.ts';
import { quote } from '../client/entities.ts';
import { assertOneTarget, withBranchOption } from '../client/branch-option.ts';
import { CliError } from '../../base/cli-error.ts';
import { jsonLogLine } from './log-json.ts';
import { type PlatformClient, findDataDirectory, remoteApi } from '../client/platform.ts';

interface LogsOptions extends ProjectOptions {
  readonly branch?: string;
  readonly follow?: boolean;
  readonly lines: string;
}

export function logsCommand(context: CliContext): Command {
  return withBranchOption(
    projectCommand(
      'logs',
      'print the log of a platform process, or the Postgres log of a branch',
      'logs --follow main',
    ),
  )
    .argument('[process]', 'platform, proxy, pageserver, safekeeper-1, an endpoint, or a branch (default: platform)')
    .option('-f, --follow', 'keep printing new lines until Ctrl-C')
    .option('-n, --lines <count>', 'number of lines to print from the end of the log', '100')
    .action(async (argument: string | undefined, options: LogsOptions) => {
      assertOneTarget(argument, options.branch);
      const wanted = options.branch ?? argument ?? 'platform';
      if (!/^\d+$/.test(options.lines)) throw new CliError(`--lines must be a number, not ${quote(options.lines)}`, 2);
      const api = remoteApi(options.dataDir, context);
      if (api !== undefined) return printRemoteLog(context, api, wanted, options);
      const path = await findLog(context, wanted, options);
      const forever = options.follow === true ? new AbortController().signal : undefined;
      for await (const line of lastLines(path, Number(options.lines), forever))
        context.print(options.output === 'json' ? jsonLogLine(line) : readableLogLine(line));
    });
}

/** Prints the log of a remote platform. The server formats the lines. */
async function printRemoteLog(
  context: CliContext,
  api: PlatformClient,
  wanted: string,
  options: LogsOptions,
): Promise<void> {
  const { logs } = await api.request('GET /logs');
  const name =
    options.branch === undefined && logs.includes(wanted) ? wanted : await endpointIdOf(context, wanted, options, logs);
  const query = { lines: options.lines, follow: options.follow === true };
  for await (const text of api.lines('GET /logs/:log', { log: name, query })) {
    for (const line of text.split('\n')) context.print(options.output === 'json' ? jsonLogLine(line) : line);
  }
}

async function findLog(context: CliContext, wanted: string, options: LogsOptions): Promise<string> {
  const directory = join(findDataDirectory(options.dataDir, context), 'logs');
  const pathOf = (name: string): string => join(directory, `${name}.log`);
  if (options.branch === undefined && wanted === basename(wanted) && existsSync(pathOf(wanted))) return pathOf(wanted);
  const files = existsSync(directory) ? readdirSync(directory).filter((name) => name.endsWith('.log')) : [];
  const id = await endpointIdOf(
    context,
    wanted,
    options,
    files.map((name) => basename(name, '.log')),
  );
  if (existsSync(pathOf(id))) return pathOf(id);
  throw new CliError(`endpoint ${id} has no log yet: it has never been started`);
}

/**
 * Resolves `wanted`, the user's argument to `strata logs`, to an endpoint ID. If no endpoint matches, throws an error
 * that lists the available logs (`names`).
 */
async function endpointIdOf(
  context: CliContext,
  wanted: string,
  options: LogsOptions,
  names: readonly string[],
): Promise<string> {
  const found = openProject(context, options).then((project) => findEndpoint(project, wanted));
  const { id } = await found.catch((error: unknown) => {
    if (!(error instanceof CliError) || names.length === 0) throw error;
    throw new CliError(`there is no log ${quote(wanted)} (logs: ${names.join(', ')}): ${error.message}`, 1, {
      code: 'NOT_FOUND',
    });
  });
  return id;
}
