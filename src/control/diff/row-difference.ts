/** Builds the API's representation of the row differences between two branches. */
import { ABBREVIATION_MARK } from '../../api/merge/abbreviation-mark.ts';
import { abbreviated, ShownValues, startOf } from '../../api/merge/long-values.ts';
import type { Cells, ComparisonReader, RowChange } from '../../api/row-comparison.ts';
import type { NamedCells, RowDifference, TableDifference } from '../../api/v2/diffs.ts';
import { countRows } from '../../api/v2/client-helpers.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { type ComparedBranches, type ComparedPoints, type DiffParts, withComparedRows } from './branch-rows.ts';

/** Maximum number of differing rows shown per table. */
export const SHOWN_ROWS_MAX = 1000;

const ABBREVIATED = 'long values are abbreviated';

export interface DifferenceAsked {
  /** Limits the comparison to this database, and `table` limits it to one table. If undefined, all are compared. */
  readonly database?: string | undefined;
  readonly table?: string | undefined;
  /** The number of differing rows to return per table. */
  readonly shownRows: number;
  /** The number of characters at which the values of the returned rows are truncated. */
  readonly valueLength?: number;
  /**
   * If set, no value is abbreviated. Receives each returned row, and returns what to keep of it. It must bound the size
   * of the result.
   */
  readonly wholeRow?: ((row: ChangedRow, key: readonly string[]) => ChangedRow) | undefined;
  /** Also compares new columns, with their defaults. */
  readonly withNewColumns?: true;
  readonly signal?: AbortSignal;
}

export function readRowDifference(
  parts: DiffParts,
  projectId: string,
  points: ComparedPoints,
  asked: DifferenceAsked,
): Promise<RowDifference> {
  return withComparedRows(parts, projectId, points, (compared) => collectRows(compared, asked));
}

export async function collectRows(
  compared: Omit<ComparedBranches, 'sides'>,
  { database, table, shownRows, valueLength = Infinity, wholeRow, withNewColumns, signal }: DifferenceAsked,
): Promise<RowDifference> {
  const databases: DatabaseRows[] = [];
  let current: { readonly columns: readonly string[]; readonly difference: TableRows };
  const room = new ShownValues();
  const rowOf = (change: RowChange): ChangedRow => {
    const { columns, difference } = current;
    const { length } = room;
    const shown = (value: string | null): string | null => {
      if (value === null || wholeRow !== undefined) return value;
      const kept = valueLength <= length ? startOf(value, valueLength) : abbreviated(value, length);
      if (ABBREVIATION_MARK.test(kept) && !difference.notes.includes(ABBREVIATED)) difference.notes.push(ABBREVIATED);
      room.count(kept);
      return kept;
    };
    const byName = (cells: Cells): NamedCells =>
      Object.fromEntries(columns.map((name, at) => [name, shown(cells[at]!)]));
    return {
      change: change.kind,
      ...('before' in change ? { before: byName(change.before) } : {}),
      ...('after' in change ? { after: byName(change.after) } : {}),
    };
  };
  const reader: ComparisonReader = {
    signal,
    database: (name, notes) => void databases.push({ name, notes: [...notes], tables: [], sequences: [] }),
    table: ({ schema, name, key, columns, notes, readWhole }) => {
      const difference: TableRows = {
        ...{ schema_name: schema, name, key: [...key], inserted_rows: 0, updated_rows: 0, deleted_rows: 0 },
        ...(readWhole === undefined ? {} : { read_whole: readWhole }),
        ...{ notes: [...notes], rows: [] },
      };
      current = { columns, difference };
      databases.at(-1)!.tables.push(difference);
    },
    change: (change) => {
      const { difference } = current;
      difference[COUNTED[change.kind]]++;
      if (difference.rows.length >= shownRows) return;
      const row = rowOf(change);
      difference.rows.push(wholeRow?.(row, difference.key) ?? row);
    },
    sequence: ({ schema, name, before, after }) => {
      databases.at(-1)!.sequences.push({ schema_name: schema, name, before: before.lastValue, after: after.lastValue });
    },
  };
  const asked = { table, withNewColumns, abbreviates: wholeRow === undefined };
  await compared.read({ databases: database === undefined ? undefined : [database], ...asked }, reader);
  // Omit the tables that have neither differences nor notes.
  for (const each of databases) each.tables = each.tables.filter((its) => countRows(its) + its.notes.length > 0);
  return { base_lsn: formatLsn(compared.baseLsn), lsn: formatLsn(compared.lsn), databases };
}

/** A mutable version of `T`, for use while the result is built. */
type Growing<T> = { -readonly [K in keyof T]: T[K] extends readonly (infer E)[] ? E[] : T[K] };
type ChangedRow = TableDifference['rows'][number];
type TableRows = Growing<TableDifference>;
type DatabaseRows = Growing<RowDifference['databases'][number]>;

const COUNTED = { insert: 'inserted_rows', update: 'updated_rows', delete: 'deleted_rows' } as const;
