/**
 * `\d` and its variants, `\l`, `\sf`, `\sv`, `\z` and `\h`. They use the `psql-describe` package, a JavaScript port of
 * psql's code.
 */
import { describe } from 'psql-describe';
import type { CommandResult } from './statement.ts';
import { runStatement } from './statement.ts';
import type { ShellSession } from './session.ts';

/** A table as `psql-describe` returns it. `cells` is a flat array in row-major order. */
interface DescribedTable {
  readonly opt: { readonly default_footer?: boolean };
  readonly title: string | null;
  readonly headers: readonly string[];
  readonly aligns: readonly string[];
  readonly cells: readonly string[];
  readonly nrows: number;
  readonly footers: readonly (string | null)[] | null;
}

const PRINTS_TEXT = /^\\(?:s[fv]|h)/;
/** Prefix of the output with which `-E` echoes each query that a command runs. */
const HIDDEN_QUERY = '/******** QUERY';
const IGNORED_NOTE = /^Note: expanded output using x is not supported$/;

/** Runs a describe command and resolves to whether it succeeded. `command` includes the backslash and the arguments. */
export async function runDescribe(session: ShellSession, command: string): Promise<boolean> {
  let isFine = true;
  const show = (item: string | Record<string, unknown>): void => {
    if (typeof item !== 'string') {
      printDescribed(session, item as unknown as DescribedTable);
    } else if (item.startsWith(HIDDEN_QUERY) || (PRINTS_TEXT.test(command) && !item.startsWith('ERROR:  '))) {
      session.output.write(item.endsWith('\n') ? item : `${item}\n`);
    } else if (!IGNORED_NOTE.test(item)) {
      isFine = false;
      session.printError(item);
    }
  };
  const query = async (sql: string): Promise<object> => {
    let result: CommandResult | undefined;
    const ignore = { copyOut: session.output, copyIn: async function* () {} };
    const { error } = await runStatement(session.client, sql, { ...ignore, onResult: (each) => (result = each) });
    if (error !== undefined) throw new Error(error.message);
    return { fields: result?.columns ?? [], rows: result?.rows ?? [], rowCount: result?.rows.length ?? 0 };
  };
  const version = Number(session.variables.get('SERVER_VERSION_NUM'));
  await describe(command, session.target.database, query, show, session.isOn('ECHO_HIDDEN'), version).promise;
  return isFine;
}

function printDescribed(session: ShellSession, table: DescribedTable): void {
  const { headers, aligns, cells, nrows, opt } = table;
  const footers = table.footers?.filter((footer) => footer !== null);
  session.printTable(
    {
      ...(table.title === null ? {} : { title: table.title }),
      columns: headers.map((name, column) => ({ name, isRight: aligns[column] === 'r' })),
      rows: Array.from({ length: nrows }, (_, row) => cells.slice(row * headers.length, (row + 1) * headers.length)),
      ...(footers === undefined || footers.length === 0 ? {} : { footers }),
    },
    { footer: opt.default_footer ?? true },
  );
}
