/** Matches the tables and columns of two databases, and determines the pages in which their rows can differ. */
import type { ChangedRows } from '../../api/pageserver.ts';
import { type ChangedPages, type ComparedTable, fileKey } from '../../api/row-comparison.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { hasOldFile, NO_VALUE, oldCellOf } from '../core/added-column-values.ts';
import { type Column, type Part, type Table } from '../core/tables.ts';

export interface ReadPart {
  readonly part: Part;
  /**
   * Returns the positions of the rows that can differ, and their file's `fileKey()`. Undefined if any row can differ.
   */
  readonly changed: (() => Promise<ChangedRows & { readonly file: string }>) | undefined;
  /** A WHERE clause for the rows to compare. An alias for the table can precede it. */
  readonly filter: string | undefined;
}

/**
 * Describes what a table comparison reads from one of its two databases. Names are quoted, and in the order of
 * `ComparedTable`.
 */
export interface Side {
  readonly columns: readonly string[];
  /**
   * SQL expressions to select instead of some of the compared columns. A column needs one if this version of the table
   * lacks it, or has it with a different type.
   */
  readonly read?: ReadonlyMap<string, string>;
  readonly key: readonly string[];
  readonly parts: readonly ReadPart[];
}

export interface TablePair {
  readonly table: ComparedTable;
  /** The table's definition in the first of the two compared databases. Undefined if only the second has the table. */
  readonly beforeTable: Table | undefined;
  readonly afterTable: Table;
  readonly before: Side;
  readonly after: Side;
  /**
   * The compared columns that exist only in the merge's target (`PairOptions.own`). Their cells never count as changed.
   */
  readonly ownColumns: readonly string[];
  /** True if the key is a single integer column on both sides, and also after any cast to the target's type. */
  readonly isKeyInteger: boolean;
}

export interface PairOptions {
  readonly databaseOids: readonly [before: number, after: number];
  /** The pages that differ between the two databases or, as a string, the reason why they are unknown. */
  readonly changed: ChangedPages | string;
  readonly isBase: boolean;
  /**
   * Returns a column's definition in the merge's target, so that the compared values can be cast to the target's type.
   * Setting this option also makes the comparison include the columns that only the second compared database has. Only
   * merges set it. Without it, values are compared in their own types.
   */
  readonly columnIn?: (table: Table, column: string) => Column | undefined;
  /**
   * The target's table definitions from before the merge, which show the columns that only the target has. The base and
   * the source are compared as if they had those columns too, filled with the value that existing rows got when each
   * column was added. Only merges set this option.
   */
  readonly own?: ReadonlyMap<string, Table>;
  /** If true, a value that is too long for the target's column is truncated, as by a cast. */
  readonly isCutOff?: boolean;
  /** Includes the columns that only the second database has, as `columnIn` does, but casts no values. */
  readonly withNewColumns?: boolean;
}

/**
 * Comparison options for when it is unknown which pages changed. Tables are then matched by name and scanned in full.
 */
export const WHOLE: PairOptions = { changed: 'the whole table is compared', isBase: false, databaseOids: [0, 0] };

const INTEGERS: ReadonlySet<string> = new Set(['smallint', 'integer', 'bigint']);
const OTHER_COLUMN = 'a column was replaced, which changed pages do not show';
const NEW_FILE = 'the table was rewritten, for example by TRUNCATE, VACUUM FULL or a column type change';

export interface Pairs {
  readonly pairs: readonly TablePair[];
  /** The tables that the first compared database has and the second has dropped. */
  readonly gone: readonly Table[];
}

export function pairTables(before: readonly Table[], after: readonly Table[], options: PairOptions): Pairs {
  // Match tables by OID before matching them by name, because a name may have passed from one table to another.
  const byOid = new Map(options.isBase ? before.map((table) => [table.oid, table]) : []);
  const sameOid = new Map(after.map((table) => [table, byOid.get(table.oid)]));
  const taken = new Set(sameOid.values());
  const byName = new Map(before.filter((table) => !taken.has(table)).map((table) => [nameOf(table), table]));
  const pairs = after.map((table) => {
    const other = sameOid.get(table) ?? byName.get(nameOf(table));
    taken.add(other);
    return other === undefined ? newTable(table, options.own?.get(nameOf(table))) : pair(other, table, options);
  });
  return { pairs, gone: before.filter((table) => !taken.has(table)) };
}

