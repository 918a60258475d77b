/** Parses the subset of psql's arguments that the built-in shell supports. Other options are rejected by name. */
import { parseArgs } from 'node:util';
import { unsupportedError } from './errors.ts';

export interface ShellArguments {
  /** The actions from `-c`, `-f`, `-l` and `-?`, in command-line order. */
  readonly actions: readonly { readonly kind: 'command' | 'file'; readonly text: string }[];
  readonly isSingleTransaction: boolean;
  /** `NAME=VALUE` sets a variable, and `NAME` alone unsets it. */
  readonly variables: readonly string[];
  /** Output options, to apply as `\pset` does. */
  readonly printOptions: readonly (readonly [name: string, value: string | undefined])[];
  readonly outputFile?: string | undefined;
  readonly database?: string | undefined;
  readonly host?: string | undefined;
  readonly port?: string | undefined;
  readonly user?: string | undefined;
}

const OPTIONS = {
  command: { type: 'string', short: 'c' },
  file: { type: 'string', short: 'f' },
  list: { type: 'boolean', short: 'l' },
  help: { type: 'boolean', short: '?' },
  'no-align': { type: 'boolean', short: 'A' },
  'tuples-only': { type: 'boolean', short: 't' },
  quiet: { type: 'boolean', short: 'q' },
  expanded: { type: 'boolean', short: 'x' },
  csv: { type: 'boolean' },
  set: { type: 'string', short: 'v' },
  variable: { type: 'string' },
  pset: { type: 'string', short: 'P' },
  'field-separator': { type: 'string', short: 'F' },
  'record-separator': { type: 'string', short: 'R' },
  output: { type: 'string', short: 'o' },
  'single-transaction': { type: 'boolean', short: '1' },
  'echo-hidden': { type: 'boolean', short: 'E' },
  dbname: { type: 'string', short: 'd' },
  host: { type: 'string', short: 'h' },
  port: { type: 'string', short: 'p' },
  username: { type: 'string', short: 'U' },
  // Accepted and ignored: this shell has no psqlrc, does not use psql's readline, and never prompts for a password.
  'no-psqlrc': { type: 'boolean', short: 'X' },
  'no-readline': { type: 'boolean', short: 'n' },
  'no-password': { type: 'boolean', short: 'w' },
} as const;

/**
 * Maps a command-line option to a `\pset` option and its value. If an entry has no value, the command-line option's
 * argument is the value.
 */
const PRINT_OPTIONS: Readonly<Record<string, readonly [name: string, value?: string]>> = {
  'no-align': ['format', 'unaligned'],
  csv: ['format', 'csv'],
  'tuples-only': ['tuples_only', 'on'],
  expanded: ['expanded', 'on'],
  'field-separator': ['fieldsep'],
  'record-separator': ['recordsep'],
};

export function parseShellArguments(args: readonly string[]): ShellArguments {
  const actions: { kind: 'command' | 'file'; text: string }[] = [];
  const variables: string[] = [];
  const printOptions: [string, string | undefined][] = [];
  const values: Record<string, string> = {};
  const positionals: string[] = [];
  // Parse non-strictly, because the SQL passed to `-c` may begin with a dash.
  const { tokens } = parseArgs({
    args: [...args],
    options: OPTIONS,
    allowPositionals: true,
    tokens: true,
    strict: false,
  });
  for (const token of tokens) {
    if (token.kind === 'positional') positionals.push(token.value);
    if (token.kind !== 'option') continue;
    const { name, rawName, value = '' } = token;
    if (!Object.hasOwn(OPTIONS, name)) throw unsupportedError(`psql's option ${rawName}`);
    const takesValue = OPTIONS[name as keyof typeof OPTIONS].type === 'string';
    if (takesValue && token.value === undefined) throw new Error(`option ${rawName} requires an argument`);
    const printOption = PRINT_OPTIONS[name];
    if (name === 'command' || name === 'file') actions.push({ kind: name, text: value });
    else if (name === 'list') actions.push({ kind: 'command', text: '\\l' });
    else if (name === 'help') actions.push({ kind: 'command', text: '\\?' });
    else if (name === 'set' || name === 'variable') variables.push(value);
    else if (name === 'quiet') variables.push('QUIET=on');
    else if (name === 'echo-hidden') variables.push('ECHO_HIDDEN=on');
    else if (printOption !== undefined) printOptions.push([printOption[0], printOption[1] ?? value]);
    else if (name === 'pset')
      printOptions.push(/^([^=]*)(?:=(.*))?$/s.exec(value)!.slice(1) as [string, string | undefined]);
    else values[name] = value;
  }
  const [database = values['dbname'], user = values['username'], ...others] = positionals;
  if (others.length > 0) throw new Error(`extra command-line argument "${others[0]}"`);
  const { output: outputFile, host, port } = values;
  const isSingleTransaction = values['single-transaction'] !== undefined;
  return { actions, isSingleTransaction, variables, printOptions, outputFile, database, host, port, user };
}
