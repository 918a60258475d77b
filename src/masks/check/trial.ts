/**
 * Writes masked rows into a temporary table, and imposes each constraint of their table separately, so that one
 * violation does not hide the next. The transaction is never committed.
 *
 * Invariant: no message of Postgres is passed on or logged. The trial runs in a copy of the source, where a
 * constraint's function can read original values.
 */
import type { Client, DatabaseError } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { runRaw } from '../../pg-tools/raw-query.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { type Open, rejectionOf, type Sessions } from '../core/sessions.ts';
import type { Table } from '../plan/catalog.ts';
import { type ColumnPlan, isMask } from '../plan/mask-plan.ts';
import { readSettings } from '../schema/user-settings.ts';
import {
  type DomainCheck,
  readDomainChecks,
  readRequirements,
  type Requirement,
  statementFor,
} from './requirements.ts';
import { STATEMENT_TIMEOUT } from './sampler.ts';

export interface Violation {
  /** The masked columns that are at fault. */
  readonly columns: readonly ColumnPlan[];
  readonly constraint?: string | undefined;
  /** Completes the words "the masked values". */
  readonly what: string;
  /** False if the copy may succeed nevertheless. */
  readonly isCertain: boolean;
}

type Attempt = () => Promise<DatabaseError | undefined>;

const [ROWS, PART] = ['pg_temp.strata_trial', 'pg_temp.strata_trial_part'];
/** Data exceptions, violated constraints, exceeded limits, and errors in users' functions. */
const IS_OF_VALUES = /^(?:22|23|54|P0)/;
/** SQLSTATE undefined_column: the statement uses a column that has another problem. */
const LACKS_COLUMN = '42703';
/** Counts the scans of users' tables and indexes in this transaction, including those of failed statements. */
const SCANS = `SELECT CASE WHEN current_setting('track_counts')::bool THEN sum(pg_stat_get_xact_numscans(oid)) END
  AS count FROM pg_class WHERE oid >= ${FIRST_NORMAL_OID} AND relpersistence <> 't'
    AND relkind IN ('r', 'm', 'i')`;
const ESCAPED: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t', '\\': '\\\\' };
const FAILURES: Readonly<Record<Requirement['kind'], (name: string) => string>> = {
  generated: (name) => `cannot be used for the generated column ${name}`,
  'not null': (name) => `violate NOT NULL of column ${name}`,
  check: (name) => `violate the check constraint ${name}`,
  exclusion: (name) => `violate the exclusion constraint ${name}`,
  unique: (name) => `violate the unique index ${name}`,
  index: (name) => `cannot be stored in the index ${name}`,
  bounds: () => 'fit no partition',
};

export class Trial {
  readonly client: Client;
  readonly #domainChecks: readonly DomainCheck[];

