/** Recognizes the attributes of a person by their names, and removes values for which there is no mask. */
import type { MaskRule } from '../../api/masks/rules.ts';
import * as names from '../core/column-names.ts';
import { constant, NULL, type Subject } from './subject.ts';
import { isSoftwareName } from './vocabulary.ts';

/** For each type that has no mask, a value that says nothing. */
const BLANKS: readonly (readonly [RegExp, string])[] = [
  [/^(tsvector|hstore|xml|ltree|bytea|varbit)$/, ''],
  [/^bool$/, 'false'],
  [/^(int[248]|numeric|float[48]|money|interval)$/, '0'],
  [/^(date|timestamp|timestamptz)$/, '2000-01-01'],
  [/^(time|timetz)$/, '00:00'],
  [/^(jsonb?|\w+multirange)$/, '{}'],
  [/range$/, 'empty'],
  [/^(inet|cidr)$/, '192.0.2.1'],
  [/^macaddr8?$/, '02:00:00:00:00:00'],
  [/^point$/, '(0,0)'],
  [/^(line|lseg|box|path|polygon)$/, '((0,0),(1,1))'],
  [/^circle$/, '<(0,0),1>'],
  [/^(geometry|geography)$/, 'POINT EMPTY'],
  [/^(geometry|geography)$/, 'POLYGON EMPTY'],
];

/** Returns the rules that remove a column's values. They are the last resort of every mask. */
export function blanks({ column }: Pick<Subject, 'column'>): MaskRule[] {
  const values = column.isArray
    ? ['{}']
    : BLANKS.filter(([type]) => type.test(column.baseType)).map(([, value]) => value);
  return [NULL, ...values.map(constant)];
}

export function hasPersonalName({ words }: Pick<Subject, 'words'>): boolean {
  const patterns = [names.PERSONAL_NUMBER, names.PERSONAL_DATE, names.POSITION];
  return patterns.some((pattern) => pattern.test(words)) && !names.ABOUT_A_VALUE.test(words);
}

/** In a table about health, every column is an attribute unless software commonly has its name. */
export function isPersonalAttribute(subject: Subject): boolean {
  const { role, words } = subject;
  return isSensitiveName(subject) || (role.isSensitive && (!isSoftwareName(words) || /result|value|level/.test(words)));
}

/** Returns true if the name is that of an attribute such as a diagnosis or a religion. */
export function isSensitiveName({ words, role }: Subject): boolean {
  return (
    names.SENSITIVE.test(words) ||
    ((role.isOfPeople || role.isSensitive) && names.BODILY.test(words) && !names.ABOUT_A_VALUE.test(words))
  );
}