/** Returns the pair of compared tables without its key, so that rows are compared by all their cells. */
export function withoutKey(pair: TablePair): TablePair {
  const { table, before, after } = pair;
  return {
    ...pair,
    table: { ...table, key: [] },
    before: { ...before, key: [] },
    after: { ...after, key: [] },
    isKeyInteger: false,
  };
}

function nameOf({ schema, name }: Table): string {
  return quoteName(schema, name);
}

/**
 * Builds the row comparison for a table that exists only in the second of the two compared databases. In a merge,
 * `target` is the target's table of the same name, if the target has created one too.
 */
function newTable(table: Table, target: Table | undefined): TablePair {
  const { schema, name, isPartitioned, isReferenced, columns, key, parts } = table;
  const own = ownCells(table, table, target);
  const names = [...columns.map((column) => column.name), ...own.keys()];
  const read = new Map(Array.from(own, ([name, cell]) => [quoteName(` ${name}`), cell]));
  const side = {
    columns: [...columns.map((each) => quoteName(each.name)), ...read.keys()],
    read,
    key: (key ?? []).map((each) => quoteName(each)),
  };
  return {
    beforeTable: undefined,
    afterTable: table,
    ownColumns: [...own.keys()],
    isKeyInteger: false,
    table: {
      ...{ schema, name, isPartitioned, isReferenced, columns: names, key: key ?? [], notes: ['the table is new'] },
      alwaysGenerated: alwaysGenerated(table),
    },
    before: { ...side, parts: [] },
    after: { ...side, parts: parts.map((part) => ({ part, changed: undefined, filter: filterFor(undefined, table) })) },
  };
}