  private constructor(client: Client, domainChecks: readonly DomainCheck[]) {
    [this.client, this.#domainChecks] = [client, domainChecks];
  }

  /** Opens a session with the privileges and settings with which a copy writes rows. */
  static async open(sessions: Sessions, open: Open, database: string): Promise<Trial> {
    const target = await sessions.target(open, database, false);
    const { client } = target;
    await client.query(`SET log_min_messages = panic; SET log_min_error_statement = panic; ${STATEMENT_TIMEOUT}`);
    const domainChecks = await readDomainChecks(client);
    target.useSettings(await readSettings(client));
    await (await target.as('rows')).query('SAVEPOINT empty');
    return new Trial(client, domainChecks);
  }

  /** Adds to `found`, which therefore has the violations so far if a statement fails or times out. */
  async run(table: Table, columns: readonly ColumnPlan[], rows: readonly Cells[], found: Violation[]): Promise<void> {
    const { client } = this;
    const requirements = await readRequirements(client, table);
    const load = async (some: readonly ColumnPlan[]): Promise<DatabaseError | undefined> => {
      const names = some.map(({ column }) => quoteName(column.name)).join(', ');
      const positions = some.map((each) => columns.indexOf(each));
      const lines = rows.map((row) => `${positions.map((at) => fieldOf(row[at]!)).join('\t')}\n`);
      await client.query(
        `ROLLBACK TO empty; CREATE TABLE ${ROWS} AS SELECT ${names} FROM ${ownRows(table)} WITH NO DATA`,
      );
      const copy = Buffer.from(`COPY ${ROWS} FROM STDIN`);
      return rejectionOf(client, () => runRaw(client, copy, [Buffer.from(lines.join(''))]));
    };
    if ((await load(columns)) !== undefined) {
      const valid: ColumnPlan[] = [];
      for (const each of columns) {
        const error = await load([each]);
        if (error === undefined) valid.push(each);
        else if (isMask(each.rule)) found.push(...(await this.#ofType(each, error, () => load([each]))));
      }
      const error = await load(valid);
      if (error !== undefined) throw error;
    }
    for (const requirement of requirements) {
      const used = table.columns.flatMap(({ name, inputs }) =>
        requirement.columns.includes(name) ? [name, ...inputs] : [],
      );
      const blamed = columns.filter(({ column, rule }) => isMask(rule) && used.includes(column.name));
      if (blamed.length === 0 && requirement.kind !== 'generated') continue;
      const error = await this.#impose(requirement);
      if (error === undefined || error.code === LACKS_COLUMN || blamed.length === 0) continue;
      const { kind, name } = requirement;
      found.push({
        columns: blamed,
        constraint: ['generated', 'not null', 'bounds'].includes(kind) ? undefined : name,
        what: `${FAILURES[kind](name)}${error.code?.startsWith('23') === true ? '' : ` (SQLSTATE ${error.code})`}`,
        isCertain: IS_OF_VALUES.test(error.code ?? '') && (await this.#failsAlone(() => this.#impose(requirement))),
      });
    }
    await client.query('ROLLBACK TO empty');
  }

  #impose(requirement: Requirement): Promise<DatabaseError | undefined> {
    const { bounds } = requirement;
    const text =
      bounds === null
        ? statementFor(requirement, ROWS)
        : `CREATE TABLE ${PART} AS SELECT * FROM ${ROWS} WHERE ${bounds};
          ${statementFor(requirement, PART)}; DROP TABLE ${PART}`;
    return rejectionOf(this.client, () => this.client.query(text));
  }

  /**
   * Repeats a statement, and returns true if it fails without reading a table. A function that reads one would find
   * other rows in the masked branch.
   */
  async #failsAlone(attempt: Attempt): Promise<boolean> {
    const scans = async () => (await this.client.query<{ count: string | null }>(SCANS)).rows[0]!.count;
    const before = await scans();
    return before !== null && (await attempt()) !== undefined && before === (await scans());
  }

  async #ofType(
    plan: ColumnPlan,
    { code = '', schema, constraint }: DatabaseError,
    attempt: Attempt,
  ): Promise<Violation[]> {
    const { type } = plan.column;
    // Take the name from the catalog, because a function can put any text into the fields of its error.
    const checks = this.#domainChecks.filter((each) => each.schema === schema && each.name === constraint);
    if (checks.some(({ isValid }) => !isValid)) return [];
    const name = checks[0]?.name;
    const known = { '22001': `are too long for type ${type}`, '23502': `violate NOT NULL of type ${type}` }[code];
    const what = name === undefined ? known : `violate the check constraint ${name} of type ${type}`;
    // A user's function may have raised the error. It can belong to the check of any domain.
    const suspects = what === undefined && !/^(?:22|42601)/.test(code) ? this.#domainChecks : checks;
    const isCertain = suspects.every(({ isValid }) => isValid) && (await this.#failsAlone(attempt));
    return [
      {
        columns: [plan],
        constraint: name,
        what: what ?? `are not valid for type ${type} (SQLSTATE ${code})`,
        isCertain,
      },
    ];
  }
}

function fieldOf(cell: string | null): string {
  return cell === null ? '\\N' : cell.replace(/[\n\r\t\\]/g, (character) => ESCAPED[character]!);
}
