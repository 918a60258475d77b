/** Of each sequence the side that is further goes on, in the direction in which it counts. With ids apart each does, where there is room for that. */
import type { SequenceState } from '../api/row-comparison.ts';
import { hasRoomFor, STEP } from '../postgres/sequence-steps.ts';
import { literal, quoteName } from '../postgres/sql-text.ts';
import { changedSequences, type Written } from './compare-sequences.ts';
import type { MergedSides } from './merge-rows.ts';
import { readSequences } from './tables.ts';

export interface SequenceMerge {
  /** For ours, last of all: no rollback takes a sequence back. */
  readonly statements: readonly string[];
  readonly notes: readonly string[];
}

const CYCLIC = `SELECT nspname AS schema, relname AS name FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE seqcycle`;

/** `steps`: `RowMerge.sequenceSteps` */
export async function mergeSequences(
  { base, theirs, ours }: MergedSides,
  written: Written,
  steps: number | undefined,
): Promise<SequenceMerge> {
  const changed = await changedSequences(base, theirs, written);
  const [statements, notes]: [string[], string[]] = [[], []];
  if (changed.length === 0) return { statements, notes };
  const names = (sequences: readonly { schema: string; name: string }[]): Set<string> =>
    new Set(sequences.map(({ schema, name }) => quoteName(schema, name)));
  const here = names(await readSequences(ours));
  const cyclic = names((await ours.query<{ schema: string; name: string }>(CYCLIC)).rows);
  for (const { schema, name, before, after } of changed) {
    const sequence = quoteName(schema, name);
    if (!here.has(sequence)) continue;
    if (!cyclic.has(sequence)) statements.push(toFurther(sequence, before, after, steps));
    else if (before === undefined) statements.push(whereUnused(sequence, after));
    else notes.push(`${schema}.${name}: a cyclic sequence stays where it is here; the other is at ${after.lastValue}`);
  }
  return { statements, notes };
}

function whereUnused(sequence: string, { lastValue, isCalled }: SequenceState): string {
  return `SELECT setval(${literal(sequence)}, ${lastValue}, ${isCalled}) FROM ${sequence} WHERE NOT is_called`;
}

function toFurther(
  sequence: string,
  before: SequenceState | undefined,
  after: SequenceState,
  steps: number | undefined,
): string {
  const isApart =
    steps === undefined || before === undefined ? 'false' : hasRoomFor(`s.last_value + ${Math.abs(steps)} * ${STEP}`);
  const further = `${after.lastValue} + ${before === undefined ? (steps ?? 0) : 0} * ${STEP}`;
  return `SELECT setval(${literal(sequence)}, (CASE WHEN ${hasRoomFor(further)} THEN ${further} ELSE ${after.lastValue} END)::bigint, ${after.isCalled})
    FROM ${sequence} AS s, pg_sequence
    WHERE seqrelid = ${literal(sequence)}::regclass AND NOT ${isApart}
      AND (CASE WHEN seqincrement > 0 THEN s.last_value < ${after.lastValue} ELSE s.last_value > ${after.lastValue} END
        OR (s.last_value = ${after.lastValue} AND NOT s.is_called))`;
}
