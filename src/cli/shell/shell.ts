/**
 * A minimal built-in psql for machines without one. Supported features have psql's arguments, output and exit codes.
 * Unsupported features are rejected by name.
 */
import { join } from 'node:path';
import type { Readable } from 'node:stream';
import { parseShellArguments, type ShellArguments } from './arguments.ts';
import { runCommand } from './commands.ts';
import { type ConnectionTarget, connectionError, targetFromEnvironment, withDatabase } from './connection.ts';
import { PromptedLines } from './prompted-lines.ts';
import { runFile, runFileForCode, runScript } from './script.ts';
import { QueryBuffer } from '../../postgres/query-buffer.ts';
import { readerOf } from '../../pg-tools/psql-words.ts';
import { EXIT, ShellSession } from './session.ts';
import { setOption, setVariable } from './settings.ts';
import { type SourceLines, StreamLines } from './source-lines.ts';
import type { ShellOutput } from './statement.ts';

export const SHELL_SCRIPT = join(import.meta.dirname, 'main.ts');

const UNPRINTED = { onRows: () => {} };
const INTERRUPTED = 130;

export interface ShellStreams {
  readonly input: Readable & { readonly isTTY?: boolean };
  readonly output: ShellOutput & { readonly isTTY?: boolean };
  readonly errors: ShellOutput;
}

/** Runs the shell with psql's arguments and environment variables, and resolves to the exit code. */
export async function runShell(
  args: readonly string[],
  environment: NodeJS.ProcessEnv,
  streams: ShellStreams = { input: process.stdin, output: process.stdout, errors: process.stderr },
): Promise<number> {
  const { input, output, errors } = streams;
  const fail = (code: number, message: string): number => {
    errors.write(`psql: error: ${message}\n`);
    return code;
  };
  let given: ShellArguments;
  let session: ShellSession;
  let lines: SourceLines;
  try {
    given = parseShellArguments(args);
    const isInteractive = given.actions.length === 0 && input.isTTY === true && output.isTTY === true;
    lines = isInteractive
      ? new PromptedLines(input, output as NodeJS.WritableStream, environment)
      : new StreamLines(input);
    session = new ShellSession(targetOf(given, environment), output, errors, lines, isInteractive);
    prepare(session, given);
  } catch (error) {
    return fail(EXIT.failed, error instanceof Error ? error.message : String(error));
  }
  const onInterrupt = (): void => {
    if (lines.interrupt()) return;
    if (session.isRunning) void session.cancel();
    else process.exit(INTERRUPTED);
  };
  process.on('SIGINT', onInterrupt);
  try {
    await session.connect();
    return await runAll(session, given);
  } catch (error) {
    if (session.isConnected) throw error;
    return fail(EXIT.connectionLost, connectionError(error, session.target));
  } finally {
    process.off('SIGINT', onInterrupt);
    session.closeOutput();
    await session.close();
    lines.close();
  }
}

function targetOf(given: ShellArguments, environment: NodeJS.ProcessEnv): ConnectionTarget {
  const target = targetFromEnvironment(environment);
  const { host = target.host, port = target.port, user = target.user, database } = given;
  const named = { ...target, host, port: Number(port), user };
  return database === undefined ? named : withDatabase(named, database);
}

function prepare(session: ShellSession, given: ShellArguments): void {
  // Suppress the confirmation that `\pset` prints, for output options given on the command line.
  session.variables.set('QUIET', 'on');
  for (const [name, value] of given.printOptions) setOption(session, name, value);
  session.variables.delete('QUIET');
  for (const text of given.variables) {
    const [, name, value] = /^([^=]*)(?:=(.*))?$/s.exec(text)!;
    if (value === undefined) session.variables.delete(name!);
    else setVariable(session, name!, value);
  }
  if (given.outputFile !== undefined) session.redirect(given.outputFile);
  if (given.isSingleTransaction && given.actions.length === 0) throw new Error('-1 can only be used with -c or -f');
}

async function runAll(session: ShellSession, given: ShellArguments): Promise<number> {
  if (given.actions.length === 0) {
    if (session.isInteractive && !session.isQuiet) {
      session.print(
        `Strata's built-in psql (server ${session.variables.get('SERVER_VERSION_NAME')})\nType "help" for help.\n`,
      );
    }
    return runScript(session, session.source.lines);
  }
  const command = async (text: string): Promise<boolean> => {
    if (!text.startsWith('\\')) return session.run(text);
    const buffer = new QueryBuffer(readerOf(session.variables));
    return (await runCommand(session, buffer, text, (path) => runFile(session, path))).outcome !== 'failed';
  };
  let code: number = EXIT.ok;
  if (given.isSingleTransaction) await session.run('BEGIN', UNPRINTED);
  for (const { kind, text } of given.actions) {
    if (kind === 'file') code = await runFileForCode(session, text, 'psql: error: ');
    else code = (await command(text)) ? EXIT.ok : EXIT.failed;
    if (session.isLost) return EXIT.connectionLost;
    if (code !== EXIT.ok && session.isOn('ON_ERROR_STOP')) break;
  }
  if (given.isSingleTransaction) await session.run(code === EXIT.ok ? 'COMMIT' : 'ROLLBACK', UNPRINTED);
  return code;
}
