/**
 * Records the writes of a merge preview as a psql script, which makes the same change on an outside server.
 *
 * The script is one transaction in replica mode, like the merge. Each statement matches only rows that still have the
 * values which the preview replaced, and fails unless it writes all of its rows. The script therefore changes nothing
 * if one of those rows has changed, or if it has already run.
 */
import type { Client } from 'pg';
import type { Cells, MergeWarning } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { arrayLiteral, literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKey } from '../core/by-keys.ts';
import { type KeyedTable, lineOf, type PlacedCells, printsAs, sqlOf } from '../core/row-statements.ts';
import { inBatches, Spool, type SpoolStore } from '../core/spool.ts';
import { type Column, readCells } from '../core/tables.ts';
import { comparable } from '../core/wide-rows.ts';
import { COMPARING } from '../diff/compare-databases.ts';
import { forAnyMajor } from './older-servers.ts';
import { block, constraintsChecked, counted, orphansNoted } from './patch-guards.ts';

/** An insert has no `before`, and a delete has no `after`. */
export interface RepairedRow {
  readonly key: Cells;
  /** The cells that the row must still have. */
  readonly before?: PlacedCells;
  readonly after?: PlacedCells;
}

/** The steps of a merge besides writing rows. */
export interface RepairSteps {
  readonly timeZone: string;
  /** The schema statements that precede the rows, and those that follow them. */
  readonly before: readonly string[];
  readonly after: readonly string[];
  readonly sequences: readonly string[];
  /** Describes a step that a script cannot repeat, if there is one. */
  readonly obstacle: string | undefined;
}

const STATEMENT_ROWS = 1000;
/** A statement for a table without a key scans the table, so it has more rows. */
const SCANNED_ROWS = 25_000;

/** Selects a row if a change to the columns `$2` of the table `$1` can violate a constraint in replica mode. */
const IS_CONSTRAINED = `SELECT FROM pg_constraint JOIN pg_attribute
    ON attrelid = conrelid AND (attnum = ANY (conkey) OR contype <> 'f')
      OR attrelid = confrelid AND attnum = ANY (confkey)
  WHERE (contype = 'f' OR condeferrable) AND COALESCE(pg_partition_root(attrelid), attrelid) = $1::oid
    AND (attname = ANY ($2) OR attgenerated <> '') LIMIT 1`;

const AS_REPLICA = block(`BEGIN
  SET LOCAL session_replication_role = replica;
EXCEPTION WHEN insufficient_privilege THEN
  RAISE insufficient_privilege USING MESSAGE = 'this role cannot disable triggers, so nothing was changed',
    HINT = 'Use an administrator role, or from Postgres 15 on, run GRANT SET ON PARAMETER session_replication_role.';
END`);

export class RepairScript {
  readonly #client: Client;
  readonly #statements: Spool<string>;
  /** The columns whose values the script changes in each table. An insert or a delete changes all of them. */
  readonly #changed = new Map<KeyedTable, Set<Column>>();

  /** `client` is the merge's session to its target. */
  constructor(client: Client, spools: SpoolStore) {
    this.#client = client;
    this.#statements = new Spool(spools);
  }

  /** Call it directly after the merge has written the rows, as the table's owner. */
  async add(keyed: KeyedTable, rows: readonly RepairedRow[]): Promise<void> {
    const { table, key } = keyed;
    const shapeOf = ({ before, after }: RepairedRow) => [before, after].map((cells) => cells && [...cells.keys()]);
    for (const alike of Map.groupBy(rows, (row) =>
      JSON.stringify([shapeOf(row), checkedCells(keyed, row).map(([sql]) => sql)]),
    ).values()) {
      const [was, is] = shapeOf(alike[0]!).map((places) => places?.map((place) => table.columns[place]!));
      const changed = was === undefined || is === undefined ? table.columns : is;
      this.#changed.set(keyed, new Set([...(this.#changed.get(keyed) ?? []), ...changed]));
      for (const some of inBatches(alike, key.length === 0 ? SCANNED_ROWS : STATEMENT_ROWS)) {
        const write =
          was === undefined
            ? insertion(keyed, is!, some)
            : key.length === 0
              ? keylessDeletion(keyed, was, some)
              : changeByKey(keyed, was, is, some);
        this.#statements.push(counted(table, write, some.length));
      }
      for (const some of key.length === 0 ? inBatches(alike, SCANNED_ROWS) : [])
        await this.#checkCopies(keyed, was ?? is!, some);
    }
  }

