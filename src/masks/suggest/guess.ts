/**
 * Drafts the rule of one column from its evidence. A column that may hold personal data is masked. Few distinct values
 * never make a column kept, because a diagnosis has few. In a table that is linked to people, a column is kept only on
 * evidence that it is structural, or with a request for review if a mask would break applications.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import * as names from '../core/column-names.ts';
import { blanks, hasPersonalName, isPersonalAttribute, isSensitiveName } from './attributes.ts';
import { guessDocument } from './guess-documents.ts';
import { guessForeignKey, guessUuid } from './guess-keys.ts';
import { guessMigration } from './guess-migrations.ts';
import { guessNumber, isStructural } from './guess-numbers.ts';
import { guessText } from './guess-text.ts';
import { isConstrained, KEPT_SWITCH, keptInDoubt, oneValue } from './replacements.ts';
import { hasPersonalPart, hasSensitiveValue, isEarlyDate, shareOf } from './sampled-values.ts';
import { type Guess, HASH, KEEP, KEPT, NUMBER_TYPE, SHIFT, type Subject, TEXT_TYPE, TIME_TYPE } from './subject.ts';
import { withoutPrefix } from './table-roles.ts';
import { isSoftwareName, isSwitchName } from './vocabulary.ts';

const PLAIN_TYPE = /^(time|timetz|interval|bit|varbit|oid|xid8?|pg_lsn|reg\w+|\w+range)$/;
const SYSTEM_TYPE = /^(oid|xid8?|pg_lsn|reg\w+)$/;

export function guess(named: Subject): Guess {
  const { column, role, labels } = named;
  const words = TEXT_TYPE.test(column.baseType) ? named.words : withoutPrefix(named.words, role.prefix);
  const subject = { ...named, words };
  const { baseType: type } = column;
  const ofTool = role.isMigrations ? guessMigration(named) : undefined;
  if (ofTool !== undefined) return ofTool;
  if (column.references.length > 0) return guessForeignKey(subject);
  if (labels !== undefined) return guessListed(subject, labels);
  if (TEXT_TYPE.test(type)) return guessText(subject);
  if (/^(jsonb?|hstore)$/.test(type)) return guessDocument(subject, 'json');
  if (NUMBER_TYPE.test(type)) return guessNumber(subject);
  if (TIME_TYPE.test(type)) return guessTime(subject);
  if (type === 'inet') return { rules: [{ kind: 'ip' }] };
  if (type === 'uuid') return guessUuid(subject);
  if (type === 'bool') return guessBoolean(subject);
  if (PLAIN_TYPE.test(type)) return guessPlain(subject);
  if (type === 'bytea' && (names.SECRET.test(words) || column.isUnique)) return { rules: [HASH] };
  if (type === 'tsvector') return { rules: blanks(subject), reason: 'has the words of the original text' };
  const rules = type === 'bytea' ? blanks(subject).reverse() : blanks(subject);
  const risk = subject.cells.length === 0 ? undefined : 'application';
  return { rules, reason: 'blanked, because the contents of this type are not analyzed', risk };
}

/** A list in the schema also holds for later rows. Which of its values a person has can still be a secret. */
function guessListed(subject: Subject, labels: readonly string[]): Guess {
  const { column, words, role, vocabulary, isLinked } = subject;
  const share = shareOf(labels, (label) => vocabulary.knows(label));
  const isState = names.STATE.test(words) && share >= 0.5;
  const isSensitive = isSensitiveName(subject) || hasSensitiveValue(labels) || labels.some(hasPersonalPart);
  const isUnknown = share < 0.5 && !names.CODE.test(words);
  const isDoubtful = role.isSensitive
    ? !isState
    : isUnknown && (role.isOfPeople || (isLinked && !isSoftwareName(words)));
  if (isSensitive || isDoubtful) {
    const first: MaskRule[] = column.isEnum ? [{ kind: 'sql', expression: `enum_first(${column.quotedName})` }] : [];
    const rules = [...blanks(subject), ...(column.isArray || column.isUnique ? [] : first)];
    const reason =
      'its values may describe a person; keep it if not, or else list its type or table in reviewed_objects';
    return isSensitive ? { rules, reason: 'a sensitive attribute' } : { rules, reason, risk: 'copy' };
  }
  if (isLinked ? share === 1 : share >= 0.5 || names.CODE.test(words))
    return { rules: [KEEP], reason: 'the schema lists its values' };
  return {
    rules: [KEEP],
    reason: 'kept, because the schema lists its values; mask it if they describe a person',
    risk: 'exposure',
  };
}

function guessBoolean(subject: Subject): Guess {
  const { words, column, isLinked } = subject;
  // An application rarely expects NULL in a boolean.
  const rules = blanks(subject).reverse();
  if (isPersonalAttribute(subject)) return { rules, reason: 'a personal attribute' };
  if (!isLinked) return KEPT;
  if (isSwitchName(words)) return KEPT_SWITCH;
  if (column.isArray) return { rules, reason: 'may be facts about a person' };
  return isConstrained(subject) ? keptInDoubt('a boolean in a constraint') : oneValue(subject, 'false', rules);
}

function guessTime(subject: Subject): Guess {
  const { words } = subject;
  if (names.PERSONAL_DATE.test(words) || names.SENSITIVE.test(words)) return { rules: [SHIFT] };
  return isOfLife(subject, subject.values) ? { rules: [SHIFT], reason: "may be a date in a person's life" } : KEPT;
}

/** Returns true unless the dates seem to record when the application did something. */
function isOfLife({ words, role, column, isLinked }: Subject, dates: readonly string[]): boolean {
  if (/(^|_)(created|updated|modified|inserted|deleted)(_|$)/.test(words)) return false;
  if (role.isSensitive || shareOf(dates, isEarlyDate) >= 0.3) return true;
  const isKnown = isSoftwareName(words) || /(^|_)(at|on)$/.test(words);
  return (isLinked && !isKnown) || (column.baseType.startsWith('date') && role.isOfPeople);
}

/** Ranges, times of day, intervals and bit strings have no mask. */
function guessPlain(subject: Subject): Guess {
  const { column, values, isLinked, words } = subject;
  const rules = blanks(subject);
  if (isPersonalAttribute(subject) || hasPersonalName(subject)) return { rules, reason: 'a personal attribute' };
  const starts = values.flatMap((value) => /\d{4}-\d\d-\d\d/.exec(value) ?? []);
  const isDoubtful = /^(date|ts)/.test(column.baseType)
    ? isOfLife(subject, starts)
    : isLinked && !(column.baseType.endsWith('range') ? isStructural(subject) : isSoftwareName(words));
  if (!isDoubtful || SYSTEM_TYPE.test(column.baseType)) return KEPT;
  return { rules, reason: 'blanked, because it may describe a person; keep it if it does not', risk: 'application' };
}
