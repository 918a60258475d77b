/**
 * Drafts the rule of one column from its evidence. A column that may hold personal data is masked. Few distinct values
 * never make a column kept, because a diagnosis has few.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import * as names from '../core/column-names.ts';
import { guessDocument } from './guess-documents.ts';
import { guessText, isSensitiveName } from './guess-text.ts';
import {
  hasPersonalPart,
  hasSensitiveValue,
  isCoordinate,
  isEarlyDate,
  isLongNumber,
  shareOf,
} from './sampled-values.ts';
import {
  constant,
  type Guess,
  HASH,
  KEEP,
  KEPT,
  NULL,
  NUMBER_TYPE,
  SHIFT,
  type Subject,
  TEXT_TYPE,
  TIME_TYPE,
} from './subject.ts';
import { isSoftwareName } from './vocabulary.ts';

const PLAIN_TYPE = /^(time|timetz|interval|bit|varbit|oid|xid8?|pg_lsn|reg\w+|\w+range)$/;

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

export function guess(subject: Subject): Guess {
  const { column, words, role, labels } = subject;
  const { baseType: type } = column;
  if (role.isMigrations) {
    return column.name === 'logs' ? { rules: blanks(subject), reason: 'errors can quote rows' } : KEPT;
  }
  if (column.references.length > 0) return guessKey(subject);
  if (labels !== undefined) return guessListed(subject, labels);
  if (TEXT_TYPE.test(type)) return guessText(subject);
  if (/^(jsonb?|hstore)$/.test(type)) return guessDocument(subject, 'json');
  if (NUMBER_TYPE.test(type)) return guessNumber(subject);
  if (TIME_TYPE.test(type)) return guessTime(subject);
  if (type === 'inet') return { rules: [{ kind: 'ip' }] };
  if (type === 'uuid') {
    return names.SECRET.test(/^(id|uuid|key|value)$/.test(words) ? role.words : words) ? { rules: [HASH] } : KEPT;
  }
  if (type === 'bool' || PLAIN_TYPE.test(type)) {
    if (isPersonalAttribute(subject) || (type !== 'bool' && hasPersonalName(subject))) {
      // An application rarely expects NULL in a boolean.
      return { rules: type === 'bool' ? blanks(subject).reverse() : blanks(subject), reason: 'a personal attribute' };
    }
    return KEPT;
  }
  if (type === 'bytea' && (names.SECRET.test(words) || column.isUnique)) return { rules: [HASH] };
  if (type === 'tsvector') return { rules: blanks(subject), reason: 'has the words of the original text' };
  const rules = type === 'bytea' ? blanks(subject).reverse() : blanks(subject);
  const risk = subject.cells.length === 0 ? undefined : 'application';
  return { rules, reason: 'blanked, because the contents of this type are not analyzed', risk };
}

/** Returns the rules that remove a column's values. They are the last resort of every mask. */
export function blanks({ column }: Pick<Subject, 'column'>): MaskRule[] {
  const values = column.isArray
    ? ['{}']
    : BLANKS.filter(([type]) => type.test(column.baseType)).map(([, value]) => value);
  return [NULL, ...values.map(constant)];
}

function hasPersonalName({ words }: Subject): boolean {
  const patterns = [names.PERSONAL_NUMBER, names.PERSONAL_DATE, names.POSITION];
  return patterns.some((pattern) => pattern.test(words)) && !names.ABOUT_A_VALUE.test(words);
}

/** In a table about health, every column is an attribute unless software commonly has its name. */
function isPersonalAttribute(subject: Subject): boolean {
  const { role, words } = subject;
  return isSensitiveName(subject) || (role.isSensitive && (!isSoftwareName(words) || /result|value|level/.test(words)));
}

/** A foreign key takes the rule of its target later. It can be an attribute itself, as `religion_id` is. */
function guessKey(subject: Subject): Guess {
  if (!names.SENSITIVE.test(subject.words)) return KEPT;
  return subject.column.isNotNull
    ? {
        rules: [KEEP],
        reason: 'kept, because it is a required key, but the name suggests a sensitive attribute',
        risk: 'exposure',
      }
    : { rules: [NULL], reason: 'a sensitive attribute' };
}