  /**
   * Returns the script in pieces. Call it before the merge's transaction ends. `views` are the materialized views to
   * refresh. Throws if the script could lose data that is written after this preview.
   */
  async finish(
    steps: RepairSteps,
    views: readonly string[],
    warnings: readonly MergeWarning[],
  ): Promise<Iterable<string>> {
    const isOfView = ({ table }: MergeWarning) =>
      table !== undefined && views.includes(quoteName(table.schema, table.name));
    const risk = warnings.find((each) => (each.kind === 'drop' || each.kind === 'rewrite') && !isOfView(each));
    const obstacle = steps.obstacle ?? risk?.message;
    if (obstacle !== undefined) {
      const next = 'select tables with --table, or revert the commit on a child branch and repeat its changes by hand';
      throw new StrataError('conflict', `cannot write a repair script, because the revert ${obstacle}: ${next}`);
    }
    const checked: string[] = [];
    for (const [{ table }, columns] of this.#changed) {
      const { rowCount } = await this.#client.query(IS_CONSTRAINED, [
        table.oid,
        Array.from(columns, ({ name }) => name),
      ]);
      if (rowCount !== 0) checked.push(quoteName(table.schema, table.name));
    }
    return this.#pieces(steps, views, checked);
  }

  *#pieces(steps: RepairSteps, views: readonly string[], checked: readonly string[]): Generator<string> {
    const lines = (statements: readonly string[]): string => statements.map(forAnyMajor).join('');
    yield '\\set ON_ERROR_STOP on\n';
    yield lines([
      'BEGIN ISOLATION LEVEL READ COMMITTED',
      "SET LOCAL client_encoding = 'UTF8'; SET LOCAL standard_conforming_strings = on",
      "SET LOCAL lock_timeout = '10s'; SET LOCAL check_function_bodies = off",
      'SET LOCAL xmloption = content; SET LOCAL array_nulls = on',
      COMPARING,
      `SET LOCAL TimeZone = ${literal(steps.timeZone)}`,
    ]);
    yield AS_REPLICA + lines(steps.before);
    if (checked.length > 0) yield orphansNoted(checked);
    yield* this.#statements;
    yield lines([...steps.after, ...views.map((view) => `REFRESH MATERIALIZED VIEW ${view}`)]);
    if (checked.length > 0) yield constraintsChecked(checked);
    yield lines([...steps.sequences, 'COMMIT']);
  }

  /** Without a key, a second run could insert or delete further copies of a row, so the script counts them. */
  async #checkCopies(keyed: KeyedTable, columns: readonly Column[], rows: readonly RepairedRow[]): Promise<void> {
    const lines = new Set(rows.map(({ before, after }) => JSON.stringify([...(before ?? after!).values()])));
    const line = lineOf(columns.map(({ name }) => `old.${quoteName(name)}`));
    const copies = `FROM ${ownRows(keyed.table)} AS old WHERE ${line} = ANY (${arrayLiteral([...lines])})`;
    const [count] = (await readCells(this.#client, `SELECT count(*) ${copies}`))[0]!;
    this.#statements.push(counted(keyed.table, `PERFORM ${copies}`, Number(count)));
  }
}

function checkedCells({ table }: KeyedTable, { before }: RepairedRow) {
  return Array.from(before ?? [], ([place, cell]) => {
    const name = `target.${quoteName(table.columns[place]!.name)}`;
    return typeof cell === 'string' ? comparable(name, cell) : ([name, cell] as const);
  });
}

function insertion({ table }: KeyedTable, columns: readonly Column[], rows: readonly RepairedRow[]): string {
  const names = columns.map(({ name }) => quoteName(name)).join(', ');
  const values = valuesOf(rows.map(({ after }) => Array.from(after!.values(), sqlOf)));
  return `INSERT INTO ${quoteName(table.schema, table.name)} (${names}) OVERRIDING SYSTEM VALUE ${values}`;
}

/** Builds an UPDATE of the columns `is`, or a DELETE if that is undefined. The columns `was` are checked. */
function changeByKey(
  { table, key }: KeyedTable,
  was: readonly Column[],
  is: readonly Column[] | undefined,
  rows: readonly RepairedRow[],
): string {
  const [keys, olds, news] = Object.entries({ key, old: was, new: is ?? [] }).map(([prefix, columns]) =>
    columns.map((_, at) => `${prefix}_${at + 1}`),
  ) as [string[], string[], string[]];
  const values = valuesOf(
    rows.map((row) =>
      [...row.key, ...checkedCells({ table, key }, row).map(([, text]) => text), ...(row.after?.values() ?? [])].map(
        sqlOf,
      ),
    ),
  );
  const isRow = hasKey(
    key,
    'target.',
    keys.map((name) => `given.${name}`),
  );
  const isSame = checkedCells({ table, key }, rows[0]!).map(([sql], at) => printsAs(sql, `given.${olds[at]}`));
  const given = `(${values}
  ) AS given (${[...keys, ...olds, ...news].join(', ')})
  WHERE ${[isRow, ...isSame].join('\n    AND ')}`;
  if (is === undefined) return `DELETE FROM ${ownRows(table)} AS target USING ${given}`;
  const changes = is.map(({ name, bareType }, at) => `${quoteName(name)} = given.${news[at]}::${bareType}`);
  return `UPDATE ${ownRows(table)} AS target SET ${changes.join(', ')} FROM ${given}`;
}

/** Builds a DELETE of as many copies of each row as `rows` has. */
function keylessDeletion({ table }: KeyedTable, columns: readonly Column[], rows: readonly RepairedRow[]): string {
  const copies = Map.groupBy(rows, ({ before }) => JSON.stringify([...before!.values()]));
  const values = valuesOf(Array.from(copies, ([line, { length }]) => [literal(line), String(length)]));
  const line = lineOf(columns.map(({ name }) => `old.${quoteName(name)}`));
  return `DELETE FROM ${ownRows(table)} AS target USING (
    SELECT old.tableoid AS part, old.ctid AS place, row_number() OVER (PARTITION BY given.line) <= given.copies AS goes
    FROM ${ownRows(table)} AS old JOIN (${values}
    ) AS given (line, copies) ON given.line = ${line}) AS equal
  WHERE equal.goes AND target.tableoid = equal.part AND target.ctid = equal.place`;
}

function valuesOf(rows: readonly (readonly string[])[]): string {
  return `VALUES\n    ${rows.map((cells) => `(${cells.join(', ')})`).join(',\n    ')}`;
}
