/**
 * Resolves column names as Postgres does. The planner does not know the column names of a function in FROM, nor the
 * names of most expressions. A name that could refer to such a column is left unresolved, so that a condition is never
 * attributed to the wrong column.
 */
import type { Alias, CommonTableExpr, Node } from 'libpg-query';
import { names } from '../parse.ts';
import { Slot } from './bindings.ts';

export interface Column {
  /** The column's name. Undefined if the planner cannot derive the name that Postgres would give it. */
  readonly name: string | undefined;
  readonly slot: Slot | undefined;
  /** True if the column is the shard key of a table, and so is not NULL unless an outer join makes it so. */
  readonly isKey?: boolean;
}

/** A placeholder for any number of columns with unknown names. */
export const UNKNOWN_COLUMNS: Column = { name: undefined, slot: undefined };

export interface NamedRows {
  /** The table's name or alias. Undefined if the planner cannot derive the name that Postgres would give it. */
  readonly name: string | undefined;
  /** The table's schema. Set only if the table has no alias. */
  readonly schema?: string;
  readonly primaryKey?: readonly string[];
  readonly columns: readonly Column[];
}

/** The tables and columns that a FROM clause provides. */
export interface From {
  /** The tables of the FROM clause, for resolving qualified names. */
  readonly tables: readonly NamedRows[];
  /** The columns of the FROM clause, for resolving unqualified names and `*`. */
  readonly columns: readonly Column[];
  /**
   * The shard key analysis' records for the columns of this FROM clause. A condition at this query level can restrict
   * only these columns, and not those of an outer query.
   */
  readonly slots: readonly Slot[];
  /** The shard key columns that are NULL in no row of this FROM clause. */
  readonly keys: readonly Slot[];
}

export const NO_FROM: From = { tables: [], columns: [], slots: [], keys: [] };

export interface Cte {
  readonly definition: CommonTableExpr;
  /** Analyzes one reference to the CTE, and returns its columns. */
  readonly expand: () => readonly Column[];
}

/** The names visible at one query level. */
export interface Scope {
  readonly from: From;
  readonly ctes?: ReadonlyMap<string, Cte>;
  readonly parent?: Scope | undefined;
}

export function fromRows(rows: NamedRows): From {
  const { columns } = rows;
  const keys = columns.flatMap(({ slot, isKey }) => (isKey === true ? slot! : []));
  return { tables: [rows], columns, slots: columns.flatMap(({ slot }) => slot ?? []), keys };
}

export function combine(left: From, right: From): From {
  return {
    tables: [...left.tables, ...right.tables],
    columns: [...left.columns, ...right.columns],
    slots: [...left.slots, ...right.slots],
    keys: [...left.keys, ...right.keys],
  };
}

export function withAlias(rows: NamedRows, alias: Alias | undefined): NamedRows {
  if (alias === undefined) return rows;
  const { primaryKey } = rows;
  const columns = rename(rows.columns, names(alias.colnames));
  return { name: alias.aliasname, columns, ...(primaryKey && alias.colnames === undefined && { primaryKey }) };
}

export function rename(columns: readonly Column[], newNames: readonly string[]): readonly Column[] {
  const known = knownPrefix(columns);
  if (newNames.length > known.length) return [...rename(known, newNames.slice(0, known.length)), UNKNOWN_COLUMNS];
  return columns.map((column, index) => (index < newNames.length ? { ...column, name: newNames[index] } : column));
}

/**
 * Returns the leading columns whose positions are known. Stops at the first `UNKNOWN_COLUMNS` entry, which stands for
 * any number of columns, such as those of a function in FROM.
 */
export function knownPrefix(columns: readonly Column[]): readonly Column[] {
  const index = columns.indexOf(UNKNOWN_COLUMNS);
  return index < 0 ? columns : columns.slice(0, index);
}

/**
 * Returns copies of the columns, so that conditions on the copies do not restrict the originals in the shard key
 * analysis. A copy is still known to have a single value if its original is.
 */
export function copies(columns: readonly Column[]): Column[] {
  return columns.map((column) => {
    if (column.slot === undefined) return column;
    const slot = new Slot(column.slot.type);
    slot.bindTo([column.slot]);
    return { name: column.name, slot };
  });
}

export function findCte(scope: Scope | undefined, name: string): Cte | undefined {
  return scope && (scope.ctes?.get(name) ?? findCte(scope.parent, name));
}

/** The columns of `table.*` or `schema.table.*`. */
export function findTable(scope: Scope | undefined, qualifiers: readonly string[]): readonly Column[] {
  if (scope === undefined) return [UNKNOWN_COLUMNS];
  const [name, schema] = qualifiers.toReversed();
  const { tables } = scope.from;
  const table = tables.find((each) => each.name === name && (schema === undefined || each.schema === schema));
  if (table !== undefined) return table.columns;
  return tables.some((each) => each.name === undefined) ? [UNKNOWN_COLUMNS] : findTable(scope.parent, qualifiers);
}

/**
 * Resolves a column reference. The system column `tableoid` is never resolved. The planner does not track it, and could
 * otherwise confuse it with a column of the same name in an outer query.
 */
export function findColumn(scope: Scope | undefined, fields: readonly string[]): Column | undefined {
  if (scope === undefined || fields.at(-1) === 'tableoid') return undefined;
  const isQualified = fields.length > 1;
  const columns = isQualified ? findTable(scope, fields.slice(0, -1)) : scope.from.columns;
  const column = columns.find(({ name }) => name === fields.at(-1));
  if (column !== undefined || isQualified || columns.some(({ name }) => name === undefined)) return column;
  return findColumn(scope.parent, fields);
}

/** Returns the column to which an expression refers, if it is only a column reference. */
export function columnOf(node: Node | undefined, scope: Scope): Column | undefined {
  return node !== undefined && 'ColumnRef' in node ? findColumn(scope, names(node.ColumnRef.fields)) : undefined;
}
