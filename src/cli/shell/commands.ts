/** Backslash commands of the built-in shell. An unsupported command is rejected by name. */
import { dirname, resolve } from 'node:path';
import { commandWords, connectWords, splitCommand } from '../../pg-tools/psql-words.ts';
import { connectionError, withDatabase } from './connection.ts';
import { copyCommand } from './copy-command.ts';
import { unsupportedError } from './errors.ts';
import type { QueryBuffer } from '../../postgres/query-buffer.ts';
import type { ShellSession } from './session.ts';
import { setOption, setVariable, toggled } from './settings.ts';
import type { CommandResult } from './statement.ts';
import type { TableStyle } from './table.ts';

export interface CommandEnd {
  readonly outcome: 'done' | 'failed' | 'quit';
  /** The unparsed remainder of the line. */
  readonly rest: string;
}

interface Call {
  readonly session: ShellSession;
  readonly buffer: QueryBuffer;
  readonly words: readonly string[];
  readonly written: string;
  /** Runs a script file and resolves to whether it succeeded. */
  readonly include: (path: string) => Promise<boolean>;
}

/** Implements a backslash command. Returns false if it failed and has already printed the error. */
type Action = (call: Call) => boolean | Promise<boolean>;

const DESCRIBES = /^(?:d[a-zA-Z]*[S+x]*|l(?:ist)?[x+]*|z[Sx]*|s[fv]\+?|h(?:elp)?)$/;

/** Runs the backslash command at the start of `text`. */
export async function runCommand(
  session: ShellSession,
  buffer: QueryBuffer,
  text: string,
  include: (path: string) => Promise<boolean>,
): Promise<CommandEnd> {
  const { name, written, rest } = splitCommand(text);
  if (name === 'q' || name === 'quit') return { outcome: 'quit', rest: '' };
  try {
    const words = commandWords(written, (variable) => session.variables.get(variable));
    const isFine = await findAction(name)({ session, buffer, words, written, include });
    return { outcome: isFine ? 'done' : 'failed', rest };
  } catch (error) {
    session.printError(error instanceof Error ? error.message : String(error));
    return { outcome: 'failed', rest };
  }
}

function findAction(name: string): Action {
  const action = COMMANDS[name];
  if (action !== undefined) return action;
  if (!DESCRIBES.test(name)) throw unsupportedError(`the command \\${name} (\\? lists the supported commands)`);
  return async ({ session, written }) => {
    const { runDescribe } = await import('./describe.ts'); // Imported lazily, because the module is large.
    return runDescribe(session, `\\${name === 'help' ? 'h' : name} ${written}`.trim());
  };
}

const COMMANDS: Readonly<Record<string, Action>> = {
  '?': ({ session }) => session.print(HELP),
  a: ({ session }) => setOption(session, 'format', session.style.format === 'aligned' ? 'unaligned' : 'aligned'),
  c: reconnect,
  connect: reconnect,
  conninfo: ({ session }) => {
    const { database, user, host, port } = session.target;
    const at = host.startsWith('/') ? `via socket in "${host}"` : `on host "${host}"`;
    return session.print(`You are connected to database "${database}" as user "${user}" ${at} at port "${port}".`);
  },
  copy: ({ session, written }) => copyCommand(session, written),
  echo: ({ session, words }) => echo(session.standardOutput, words),
  f: ({ session, words }) => setOption(session, 'fieldsep', words[0]),
  g: (call) => send(call, {}),
  gexec: async ({ session, buffer }) => {
    const made: string[] = [];
    const onRows = ({ rows }: CommandResult): void => {
      for (const row of rows) for (const value of row) if (value !== null) made.push(value);
    };
    if (!(await session.run(buffer.take(), { onRows }))) return false;
    let isFine = true;
    for (const statement of made) isFine = (await session.run(statement)) && isFine;
    return isFine;
  },
  gset: async ({ session, buffer, words }) => {
    let isFine = true;
    const onRows = (result: CommandResult): void => {
      isFine = setVariables(session, result, words[0] ?? '');
    };
    return (await session.run(buffer.take(), { onRows })) && isFine;
  },
  gx: (call) => send(call, { isExpanded: true }),
  i: ({ words, include }) => include(needed(words, '\\i')),
  include: ({ words, include }) => include(needed(words, '\\i')),
  ir: ({ session, words, include }) => include(resolve(dirname(session.source.name ?? '.'), needed(words, '\\ir'))),
  o: ({ session, words }) => session.redirect(words[0]),
  p: ({ session, buffer }) => {
    if (buffer.text !== '') return session.print(buffer.text);
    return session.isQuiet || session.print('Query buffer is empty.');
  },
  pset: ({ session, words }) => setOption(session, needed(words, '\\pset'), words[1]),
  qecho: ({ session, words }) => echo(session.output, words),
  r: ({ session, buffer }) => {
    buffer.take();
    return session.isQuiet || session.print('Query buffer reset (cleared).');
  },
  // Accept `\restrict` and `\unrestrict` as no-ops. pg_dump wraps its output in them to disable backslash commands, but
  // its output has no such commands in between.
  restrict: () => true,
  set: ({ session, words }) => {
    const [name, ...values] = words;
    if (name !== undefined) return setVariable(session, name, values.join(''));
    const all = Array.from(session.variables, ([variable, value]) => `${variable} = '${value}'`);
    return session.print(all.toSorted().join('\n'));
  },
  t: ({ session, words }) => setOption(session, 'tuples_only', words[0]),
  timing: ({ session, words }) => {
    session.hasTiming = toggled(words[0], session.hasTiming);
    return session.isQuiet || session.print(`Timing is ${session.hasTiming ? 'on' : 'off'}.`);
  },
  unrestrict: () => true,
  unset: ({ session, words }) => {
    session.variables.delete(needed(words, '\\unset'));
    return true;
  },
  warn: ({ session, words }) => echo(session.errors, words),
  x: ({ session, words }) => setOption(session, 'expanded', words[0]),
};

