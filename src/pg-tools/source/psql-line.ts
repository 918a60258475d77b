/**
 * Extracts the connection parameters from a psql command line, as the consoles of hosted databases provide it: `psql
 * 'postgresql://…'` or `PGPASSWORD=… psql -h host -U user database`. Other options are ignored.
 */
import { CliError } from '../../base/cli-error.ts';
import { parameterOfVariable } from './connection-parameters.ts';

export interface PsqlLine {
  /**
   * The connection parameters from environment variables that are assigned before `psql` on the pasted command line.
   */
  readonly parameters: (readonly [name: string, value: string])[];
  /** The connection string, if the psql command line has one in place of a database name. */
  readonly connection?: string;
  readonly options: (readonly [name: string, value: string])[];
}

const CONNECTING: Readonly<Record<string, string>> = { host: 'host', port: 'port', username: 'user', dbname: 'dbname' };
const LETTERS: Readonly<Record<string, string>> = { h: 'host', p: 'port', U: 'username', d: 'dbname' };
/** The options that do not affect the connection but take a value, which must be skipped. */
const WITH_VALUE =
  /^(?:c|f|v|o|F|P|R|T|L|command|file|set|variable|output|format|pset|log-file|schema|table|n|t|N|Z|E|j)$/;

export function readPsqlLine(line: string): PsqlLine {
  const words = shellWords(line.replace(/^\$\s+/, ''));
  const parameters: (readonly [string, string])[] = [];
  while (/^PG[A-Z_]+=/.test(words[0] ?? '')) {
    const [, variable = '', value = ''] = /^([A-Z_]+)=(.*)$/s.exec(words.shift()!) ?? [];
    const name = parameterOfVariable(variable);
    if (name !== undefined) parameters.push([name, value]);
  }
  const program = words.shift() ?? 'psql';
  const isDump = !/psql|pgcli/.test(program);
  const options: (readonly [string, string])[] = [];
  const operands: string[] = [];
  while (words.length > 0) {
    const word = words.shift()!;
    const [, long, longValue] = /^--([a-z][a-z-]*)(?:=(.*))?$/s.exec(word) ?? [];
    const [, letter, letterValue = ''] = /^-([A-Za-z0-9])(.*)$/s.exec(word) ?? [];
    const name = long ?? (letter === undefined ? undefined : (LETTERS[letter] ?? letter));
    if (name === undefined) {
      operands.push(word);
      continue;
    }
    const parameter = CONNECTING[name];
    if (parameter !== undefined) {
      const value = longValue ?? (letterValue === '' ? words.shift() : letterValue);
      if (value === undefined) throw new CliError(`option ${word} in the ${program} command line requires a value`, 2);
      options.push([parameter, value]);
      // Skip the value of any other option that takes one. Options such as `-t` and `-n` take a value in pg_dump, but
      // not in psql.
    } else if (
      WITH_VALUE.test(name) &&
      (isDump || !/^[tnNZEj]$/.test(name)) &&
      longValue === undefined &&
      letterValue === ''
    ) {
      words.shift();
    }
  }
  const [database, user] = operands;
  const named = options.filter(([name]) => name !== 'dbname');
  const wanted = options.findLast(([name]) => name === 'dbname')?.[1] ?? database;
  if (user !== undefined && !isDump) named.push(['user', user]);
  if (wanted === undefined) return { parameters, options: named };
  // As in psql, the database argument may be a connection string.
  const isConnection = wanted.includes('=') || /^[a-z]+:\/\//i.test(wanted);
  if (isConnection) return { parameters, connection: wanted, options: named };
  return { parameters, options: [...named, ['dbname', wanted]] };
}

/** Splits a line into words like a POSIX shell, without substitutions. Curly quotes count as straight quotes. */
function shellWords(line: string): string[] {
  const words: string[] = [];
  const pattern = /\s*((?:'[^']*'|"(?:[^"\\]|\\.)*"|[‘“][^’”]*[’”]|\\[\s\S]|[^\s'"\\‘“])+)/sy;
  while (line.slice(pattern.lastIndex).trim() !== '') {
    const word = pattern.exec(line)?.[1];
    if (word === undefined) throw new CliError('the psql command line has an unterminated quote', 2);
    if (/^[|;&>#]/.test(word)) break;
    words.push(
      word.replace(
        /'([^']*)'|"((?:[^"\\]|\\.)*)"|[‘“]([^’”]*)[’”]|\\\r?\n|\\([\s\S])/g,
        (_, single, double, curly, escaped) =>
          String(single ?? (double as string | undefined)?.replace(/\\(["\\$`])/g, '$1') ?? curly ?? escaped ?? ''),
      ),
    );
  }
  return words;
}
