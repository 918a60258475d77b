/** Which tables and columns of two databases are the same, and in which of their pages rows can differ. */
import type { ChangedRows } from '../../api/pageserver.ts';
import { type ChangedPages, type ComparedTable, fileKey } from '../../api/row-comparison.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { hasOldFile, NO_VALUE, oldCellOf } from '../core/old-cells.ts';
import { type Column, type Part, type Table } from '../core/tables.ts';

export interface ReadPart {
  readonly part: Part;
  /** Where rows are that can differ, and fileKey() of their file; undefined: everywhere. */
  readonly changed: (() => Promise<ChangedRows & { readonly file: string }>) | undefined;
  /** A WHERE clause for the rows to compare. */
  readonly filter: string | undefined;
}

/** What is to be read of one side; names are quoted, in the order of ComparedTable. */
export interface Side {
  readonly columns: readonly string[];
  /** SQL for those that it does not have, or has with another type. */
  readonly read?: ReadonlyMap<string, string>;
  readonly key: readonly string[];
  readonly parts: readonly ReadPart[];
}

export interface TablePair {
  readonly table: ComparedTable;
  /** Undefined: it is new. */
  readonly beforeTable: Table | undefined;
  readonly afterTable: Table;
  readonly before: Side;
  readonly after: Side;
  /** Compared columns that only the target has (`PairOptions.own`): their cells are nobody's change. */
  readonly ownColumns: readonly string[];
  /** On both sides, and as it is read. */
  readonly isKeyInteger: boolean;
}

export interface PairOptions {
  readonly databaseOids: readonly [before: number, after: number];
  /** As in RowComparison. */
  readonly changed: ChangedPages | string;
  readonly isBase: boolean;
  /**
   * For a merge: columns that only the second side has are compared too, and all as they are in the target, where a type may be another. Undefined: as they are.
   */
  readonly columnIn?: (table: Table, column: string) => Column | undefined;
  /** For a merge: the tables of the target as it began. Columns that only they have are compared too, with what old rows have there on both sides. */
  readonly own?: ReadonlyMap<string, Table>;
  /** What is too long for such a column is cut off, as by a cast. */
  readonly isCutOff?: boolean;
}

/** For tables of which nothing is known: they are paired by name, and read whole. */
export const WHOLE: PairOptions = { changed: 'the whole table is compared', isBase: false, databaseOids: [0, 0] };

const INTEGERS: ReadonlySet<string> = new Set(['smallint', 'integer', 'bigint']);
const OTHER_COLUMN = 'a column was replaced, which changed pages do not show';
const NEW_FILE = 'the table was rewritten, for example by TRUNCATE, VACUUM FULL or a column type change';

export interface Pairs {
  readonly pairs: readonly TablePair[];
  /** Tables that the second side has no more. */
  readonly gone: readonly Table[];
}

export function pairTables(before: readonly Table[], after: readonly Table[], options: PairOptions): Pairs {
  // First by number, so that a name that went from one table to another misleads nobody.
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

/** Its rows are then compared by all their cells. */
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

/** `target`: ours has made it too. */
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
  // A table that was dropped and made again has numbers of its own. In a merge, what is the same has one name.
  const { columns, added, notes, isAnyOther } = pairColumns(
    before,
    after,
    options.isBase && before.oid === after.oid && options.columnIn === undefined,
  );
  const extra = options.columnIn === undefined ? [] : added;
  // Before a merge that is undone, a column had values that is dropped since.
  const isAnyBack = extra.some(({ name, number }) => number <= before.lastNumber || before.generated.includes(name));
  const isUntold = (isAnyOther || isAnyBack) && hasOldFile(before, after);
  const own = ownCells(before, after, options.own?.get(nameOf(after)));
  const nameAfter = new Map(columns.map((each) => [each.before, each.after]));
  const keyAfter = before.key?.map((name) => nameAfter.get(name));
  // With another key on the other side, a row there may be two here.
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
      // A type with a schema is a user's, which this side may not have.
      const common = [target?.type, target?.bareType].find((each) => each?.includes('.') === false);
      if (common !== undefined && target!.type !== type)
        read.set(name, asIn({ ...target!, type: common }, name, options.isCutOff));
      return name;
    });
    // Under a name that no column has.
    const addLacking = (name: string, cell: string): void => {
      names.push(quoteName(` ${name}`));
      read.set(names.at(-1)!, cell);
    };
    for (const column of extra) {
      if (which === 'after') names.push(quoteName(column.name));
      // Its expression was dropped.
      else if (before.generated.includes(column.name)) addLacking(column.name, quoteName(column.name));
      // Where each row has its own, something that none has.
      else addLacking(column.name, oldCellOf(before, after, column) ?? `${literal(column.default)}::text`);
    }
    for (const [name, cell] of own) addLacking(name, cell);
    const keys = key.map((name) => quoteName(which === 'before' ? name : nameAfter.get(name)!));
    return { columns: names, read, key: keys, parts: parts[which] };
  };
  const names = [...columns.map((each) => each.before), ...extra.map(({ name }) => name), ...own.keys()];
  const { schema, name, isPartitioned, isReferenced } = before;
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
    },
    before: side('before'),
    after: side('after'),
  };
}

/** SQL, by the names of the columns. Where there is none, or none that would do, new rows get the default. */
function ownCells(before: Table, after: Table, target: Table | undefined): ReadonlyMap<string, string> {
  const known = new Set([...before.columns, ...after.columns].map(({ name }) => name));
  return new Map(
    (target?.columns ?? []).flatMap((column) => {
      // Ours has dropped its expression.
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

/** As the column has it. What is too long for it stays whole, so that Postgres refuses it when it is written: a cast would cut it off. */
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
  /** That only the second side has. */
  readonly added: readonly Column[];
  readonly notes: string[];
  /** Of the same name, and made apart from the other: rows that nobody has written may differ there. */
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
  // First by number, as tables are.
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
 * An extension's script writes the extension's own rows, in each database that runs it. If no script ran, a user has
 * changed such a row.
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
 * A row that differs lies, on both sides, in a place that one of them wrote since, or in a file that the other does not have. So both read the same places of
 * the files that both have, and the others whole.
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