/** A list in the schema also holds for later rows. Which of its values a person has can still be a secret. */
function guessListed(subject: Subject, labels: readonly string[]): Guess {
  const { column, words, role, vocabulary } = subject;
  const share = shareOf(labels, (label) => vocabulary.knows(label));
  const isState = names.STATE.test(words) && share >= 0.5;
  const isSensitive = isSensitiveName(subject) || hasSensitiveValue(labels) || labels.some(hasPersonalPart);
  const isDoubtful = role.isSensitive ? !isState : role.isOfPeople && share < 0.5 && !names.CODE.test(words);
  if (isSensitive || isDoubtful) {
    const first: MaskRule[] = column.isEnum ? [{ kind: 'sql', expression: `enum_first(${column.quotedName})` }] : [];
    const rules = [...blanks(subject), ...(column.isArray || column.isUnique ? [] : first)];
    const reason =
      'its values may describe a person; keep it if not, or else list its type or table in reviewed_objects';
    return isSensitive ? { rules, reason: 'a sensitive attribute' } : { rules, reason, risk: 'copy' };
  }
  if (share >= 0.5 || names.CODE.test(words)) return { rules: [KEEP], reason: 'the schema lists its values' };
  return {
    rules: [KEEP],
    reason: 'kept, because the schema lists its values; mask it if they describe a person',
    risk: 'exposure',
  };
}

function guessNumber(subject: Subject): Guess {
  const { words, values, role, column } = subject;
  const isKey = /(^|_)(id|pk)s?$/.test(words);
  const removed = [...blanks(subject), HASH];
  if (isKey && !/(tax|vat|national|personal|passport)_?id$/.test(words)) {
    if (names.SENSITIVE.test(words) && !column.isUnique) return guessKey(subject);
    const isForeign = role.isOfPeople && words.includes('_') && !subject.vocabulary.namesTable(words);
    if (!isForeign || !values.some((value) => value.length <= 15 && isLongNumber(value))) return KEPT;
    return { rules: [HASH], reason: "masked, because it may be a person's number elsewhere", risk: 'application' };
  }
  if (hasPersonalName(subject)) {
    // A hash would leave the valid range of a date or a position.
    const isRanged = names.PERSONAL_DATE.test(words) || names.POSITION.test(words);
    return { rules: isRanged ? removed : [HASH], reason: 'the name suggests a personal number' };
  }
  if (names.SECRET.test(words) && !names.ABOUT_A_VALUE.test(words) && !/_(at|on|used)$/.test(words))
    return { rules: [HASH] };
  if (isPersonalAttribute(subject) || (role.isSensitive && !names.TECHNICAL.test(words))) {
    return { rules: removed, reason: 'a personal attribute' };
  }
  if (names.TECHNICAL.test(words) || column.defaults.some((each) => each.startsWith('nextval('))) return KEPT;
  if (values.some(isLongNumber)) {
    const reason = 'masked, because the values are as long as telephone or account numbers; keep it if they are not';
    return { rules: [HASH], reason, risk: 'application' };
  }
  if (
    shareOf(values, isCoordinate) >= 0.8 &&
    (role.isOfPeople || /(^|_)([xy]|location|place|geo|pos)(_|$)/.test(words))
  ) {
    return { rules: removed, reason: 'masked, because the values look like coordinates', risk: 'application' };
  }
  if (role.isOfPeople && !isSoftwareName(words) && values.some((value) => /\d{4}/.test(value))) {
    return {
      rules: [HASH],
      reason: 'an unknown number about a person; keep it if it is not personal',
      risk: 'application',
    };
  }
  return KEPT;
}

function guessTime(subject: Subject): Guess {
  const { words, values, role, column } = subject;
  if (names.PERSONAL_DATE.test(words) || names.SENSITIVE.test(words)) return { rules: [SHIFT] };
  const isBookkeeping = /(^|_)(created|updated|modified|inserted|deleted)(_|$)/.test(words);
  const isOfPerson = role.isOfPeople && column.baseType === 'date';
  if (!isBookkeeping && (isOfPerson || role.isSensitive || shareOf(values, isEarlyDate) >= 0.3)) {
    return { rules: [SHIFT], reason: "may be a date in a person's life" };
  }
  return KEPT;
}
