/** Finds the data steps of the source that a script lacks. No row of the source is ever merged. */
import {
  isOnlyApplication,
  RANGES_MAX,
  type RowWriters,
  type UpdateRange,
  writersIn,
} from '../../../api/merge/rowless.ts';
import { countRows } from '../../../api/v2/client-helpers.ts';
import type { ObjectDifference, TableDifference } from '../../../api/v2/diffs.ts';
import { recordsMigrations, toolTableOf } from '../../../merge/rows/migration-tools.ts';

/** What the source has changed in one database. */
export interface SourceChanges {
  readonly tables: readonly TableDifference[];
  readonly objects: readonly ObjectDifference[];
  readonly writers: RowWriters;
  /** The result of `readStepColumns`. */
  readonly stepColumns: ReadonlyMap<string, ReadonlySet<string>>;
}

export interface UnmatchedRows {
  /** The migrations that the target's migration tool would run again. */
  readonly unrecorded: string[];
  readonly missing: string[];
  /** The tables whose changed rows are the application's. */
  readonly used: string[];
}

export interface ScriptChanges {
  readonly tables: readonly TableDifference[];
  /** A diff cannot tell a backfill from a default, but the commits can. */
  readonly writes: RowWriters | undefined;
  /** True if the script was replaced after a part had run. Every write near a schema change then counts as a step. */
  readonly isEdited?: boolean;
  /** The result of `findPartialSteps`. */
  readonly partial?: ReadonlyMap<string, string>;
}

/** Each comparison starts two computes. */
const COMPARISONS_MAX = 6;
export const VERBS = ['inserted', 'updated', 'deleted'] as const;

export function matchRows(source: SourceChanges, script: ScriptChanges): UnmatchedRows {
  const found: UnmatchedRows = { unrecorded: [], missing: [], used: [] };
  for (const table of source.tables.filter((each) => countRows(each) > 0)) {
    const name = nameOf(table);
    const same = script.tables.find((each) => nameOf(each) === name && countRows(each) > 0);
    const migrations = migrationsIn(table);
    if (migrations.length > (same?.inserted_rows ?? 0)) {
      found.unrecorded.push(
        `the source records ${migrations.join(', ')} in ${name}, but the script does not, so the migration tool ` +
          'would repeat it: add the INSERT for that table to the script',
      );
      continue;
    }
    // A tool fills its other tables, such as Django's permissions, at its next run.
    const tool = toolOf(table);
    if (tool !== undefined && !recordsMigrations(tool)) continue;
    const writers = writersIn(source.writers, table.schema_name, table.name);
    const wrote = script.writes?.get(name);
    const isMigrated = script.isEdited ? !isOnlyApplication(writers) : writers.isMigrated;
    if (isMigrated && same === undefined && wrote === undefined) {
      found.missing.push(`the source's migration has changed rows of ${name}, but the script changes none`);
      continue;
    }
    const lacking = VERBS.filter((verb) => writers[verb] && !wrote?.[verb]);
    if (lacking.length > 0 && script.writes !== undefined && tool === undefined) {
      found.missing.push(`the source's migration has ${lacking.join(' and ')} rows of ${name}, but the script has not`);
      continue;
    }
    const [changed, updated, ofSteps] = [updatedColumns(table), updatedColumns(same), source.stepColumns.get(name)];
    const isStep = (column: string): boolean => {
      if (isOnlyApplication(writers)) return false;
      const count = changed.get(column) ?? 0;
      if (ofSteps?.has(column)) return true;
      if (count === 0) return false;
      if (writers.isMigrated && (!writers.hasOtherUpdates || (writers.updated && ofSteps === undefined))) return true;
      // The application has updated rows too, so only a column that the source has defined shows another step.
      const change = source.objects.find((each) => isColumn(each, table, column))?.change;
      if (change === undefined) return false;
      if (change === 'changed' || (change === 'renamed' && writers.updated)) return true;
      return count > 1 && (writers.mayBackfill === true || writers.mayPrepare === true);
    };
    const missed = columnsOf(table).filter((column) => !updated.has(column) && isStep(column));
    if (missed.length > 0) {
      found.missing.push(`the source has updated ${missed.join(', ')} in ${name}: check that the script does so too`);
    } else if (script.partial?.has(name)) found.missing.push(script.partial.get(name)!);
    else if (same === undefined) found.used.push(name);
  }
  return found;
}

/**
 * Returns the columns that migrations have updated, for the tables whose diff cannot tell: the application has updated
 * them too, or the updated rows may be new. `compare` returns the differences between the two ends of a range. A table
 * is missing if its columns are unknown.
 */
export async function readStepColumns(
  { tables, writers }: Pick<SourceChanges, 'tables' | 'writers'>,
  compare: (range: UpdateRange) => Promise<readonly TableDifference[]>,
): Promise<SourceChanges['stepColumns']> {
  const compared = new Map<string, readonly TableDifference[] | undefined>();
  const found = new Map<string, Set<string>>();
  for (const table of tables.filter((each) => toolOf(each) === undefined)) {
    const { hasOtherUpdates, updateRanges: ranges = [] } = writersIn(writers, table.schema_name, table.name);
    if (ranges.length === 0 || ranges.length > RANGES_MAX || (!hasOtherUpdates && table.inserted_rows === 0)) continue;
    const keyOf = ({ fromLsn, toLsn }: UpdateRange): string => `${fromLsn} ${toLsn}`;
    for (const range of ranges) {
      if (compared.has(keyOf(range)) || compared.size >= COMPARISONS_MAX) continue;
      compared.set(keyOf(range), await compare(range).catch(() => undefined));
    }
    if (ranges.some((range) => compared.get(keyOf(range)) === undefined)) continue;
    const differences = ranges.map((range) => compared.get(keyOf(range))!.find((each) => nameOf(each) === range.table));
    found.set(nameOf(table), new Set(differences.flatMap((each) => [...updatedColumns(each).keys()])));
  }
  return found;
}

export function historiesIn(tables: readonly TableDifference[]): string[] {
  return tables.filter((table) => recordsMigrations(toolOf(table))).map(nameOf);
}

function isColumn(object: ObjectDifference, table: TableDifference, column: string): boolean {
  const { kind, schema_name: schema, on, name } = object;
  return kind === 'column' && schema === table.schema_name && on?.name === table.name && name === column;
}

/** Counts the updates of each column. Knows only the listed rows. */
function updatedColumns(table: TableDifference | undefined): Map<string, number> {
  const names = (table?.rows ?? []).flatMap(({ before, after }) =>
    before && after ? Object.keys(after).filter((name) => before[name] !== after[name]) : [],
  );
  return new Map([...Map.groupBy(names, (name) => name)].map(([name, all]) => [name, all.length]));
}

function migrationsIn(table: TableDifference): string[] {
  const inserted = table.rows.flatMap(({ change, after }) => (change === 'insert' ? [after!] : []));
  const tool = toolOf(table);
  const column = tool?.isCurrentVersion ? tool.columns[0] : tool?.migration;
  return column === undefined ? [] : [...new Set(inserted.map((row) => String(row[column])))];
}

export function toolOf(table: TableDifference) {
  const { schema_name: schema, name, key } = table;
  return toolTableOf({ schema, name, key, columns: columnsOf(table).map((column) => ({ name: column })) });
}

function columnsOf({ rows }: TableDifference): string[] {
  return [...new Set(rows.flatMap(({ before, after }) => Object.keys(after ?? before ?? {})))];
}

export function nameOf({ schema_name: schema, name }: TableDifference): string {
  return `${schema}.${name}`;
}
