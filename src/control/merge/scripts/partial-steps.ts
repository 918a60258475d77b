/**
 * Finds the data steps that a script performs only in part, such as one of two updates of a column. The target has
 * other rows than the source, so its row counts prove nothing. The script is therefore replayed on the rows that the
 * source's migrations began with.
 */
import { isDeepStrictEqual } from 'node:util';
import type { RowWriters, TableWriters } from '../../../api/merge/rowless.ts';
import { countRows } from '../../../api/v2/client-helpers.ts';
import type { TableDifference } from '../../../api/v2/diffs.ts';
import { nameOf, type SourceChanges, toolOf, VERBS } from './row-match.ts';

type Verb = (typeof VERBS)[number];
type Steps = NonNullable<TableWriters['steps']>;
type Row = TableDifference['rows'][number];

interface Written {
  readonly writes: RowWriters;
  readonly tables: readonly TableDifference[];
}

export interface Replayer {
  /** Runs the script on a copy of the source at `fromLsn`. Rejects if the script fails there. */
  replay(steps: Steps): Promise<Written>;
  /** Returns the differences between the source's states at the two ends. */
  compare(steps: Steps): Promise<readonly TableDifference[]>;
}

/** `onTarget` is what the script has written in its rehearsal. Returns a warning for each table, by `schema.name`. */
export async function findPartialSteps(
  source: SourceChanges,
  onTarget: Written,
  replayer: Replayer,
): Promise<Map<string, string>> {
  const found = new Map<string, string>();
  const written = source.tables.flatMap((table) => {
    const [name, counts] = [nameOf(table), source.writers.get(nameOf(table))];
    if (toolOf(table) !== undefined || counts?.steps === undefined) return [];
    // `matchRows` reports a verb that the script lacks entirely.
    const verbs = VERBS.filter((verb) => counts[verb] && onTarget.writes.get(name)?.[verb]);
    return verbs.map((verb) => ({ table, name, verb, count: counts[verb]!, steps: counts.steps! }));
  });
  const isRepeated = written.every(
    ({ table, name, verb, count }) =>
      onTarget.writes.get(name)![verb] === count &&
      isDeepStrictEqual(table.rows, onTarget.tables.find((each) => nameOf(each) === name)?.rows),
  );
  if (isRepeated) return found;
  const { steps } = written[0]!;
  const replayed = await replayer.replay(steps).catch(() => undefined);
  const { writes } = replayed ?? onTarget;
  const short = written.filter(({ name, verb, count }) => (writes.get(name)?.[verb] ?? 0) < count);
  // Fewer writes can have the same result, as if a script combines two statements.
  const migrated = replayed && short.length > 0 ? await replayer.compare(steps).catch(() => undefined) : undefined;
  for (const { table, name, verb, count } of short) {
    const [wanted, made] = [migrated, replayed?.tables].map((all) => all?.find((each) => nameOf(each) === name));
    const isLacking = wanted && lacksRows(verb, { all: table, wanted, made }, source.stepColumns.get(name));
    if (migrated !== undefined && !isLacking) continue;
    const rows = `${count} ${count === 1 ? 'row' : 'rows'} of ${name}`;
    found.set(
      name,
      `the source's migration has ${verb} ${rows}, but the script only a part: check that it lacks no step`,
    );
  }
  return found;
}

interface Results {
  /** The source's changes since the merge base. They lack what the source has merged from the target. */
  readonly all: TableDifference;
  /** The changes from the first step to the last, with those of the application between them. */
  readonly wanted: TableDifference;
  readonly made: TableDifference | undefined;
}

function lacksRows(verb: Verb, { all, wanted, made }: Results, stepColumns: ReadonlySet<string> | undefined): boolean {
  if (made === undefined) return countRows(wanted) > 0;
  if (verb === 'inserted') return Math.min(wanted.inserted_rows, all.inserted_rows) > made.inserted_rows;
  if (verb === 'deleted') return wanted.deleted_rows > made.deleted_rows;
  // In a table without a key, an update appears as a deletion and an insertion.
  const keyOf = ({ before, after }: Row): string =>
    JSON.stringify(wanted.key.length === 0 ? [before, after] : wanted.key.map((name) => (after ?? before)![name]));
  const [ofSource, ofScript] = [all, made].map(({ rows }) => new Map(rows.map((row) => [keyOf(row), row])));
  const isListed = (table: TableDifference): boolean => table.rows.length === countRows(table);
  if (!isListed(made) && countRows(wanted) - wanted.inserted_rows > countRows(made) - made.inserted_rows) return true;
  // Rows that the application has inserted between two migrations explain fewer writes. Values such as now() differ.
  const hasMoreRows = wanted.inserted_rows - wanted.deleted_rows > made.inserted_rows - made.deleted_rows;
  return wanted.rows.some((row) => {
    const { before, after } = row;
    if (after === undefined || (hasMoreRows && before === undefined)) return false;
    if (wanted.key.length > 0 && isListed(all) && !ofSource!.has(keyOf(row))) return false;
    const columns = Object.keys(after).filter(
      (name) => after[name] !== before?.[name] && (before === undefined || stepColumns?.has(name) !== false),
    );
    if (columns.length === 0) return false;
    const same = ofScript!.get(keyOf(row));
    if (same === undefined) return isListed(made);
    return columns.some((name) =>
      hasMoreRows ? same.after?.[name] === before![name] : same.after?.[name] !== after[name],
    );
  });
}
