/**
 * Chooses one value for all rows of a column that has few valid values. A hash would be no valid value, and the
 * frequencies of its results would reveal the originals.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import { constant, type Guess, KEEP, type Subject } from './subject.ts';

/** A value that fewer rows have can be traced to one of them. */
const COMMON_COUNT_MIN = 5;
const LITERAL = /^(?:(true|false|\d+)|'([\w.:/ -]+)'::[\w ."]+)$/;

/** Returns the column's default, if it is a short literal. */
export function defaultOf({ column }: Subject): string | undefined {
  const match = LITERAL.exec(column.defaults[0] ?? '');
  return match?.[1] ?? match?.[2];
}

/** Returns the most common of some values. A value that every row has is personal, if the column is. */
export function mostCommon({ cells, values }: Subject, among: readonly string[] = values): string | undefined {
  const groups = Map.groupBy(cells, (cell) => cell);
  const countOf = (value: string): number => groups.get(value)?.length ?? 0;
  const [first] = among.toSorted().sort((a, b) => countOf(b) - countOf(a));
  return first !== undefined && values.length > 1 && countOf(first) >= COMMON_COUNT_MIN ? first : undefined;
}

/** Gives all rows the default, the most common value or `neutral`. The column has booleans or single digits. */
export function oneValue(subject: Subject, neutral: string, otherwise: readonly MaskRule[]): Guess {
  const value = defaultOf(subject) ?? mostCommon(subject) ?? neutral;
  return {
    rules: [constant(value), ...otherwise],
    reason: 'may be a fact about a person, so all rows get one value; keep it if it is a state of the application',
    risk: subject.values.some((each) => each !== value) ? 'application' : undefined,
  };
}

/** Returns true if one value in all rows could violate a unique index, or a check of several columns. */
export function isConstrained({ column, checks, limitsUniqueness }: Subject): boolean {
  return column.isUnique || limitsUniqueness || checks.some(({ columns }) => columns.length > 1);
}

/** For the values that applications compare with constants, so that any mask would break them. */
export function keptInDoubt(what: string): Guess {
  const reason = `kept, because ${what} is usually a state; use a constant if it describes a person`;
  return { rules: [KEEP], reason, risk: 'exposure' };
}

export const KEPT_SWITCH: Guess = { rules: [KEEP], reason: 'a switch, judging by the name' };
