/**
 * Writes the rules that keep the codes of a sample, and mask every other value. A name can have the form of a code, so
 * no pattern can decide about a later value. A draft may quote only known words, so it lists other codes by digest.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import { digestOf, literal } from '../../postgres/sql-text.ts';
import { listedDigest } from '../plan/cases.ts';
import { stringsOf } from './evidence.ts';
import { defaultOf } from './replacements.ts';
import { type Guess, KEEP, type Subject } from './subject.ts';

const QUOTABLE = /^[\w.:/ -]+$/;
const SHORT_NUMBER = /^\d{1,4}$/;

/** Returns the values of the column's default, index predicates and checks that consist of known words. */
export function codesInSchema(subject: Subject): string[] {
  const { indexedTexts, checks } = subject;
  const quoted = [defaultOf(subject) ?? '', ...indexedTexts, ...checks.flatMap((each) => stringsOf(each.expression))];
  return quoted.filter((value) => isQuotable(subject, value));
}

export function isQuotable({ vocabulary }: Subject, value: string): boolean {
  return QUOTABLE.test(value) && vocabulary.knowsAll(value);
}

/** Returns the conditions under which a cell, or the part of it that `text` selects, is one of `codes`. */
export function isOneOf(subject: Subject, codes: readonly string[], text = textOf(subject)): string[] {
  const all = [...new Set(codes)].sort();
  const plain = all.filter((code) => SHORT_NUMBER.test(code) || isQuotable(subject, code));
  const others = all.filter((code) => !plain.includes(code));
  return [...among(text, plain), ...byDigest(text, others)];
}

/**
 * Returns the conditions under which a cell lists only some of `codes`. `patternOf` builds the pattern of a list from
 * that of its items. Of the lists with other codes than known words, only the sampled `cells` pass.
 */
export function listsOnly(
  subject: Subject,
  codes: readonly string[],
  cells: readonly string[],
  patternOf: (item: string) => string,
): string[] {
  const plain = [...new Set(codes)].filter((code) => SHORT_NUMBER.test(code) || isQuotable(subject, code)).sort();
  const pattern = patternOf(`(${plain.join('|').replaceAll('.', '[.]')})`);
  const matches = new RegExp(pattern);
  const others = [...new Set(cells)].filter((cell) => !matches.test(cell)).sort();
  return [`${textOf(subject)} ~ '${pattern}'`, ...byDigest(textOf(subject), others)];
}

/** If no condition fits the column, as when a foreign key references it, it is kept with a request for review. */
export function keepingSeen(conditions: readonly string[], otherwise: MaskRule): Pick<Guess, 'rules' | 'isListed'> {
  if (conditions.length === 0) return { rules: [otherwise] };
  const cases = conditions.map((when) => ({ when, rule: KEEP }));
  return { rules: [{ kind: 'cases', cases, otherwise }, KEEP], isListed: true };
}

function byDigest(text: string, cells: readonly string[]): string[] {
  return among(listedDigest(text), cells.map(digestOf));
}

function among(expression: string, values: readonly string[]): string[] {
  return values.length === 0 ? [] : [`${expression} IN (${values.map(literal).join(', ')})`];
}

export function textOf({ column }: Subject): string {
  return column.quotedName + (column.isArray || !['text', 'varchar'].includes(column.baseType) ? '::text' : '');
}
