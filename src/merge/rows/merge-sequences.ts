/**
 * Merges sequence values. Each sequence continues from whichever side has advanced further in its direction. With
 * disjoint sequences, the target also stays in its own range if the bounds allow that.
 *
 * Sequences are matched by name. If a column's sequence differs from the base's or the other side's, it is also matched
 * by column, and advanced past the column's values.
 */
import type { Client } from 'pg';
import type { MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import type { SequenceState } from '../../postgres/catalog/sequence-states.ts';
import { hasRoomFor, STEP } from '../../postgres/sequence-steps.ts';
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { changedSequences, readStates, type Written } from '../diff/compare-sequences.ts';
import { type NumberedColumn, readNumberedColumns } from '../core/key-sequence.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells, readSequences, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { inScope } from '../core/scope.ts';

export interface SequenceMerge {
  /**
   * The statements that set the target's sequence values. They must run last in the merge, because a rollback does not
   * undo `setval`.
   */
  readonly statements: readonly string[];
  readonly notes: readonly string[];
  readonly changed: NonNullable<MergeOutcome['sequences']>;
}

/**
 * The columns that take their values from a sequence in the merge's base, source and target, as read before the
 * target's schema changes.
 */
export interface Numbered extends Record<keyof MergedSides, ReadonlyMap<string, NumberedColumn>> {
  readonly baseTables: readonly Table[];
  /** The current value of each target sequence that the merge's schema statements may drop. */
  readonly states: ReadonlyMap<string, SequenceState>;
  readonly hasStatements: boolean;
  /** The tables whose sequences must be advanced past their values, even if the merge keeps those sequences. */
  readonly refilled: readonly Table[];
}

const CYCLIC = `SELECT nspname AS schema, relname AS name
  FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace
  WHERE seqcycle`;
const BOUNDS = `SELECT seqincrement > 0 AS "isRising", seqmin::text AS min, seqmax::text AS max
  FROM pg_sequence WHERE seqrelid = to_regclass($1)`;
const NAME = '"(?:[^"]|"")+"';
/** Matches a statement that changes the bounds of a sequence or of an identity column. */
const NEW_BOUNDS = new RegExp(
  `^ALTER (?:SEQUENCE (${NAME}\\.${NAME})|TABLE (${NAME}\\.${NAME}) ALTER COLUMN (${NAME})) ` +
    `[A-Za-z\\d -]*M(?:IN|AX)VALUE [A-Z\\d -]*(?<!RESTART)$`,
);
/** Postgres' SEQ_LOG_VALS: how many sequence values it logs to the WAL in advance. */
const LOGGED_IN_ADVANCE = 32;
const NUMBERS: ReadonlySet<string> = new Set(['smallint', 'integer', 'bigint', 'numeric']);

/**
 * Reads which columns have sequences in the merge's base, source and target. `statements` are the schema statements
 * that will run in the target. They might drop a sequence of any table that they name, so the current values of those
 * tables' sequences are saved too.
 */
export async function readNumbered(
  sides: MergedSides,
  baseTables: readonly Table[],
  statements: readonly string[],
  refilled: readonly Table[],
): Promise<Numbered> {
  const [base, theirs, ours] = await Promise.all([sides.base, sides.theirs, sides.ours].map(readNumberedColumns));
  const text = statements.join('\n');
  const altered = [...ours!.values()].filter(({ table }) => text.includes(nameOf(table)));
  const states = await readStates(
    sides.ours,
    altered.map(({ sequence }) => sequence),
  );
  return {
    base: base!,
    theirs: theirs!,
    ours: ours!,
    baseTables,
    refilled,
    states,
    hasStatements: statements.length > 0,
  };
}

/**
 * Postgres rejects new sequence bounds that exclude the sequence's current value. This function therefore adds RESTART
 * to such a statement if the sequence has not reached the new range yet. A sequence that is already past the range is
 * not restarted, because it would repeat values.
 */
export async function withRestarts(
  { theirs, ours }: MergedSides,
  numbered: Numbered,
  statements: readonly string[],
): Promise<string[]> {
  const isShort = async (statement: string): Promise<boolean> => {
    const [, named, table, column] = NEW_BOUNDS.exec(statement) ?? [];
    const [their, our] = [numbered.theirs, numbered.ours].map((side) => {
      const identity = side.get(`${table}.${column}`);
      return named ?? (identity && nameOf(identity.sequence));
    });
    if (their === undefined || our === undefined) return false;
    const [bounds] = (await theirs.query<NumberedColumn['sequence']>(BOUNDS, [their])).rows;
    if (bounds === undefined || (await ours.query(BOUNDS, [our])).rowCount === 0) return false;
    const condition = bounds.isRising ? `< ${bounds.min}` : `> ${bounds.max}`;
    return (await ours.query(`SELECT FROM ${our} WHERE last_value ${condition}`)).rowCount === 1;
  };
  const all: string[] = [];
  for (const statement of statements) all.push((await isShort(statement)) ? `${statement} RESTART` : statement);
  return all;
}

/** Advances newly created sequences before rows are merged, because the `renumber` rule takes values from them. */
export async function placeSequences(
  sides: MergedSides,
  numbered: Numbered,
  steps: number | undefined,
  role: MergeRole | undefined,
): Promise<void> {
  if (!numbered.hasStatements) return;
  for (const statement of await byColumns(sides, numbered, steps, role)) await sides.ours.query(statement);
}

/** Plans the final sequence values. Call it after the schema and the rows are merged. */
export async function mergeSequences(
  sides: MergedSides,
  written: Written,
  numbered: Numbered,
  { sequenceSteps: steps, isUndo, isSchemaOnly, comparison }: RowMerge,
  role: MergeRole | undefined,
): Promise<SequenceMerge> {
  const { base, theirs, ours } = sides;
  const statements = await byColumns(sides, numbered, steps, role);
  const notes: string[] = [];
  const changed = await changedSequences(base, theirs, written);
  if (changed.length === 0) return { statements, notes, changed: [] };
  const here = new Set((await readSequences(ours)).map(nameOf));
  const cyclic = new Set((await ours.query<{ schema: string; name: string }>(inScope(ours, CYCLIC))).rows.map(nameOf));
  const merged = changed.filter((each) => here.has(nameOf(each)) && (isSchemaOnly !== true || !each.before));
  for (const { schema, name, before, after } of merged) {
    const sequence = quoteName(schema, name);
    if (before === undefined) {
      statements.push(cyclic.has(sequence) ? whereUnused(sequence, after) : toFurther(sequence, after, steps));
    } else if (cyclic.has(sequence)) {
      notes.push(
        `${schema}.${name}: a cyclic sequence keeps its value in the target branch; ` +
          `the source branch is at ${after.lastValue}`,
      );
    } else {
      const isDisjoint = steps === undefined ? 'false' : hasRoomFor(`s.last_value + ${Math.abs(steps)} * ${STEP}`);
      statements.push(`${toFurther(sequence, after)} AND NOT ${isDisjoint}`);
      if (isUndo !== true && comparison.isBase && (await isSetBack(theirs, sequence, before, after))) {
        notes.push(
          `${schema}.${name}: the source branch set the sequence back to ${after.lastValue}, which is not merged: ` +
            'use setval() in the target branch if its values can be reused',
        );
      }
    }
  }
  return { statements, notes, changed: merged.map(({ schema, name, after }) => ({ schema, name, ...after })) };
}

/**
 * Returns true if the merge's source has moved the sequence backwards since the merge base. A small difference is
 * ignored: Postgres logs sequence values in advance, so the base, which is rebuilt from the WAL, can be ahead of a
 * running source.
 */
async function isSetBack(
  theirs: Client,
  sequence: string,
  before: SequenceState,
  after: SequenceState,
): Promise<boolean> {
  const nextOf = ({ lastValue, isCalled }: SequenceState): string =>
    `(${lastValue}::numeric / seqincrement + ${Number(isCalled)})`;
  const slack = after.isCalled ? `${LOGGED_IN_ADVANCE} + seqcache` : '0';
  const isBehind = `${nextOf(before)} - ${nextOf(after)} > ${slack}`;
  const { rowCount } = await theirs.query(`SELECT FROM pg_sequence WHERE seqrelid = $1::regclass AND ${isBehind}`, [
    sequence,
  ]);
  return rowCount === 1;
}

async function byColumns(
  sides: MergedSides,
  numbered: Numbered,
  steps: number | undefined,
  role: MergeRole | undefined,
): Promise<string[]> {
  const statements: string[] = [];
  for (const [key, column] of numbered.hasStatements ? await readNumberedColumns(sides.ours) : numbered.ours) {
    const isRefilled = numbered.refilled.some((table) => nameOf(table) === nameOf(column.table));
    if (!isRefilled && !hasAnother(numbered, key, column)) continue;
    const [sequence, { isRising, isCyclic, min, max }] = [nameOf(column.sequence), column.sequence];
    // The column's sequence after the merge must be advanced past the values that both sides have used, so find the
    // column's sequence on each side. Ignore a sequence that counts in the opposite direction to the merged one,
    // because the two share no values.
    const [their, our] = [numbered.theirs, numbered.ours].map((side) =>
      side.get(key)?.sequence.isRising === isRising ? side.get(key)!.sequence : undefined,
    );
    const ours = our === undefined || our.oid === column.sequence.oid ? undefined : numbered.states.get(nameOf(our));
    const theirs = their && (await readStates(sides.theirs, [their])).get(nameOf(their));
    if (isCyclic) {
      const state = our?.oid === column.sequence.oid ? undefined : (ours ?? theirs);
      if (state !== undefined) statements.push(whereUnused(sequence, state));
      continue;
    }
    if (ours !== undefined) statements.push(toFurther(sequence, ours));
    if (theirs !== undefined) statements.push(toFurther(sequence, theirs, steps));
    if (!NUMBERS.has(column.bareType)) continue;
    await role?.actAsOwnerOf(column.table);
    const value = quoteName(column.name);
    const text = `SELECT ${isRising ? 'max' : 'min'}(${value})::int8 FROM ${ownRows(column.table)}
      WHERE ${value} BETWEEN ${min} AND ${max}`;
    const lastValue = (await readCells(sides.ours, text))[0]![0]!;
    await role?.actAsMergeRole();
    if (lastValue !== null) statements.push(toFurther(sequence, { lastValue, isCalled: true }));
  }
  return statements;
}

/**
 * Returns true if the merge leaves the column with a different sequence than it had in any of the base, the source and
 * the target. For the target, sequences are compared by OID. For the base and the source, whose OIDs belong to other
 * databases, they are compared by name and by whether they are identity sequences.
 */
function hasAnother({ base, theirs, ours, baseTables }: Numbered, key: string, column: NumberedColumn): boolean {
  const isOther = (other: NumberedColumn | undefined): boolean =>
    other !== undefined &&
    (other.isIdentity !== column.isIdentity || nameOf(other.sequence) !== nameOf(column.sequence));
  if ([base, theirs].some((side) => isOther(side.get(key)))) return true;
  if (ours.has(key) && ours.get(key)!.sequence.oid !== column.sequence.oid) return true;
  if (base.has(key)) return false;
  const table = baseTables.find(({ schema, name }) => schema === column.table.schema && name === column.table.name);
  return table?.columns.some(({ name }) => name === column.name) === true;
}

function nameOf({ schema, name }: { readonly schema: string; readonly name: string }): string {
  return quoteName(schema, name);
}

function whereUnused(sequence: string, { lastValue, isCalled }: SequenceState): string {
  return `SELECT setval(seqrelid, ${lastValue}, ${isCalled}) FROM ${sequence}, pg_sequence
    WHERE seqrelid = ${literal(sequence)}::regclass AND NOT is_called AND ${lastValue} BETWEEN seqmin AND seqmax`;
}

/**
 * Returns SQL that advances a sequence to the given state, but never moves it back. `steps` applies to disjoint
 * sequences, where each branch has its own range of values. The given value is first shifted forward by that many
 * ranges, if the sequence's bounds allow it.
 */
export function toFurther(sequence: string, { lastValue, isCalled }: SequenceState, steps = 0): string {
  const further = `${lastValue} + ${Math.max(steps, 0)} * ${STEP}`;
  const goal = `CASE WHEN ${hasRoomFor(further)} THEN ${further} ELSE ${lastValue} END`;
  return `SELECT setval(seqrelid, goal::bigint, ${isCalled})
    FROM ${sequence} AS s, pg_sequence, LATERAL (SELECT ${goal} AS goal) AS g
    WHERE seqrelid = ${literal(sequence)}::regclass AND goal BETWEEN seqmin AND seqmax
      AND (sign(seqincrement::numeric) * (goal - s.last_value) > 0 OR (s.last_value = goal AND NOT s.is_called))`;
}