function pair(before: Table, after: Table, options: PairOptions): TablePair {
  // Match columns by attribute number, in order to follow renames, only if the table has the same OID on both sides. A
  // recreated table has new numbers. A merge always matches by name, because it has already given renamed columns the
  // same name on both sides.
  const { columns, added, notes, isAnyOther } = pairColumns(
    before,
    after,
    options.isBase && before.oid === after.oid && options.columnIn === undefined,
  );
  const extra = options.columnIn === undefined && options.withNewColumns !== true ? [] : added;
  // A column that only the table's second version has is not always new. An undo of a merge can restore a dropped
  // column, and a generated column can become a plain one. Such a column's values can differ even on unchanged pages,
  // so the table may need a full scan.
  const isAnyBack = extra.some(({ name, number }) => number <= before.lastNumber || before.generated.includes(name));
  const isUntold = (isAnyOther || isAnyBack) && hasOldFile(before, after);
  const own = ownCells(before, after, options.own?.get(nameOf(after)));
  const nameAfter = new Map(columns.map((each) => [each.before, each.after]));
  const keyAfter = before.key?.map((name) => nameAfter.get(name));
  // Match rows by key only if the table has the same key in both databases. Otherwise the key may not be unique in one
  // of them, and one row could match two.
  const isSameKey = keyAfter?.length === after.key?.length && keyAfter?.every((name) => after.key!.includes(name!));
  const key = isSameKey === true ? before.key! : [];
  if (nameOf(before) !== nameOf(after)) notes.push(`the table was renamed to ${nameOf(after)}`);
  if (before.has_foreign_parts || after.has_foreign_parts) notes.push('foreign partitions are not compared');
  const { parts, readWhole } = pairParts(before, after, isUntold ? { ...options, changed: OTHER_COLUMN } : options);
  const side = (which: 'before' | 'after'): Side => {
    const table = which === 'before' ? before : after;
    const read = new Map<string, string>();
    const names = columns.map((each) => {
      const name = quoteName(each[which]);
      const target = options.columnIn?.(after, each.after);
      const { type } = table.columns.find((column) => column.name === each[which])!;
      // Avoid schema-qualified types: they are user-defined, and the database being read may lack them.
      const common = [target?.type, target?.bareType].find((each) => each?.includes('.') === false);
      if (common !== undefined && target!.type !== type)
        read.set(name, asIn({ ...target!, type: common }, name, options.isCutOff));
      return name;
    });
    // Adds a column to the comparison that this database's table lacks, with the SQL expression `cell` as its value.
    // Its alias starts with a space, so that it does not collide with a real column.
    const addLacking = (name: string, cell: string): void => {
      names.push(quoteName(` ${name}`));
      read.set(names.at(-1)!, cell);
    };
    for (const column of extra) {
      if (which === 'after') names.push(quoteName(column.name));
      // The column is generated in the merge base, and is a plain column in the source. Compare the source's values
      // with the base's generated values.
      else if (before.generated.includes(column.name)) addLacking(column.name, quoteName(column.name));
      // This column was added, so the first compared database lacks it. Read it there as the value that existing rows
      // got when the column was added. If the default computed a separate value for each row, use a dummy value
      // instead, so that every row counts as changed.
      else addLacking(column.name, oldCellOf(before, after, column) ?? `${literal(column.default)}::text`);
    }
    for (const [name, cell] of own) addLacking(name, cell);
    const keys = key.map((name) => quoteName(which === 'before' ? name : nameAfter.get(name)!));
    return { columns: names, read, key: keys, parts: parts[which] };
  };
  const names = [...columns.map((each) => each.before), ...extra.map(({ name }) => name), ...own.keys()];
  const { schema, name, isPartitioned, isReferenced } = before;
  const typeOf = (table: Table, column: string) => table.columns.find((each) => each.name === column)!.type;
  const retyped = columns.flatMap((each) =>
    typeOf(before, each.before) === typeOf(after, each.after) ? [] : each.before,
  );
  const isInteger = (column: Column | undefined): boolean => INTEGERS.has(column?.bareType ?? '');
  const isKeyInteger =
    key.length === 1 &&
    [before, after].every((table) => isInteger(table.columns.find((column) => column.name === table.key![0]))) &&
    (options.columnIn === undefined || isInteger(options.columnIn(after, after.key![0]!)));
  return {
    beforeTable: before,
    afterTable: after,
    ownColumns: [...own.keys()],
    isKeyInteger,
    table: {
      ...{ schema, name, isPartitioned, isReferenced, columns: names, key, notes },
      alwaysGenerated: alwaysGenerated(before).filter((each) => names.includes(each)),
      ...(readWhole === undefined ? {} : { readWhole }),
      ...(retyped.length > 0 && { retyped }),
    },
    before: side('before'),
    after: side('after'),
  };
}

/**
 * Returns SQL for the initial values of the columns that only the merge's target has, by name. A column without a
 * usable value is omitted, so new rows get its default.
 */
function ownCells(before: Table, after: Table, target: Table | undefined): ReadonlyMap<string, string> {
  const known = new Set([...before.columns, ...after.columns].map(({ name }) => name));
  return new Map(
    (target?.columns ?? []).flatMap((column) => {
      // The column is generated in the merge base and the source, but is a plain column in the target. Read the
      // generated values from the base and the source.
      if ([before, after].every(({ generated }) => generated.includes(column.name)))
        return [[column.name, quoteName(column.name)] as const];
      const cell = known.has(column.name) ? undefined : oldCellOf(before, target!, column);
      return cell === undefined || (cell === NO_VALUE && column.isNotNull) ? [] : [[column.name, cell] as const];
    }),
  );
}

function alwaysGenerated({ columns }: Table): string[] {
  return columns.flatMap((column) => (column.isAlwaysGenerated ? [column.name] : []));
}

/**
 * Returns SQL that casts a value to the column's type. An overlong value is left intact, so that Postgres rejects it on
 * write instead of truncating it.
 */
