/** Runs a script or standard input, one SQL statement or backslash command at a time. */
import { createReadStream } from 'node:fs';
import { QueryBuffer } from '../../postgres/query-buffer.ts';
import { runCommand } from './commands.ts';
import { fileError } from './errors.ts';
import { EXIT, type ShellSession } from './session.ts';
import { type Draft, type SourceLines, StreamLines } from './source-lines.ts';
import { readerOf } from '../../pg-tools/psql-words.ts';

const HELP = 'Statements end with a semicolon. Type \\? for shell commands, \\h for help with SQL, or \\q to quit.';

/**
 * Runs a script to its end, or to the first error if ON_ERROR_STOP is set, and resolves to psql's exit code. `name`
 * appears in error messages.
 */
export async function runScript(session: ShellSession, lines: SourceLines, name?: string): Promise<number> {
  const outer = session.source;
  session.source = { lines, ...(name === undefined ? {} : { name }) };
  try {
    return await runLines(session, lines);
  } finally {
    session.source = outer;
  }
}

async function runLines(session: ShellSession, lines: SourceLines): Promise<number> {
  const buffer = new QueryBuffer(readerOf(session.variables));
  const isPrompted = session.isInteractive && session.source.name === undefined;
  const codeOf = (isFine: boolean): number => {
    if (isPrompted) return EXIT.ok;
    if (!session.isConnected) return EXIT.connectionLost;
    return isFine || !session.isOn('ON_ERROR_STOP') ? EXIT.ok : EXIT.scriptStopped;
  };
  const draft: Draft = {
    get prompt() {
      return session.prompt(buffer.state);
    },
    clear: () => void buffer.take(),
  };
  for (let line = await lines.next(draft); line !== undefined; line = await lines.next(draft)) {
    const word =
      isPrompted && buffer.text === '' ? /^(?:exit|quit|help)(?=\s*;?\s*$)/i.exec(line)?.[0].toLowerCase() : undefined;
    if (word === 'help') session.print(HELP);
    else if (word !== undefined) return EXIT.ok;
    if (word !== undefined) continue;
    let rest = line;
    for (let isStart = true; isStart || rest !== ''; isStart = false) {
      const scanned = buffer.scan(rest, isStart);
      rest = scanned.rest;
      let isFine = true;
      if (scanned.stop === 'statement') {
        isFine = await session.run(buffer.take());
      } else if (scanned.stop === 'command') {
        const end = await runCommand(session, buffer, rest, (path) => runFile(session, path));
        if (end.outcome === 'quit') return EXIT.ok;
        isFine = end.outcome === 'done';
        rest = end.rest;
      }
      const code = codeOf(isFine);
      if (code !== EXIT.ok) return code;
    }
  }
  // The last statement needs no semicolon.
  const last = buffer.take();
  return last.trim() === '' ? EXIT.ok : codeOf(await session.run(last));
}

/**
 * Runs a script file, or standard input for `-`. Resolves to false if the file is unreadable or the script was aborted.
 */
export async function runFile(session: ShellSession, path: string): Promise<boolean> {
  return (await runFileForCode(session, path)) === EXIT.ok;
}

/** Like `runFile`, but resolves to the exit code. `prefix` is prepended to the error if the file cannot be read. */
export async function runFileForCode(session: ShellSession, path: string, prefix = ''): Promise<number> {
  if (path === '-') return runScript(session, session.source.lines, '<stdin>');
  const file = createReadStream(path);
  try {
    return await runScript(session, new StreamLines(file), path);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).syscall === undefined) throw error;
    session.printError(`${prefix}${fileError(error).message}`);
    return EXIT.failed;
  } finally {
    file.destroy();
  }
}
