/**
 * Drafts the unique codes that an application numbers, as `1042` or `S00017`. `hash` keeps their format, so a masked
 * code would take a number that the sequence has yet to reach. The catalog often does not say which sequence that is,
 * and the counter can be a row of a table. Such codes therefore get more digits before they are masked.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import type { Drafted } from './joins.ts';
import { HASH, KEEP, type Subject, TEXT_TYPE } from './subject.ts';

/** With more letters, a masked code hardly ever has those of the original. */
const LETTERS_MAX = 3;
const ADDED_DIGITS = 3;
/** The room for the digits that later codes have beyond those of the sample. */
const LATER_DIGITS = 2;
const INTEGER_DIGITS: Readonly<Record<string, number>> = { int2: 4, int4: 9, int8: 18 };
/** A longer integer may be a telephone or account number. */
const COUNTED_INTEGER = /^\d{1,7}$/;

/** Returns how many digits a code must gain to be longer than any that follows soon, if the column has a counter. */
export function counterDigits({ column, values, cells }: Subject): number | undefined {
  const isText = TEXT_TYPE.test(column.baseType);
  if (!column.isUnique || column.isArray || column.isPartitionKey || values.length === 0) return undefined;
  if (!isText) {
    const isCounted = column.baseType in INTEGER_DIGITS && values.every((value) => COUNTED_INTEGER.test(value));
    if (!isCounted || values.length < cells.length || column.defaults.length > 0) return undefined;
  }
  const all = new Set(values);
  const counted = values.filter(
    (value) =>
      value.length <= 40 &&
      value.replace(/\P{L}/gu, '').length <= LETTERS_MAX &&
      (/^\D*0*1\D*$/.test(value) || successorsOf(value).some((next) => all.has(next))),
  );
  if (counted.length < values.length / 2) return undefined;
  const lengths = counted.map(({ length }) => length);
  return ADDED_DIGITS + Math.max(...lengths) - (isText ? Math.min(...lengths) : 1);
}

/** `group` has columns that are joined without a foreign key, or a single one. */
export function avoidCounter(group: readonly Drafted[], all: readonly Drafted[]): void {
  const hashed = group.filter(({ rule }) => rule.kind === 'hash');
  const counter = hashed.find(({ counterDigits, isPhone }) => counterDigits !== undefined && !isPhone);
  if (counter === undefined) return;
  const digits = counter.counterDigits!;
  const isText = TEXT_TYPE.test(counter.column.baseType);
  const affected = new Set(hashed);
  // The iteration also visits the foreign keys that it adds.
  for (const { table, column } of affected) {
    const isIt = (to: { table: number; column: string }) => to.table === table.oid && to.column === column.name;
    for (const each of all) if (each.column.references.some(isIt)) affected.add(each);
  }
  const hasRoom = ({ column, length, isChecked }: Drafted): boolean =>
    !isChecked &&
    !column.isArray &&
    (isText
      ? Math.max(length, counter.length) + digits + LATER_DIGITS <= (column.lengthMax ?? Infinity)
      : digits < (INTEGER_DIGITS[column.baseType] ?? 0));
  const fits = [...affected].every(hasRoom);
  for (const each of hashed) {
    const expression = `${each.column.quotedName} ${isText ? `|| '${'0'.repeat(digits)}'` : `+ ${10 ** digits}`}`;
    each.rule = fits ? ({ kind: 'sql', expression, mask: HASH } satisfies MaskRule) : KEEP;
    if (fits && each.risk !== undefined) continue;
    each.reason = fits
      ? 'numbered in sequence, so it gets more digits than the next numbers have'
      : 'kept, because it is numbered in sequence, and a masked value could equal a later one';
    each.risk = fits ? undefined : 'exposure';
  }
}

/** Returns the value with each of its numbers in turn increased by one. */
function successorsOf(value: string): string[] {
  return Array.from(value.matchAll(/\d+/g), ({ 0: digits, index }) => {
    const next = String(BigInt(digits) + 1n).padStart(digits.length, '0');
    return value.slice(0, index) + next + value.slice(index + digits.length);
  });
}