function asIn({ type, bareType }: Column, name: string, isCutOff = false): string {
  if (!/^(?:character|bit)\b.*\(/.test(type)) return `${name}::${type}`;
  const typed = `${name}::text::${type}`;
  if (isCutOff) return typed;
  const whole = `${name}::text::${bareType}`;
  const collation = type.startsWith('bit') ? '' : ' COLLATE "C"';
  return `CASE WHEN ${typed} = ${whole}${collation} THEN ${typed} ELSE ${whole} END`;
}

interface ColumnPairs {
  readonly columns: readonly { readonly before: string; readonly after: string }[];
  /** The columns that only the second of the two compared tables has. */
  readonly added: readonly Column[];
  readonly notes: string[];
  /**
   * True if a column's two compared versions were created separately, as when it was dropped and added again. Its
   * values may then differ even in rows that were never written.
   */
  readonly isAnyOther: boolean;
}

function pairColumns(before: Table, after: Table, isBase: boolean): ColumnPairs {
  const left = new Set<Column>(before.columns);
  const take = (isSame: (column: Column) => boolean): Column | undefined => {
    const found = [...left].find(isSame);
    if (found !== undefined) left.delete(found);
    return found;
  };
  const notes: string[] = [];
  const added: Column[] = [];
  let isAnyOther = false;
  // Pair the columns of the table's two compared versions. If one version descends from the other, pair them by
  // attribute number first, so that a renamed column is recognized. Pair the remaining columns by name.
  const sameNumber = after.columns.map((column) =>
    isBase ? take(({ number }) => number === column.number) : undefined,
  );
  const columns = after.columns.flatMap((column, at) => {
    const other = sameNumber[at] ?? take(({ name }) => name === column.name);
    if (other === undefined) {
      notes.push(`column ${column.name} is new and is not compared`);
      added.push(column);
      return [];
    }
    isAnyOther ||= other.number !== column.number || other.missing !== column.missing;
    if (other.name !== column.name) notes.push(`column ${other.name} was renamed to ${column.name}`);
    if (other.type !== column.type)
      notes.push(`column ${other.name} changed type from ${other.type} to ${column.type}`);
    return [{ before: other.name, after: column.name }];
  });
  for (const { name } of left) notes.push(`column ${name} was dropped`);
  return { columns, added, notes, isAnyOther };
}

/**
 * Returns a WHERE clause that excludes the rows of an extension's own script from a table comparison. It applies if the
 * extension was created or updated since the databases diverged, because the script then wrote those rows, not a user.
 * Otherwise this returns undefined, because any change to those rows is a user's.
 */
export function filterFor(before: Table | undefined, { extension }: Table): string | undefined {
  const hasScriptRun = extension !== null && extension.version !== before?.extension?.version;
  return hasScriptRun && extension.filter !== '' ? extension.filter : undefined;
}

interface PartPairs {
  readonly parts: { readonly before: readonly ReadPart[]; readonly after: readonly ReadPart[] };
  readonly readWhole: string | undefined;
}

/**
 * Chooses which rows to read when two versions of a table are compared. In a relation file that both versions have,
 * only the row positions that either side wrote can differ, so both sides read those positions. A file that only one
 * version has is scanned in full.
 */
function pairParts(before: Table, after: Table, { databaseOids, changed }: PairOptions): PartPairs {
  const [beforeOid, afterOid] = databaseOids;
  const isKnown = typeof changed !== 'string' && beforeOid === afterOid;
  const filesOf = (table: Table): Set<number> => new Set(table.parts.map(({ relfilenode }) => relfilenode));
  const filter = filterFor(before, after);
  let isWhole = false;
  const read = (table: Table, others: Set<number>): ReadPart[] =>
    table.parts.flatMap((part): ReadPart[] => {
      if (!isKnown || !others.has(part.relfilenode)) {
        isWhole = true;
        return [{ part, changed: undefined, filter }];
      }
      const file = fileKey(afterOid, part.relfilenode);
      const places = async () => ({ file, ...(await changed.rows(file)) });
      return changed.files.has(file) ? [{ part, changed: places, filter }] : [];
    });
  const parts = { before: read(before, filesOf(after)), after: read(after, filesOf(before)) };
  return { parts, readWhole: isWhole ? (typeof changed === 'string' ? changed : NEW_FILE) : undefined };
}