const HELP = `General
  \\q                     quit
  \\g, \\gx [FILE]         run the statement, \\gx with expanded output
  \\gset [PREFIX]         run the statement and store its values in variables
  \\gexec                 run the statement, then run each value in its result as a statement
  \\p, \\r                 show or clear the query buffer
  \\timing [on|off]       show how long each statement takes

Help
  \\?                     show this help
  \\h [NAME]              syntax of SQL commands

Input and output
  \\copy ...              run COPY with a file on the client
  \\echo, \\qecho, \\warn   write text to standard output, the query output, or standard error
  \\i FILE, \\ir FILE      run a file; \\ir: relative to the current script
  \\o [FILE]              write results to a file

Informational (S: show system objects, +: show additional detail)
  \\d[S+] [NAME]          list tables, views and sequences, or describe one
  \\dt, \\di, \\dv, \\dm, \\ds   tables, indexes, views, materialized views, sequences
  \\df, \\dn, \\du, \\dT, \\dx   functions, schemas, roles, types, extensions; psql's other \\d commands also work
  \\l[+]                  databases
  \\sf[+] NAME, \\sv[+] NAME   the definition of a function or a view
  \\z [PATTERN]           access privileges

Formatting
  \\a, \\t [on|off], \\x [on|off]   toggle unaligned output, rows only, expanded output
  \\f [TEXT]              set the field separator for unaligned output
  \\pset NAME [VALUE]     border, csv_fieldsep, expanded, fieldsep, footer, format, null, recordsep, tuples_only

Connection
  \\c [DATABASE [USER]]   connect to another database
  \\conninfo              show the current connection

Variables
  \\set [NAME [VALUE]]    set a variable, or list all; :NAME, :'NAME' and :"NAME" expand to its value
  \\unset NAME            unset a variable`;

function echo(output: { write: (text: string) => unknown }, words: readonly string[]): true {
  const hasEnd = words[0] !== '-n';
  output.write(`${(hasEnd ? words : words.slice(1)).join(' ')}${hasEnd ? '\n' : ''}`);
  return true;
}

function needed([first]: readonly string[], command: string): string {
  if (first === undefined) throw new Error(`${command}: missing required argument`);
  return first;
}

/** Runs the query buffer for `\g` and `\gx`. If a file is given, the results are written to it. */
async function send({ session, buffer, words }: Call, style: Partial<TableStyle>): Promise<boolean> {
  const text = buffer.take();
  if (text === '') return true;
  if (words[0] === undefined) return session.run(text, { style });
  const { output } = session;
  session.output = session.standardOutput;
  session.redirect(words[0]);
  const isFine = await session.run(text, { style });
  session.closeOutput();
  session.output = output;
  return isFine;
}

async function reconnect({ session, written }: Call): Promise<boolean> {
  const [database, user] = connectWords(written, (name) => session.variables.get(name));
  const target = database === undefined ? session.target : withDatabase(session.target, database);
  try {
    await session.connect(user === undefined ? target : { ...target, user });
  } catch (error) {
    const why = connectionError(error, target);
    if (session.isInteractive) {
      session.printError(`${why}\nPrevious connection kept`);
    } else {
      // Disconnect, so that the rest of the script does not run against the previous database.
      await session.close();
      session.printError(`\\connect: ${why}`);
    }
    return false;
  }
  const now = session.target;
  return session.isQuiet || session.print(`You are now connected to database "${now.database}" as user "${now.user}".`);
}

function setVariables(session: ShellSession, { rows, columns = [] }: CommandResult, prefix: string): boolean {
  const [row] = rows;
  if (row === undefined || rows.length > 1) {
    session.printError(`${row === undefined ? 'no rows' : 'more than one row'} returned for \\gset`);
    return false;
  }
  for (const [column, { name }] of columns.entries()) {
    const value = row[column] ?? null;
    if (value === null) session.variables.delete(`${prefix}${name}`);
    else session.variables.set(`${prefix}${name}`, value);
  }
  return true;
}
