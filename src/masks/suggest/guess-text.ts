/** Drafts the rule of a text column. Text is masked unless there is evidence that the application defines it. */
import type { MaskRule } from '../../api/masks/rules.ts';
import { isPasswordHash } from '../values/password.ts';
import * as names from '../core/column-names.ts';
import { isSensitiveName } from './attributes.ts';
import { guessReference } from './behaviour.ts';
import { guessCode, guessStandard, settingRules } from './guess-codes.ts';
import { formatOf, guessDocument } from './guess-documents.ts';
import { defaultOf } from './replacements.ts';
import { hasSensitiveValue, kindOfValues, shareOf } from './sampled-values.ts';
import {
  constant,
  type Guess,
  HASH,
  KEEP,
  LOOKUP_ROWS_MAX,
  NULL,
  SCRAMBLE,
  seedRisk,
  type Subject,
  TEXT,
} from './subject.ts';

const PHP_ARRAY = /^a:\d+:\{/;
const DEVELOPMENT_PASSWORD = { kind: 'password', value: 'development' } as const;

export function guessText(subject: Subject): Guess {
  const { words, values, role, column, vocabulary, cells } = subject;
  const isAbout = names.ABOUT_A_VALUE.test(words);
  if (names.PASSWORD.test(words) && (role.isOfPeople || /(^|_)(admin|identit(y|ie)|login)s?$/.test(role.words))) {
    return guessPassword(subject);
  }
  const isValue = names.SETTING_VALUE.test(words);
  const format = formatOf(values);
  if (!isAbout && (names.SECRET.test(words) || ((isValue || words === 'key') && names.SECRET.test(role.words)))) {
    return { rules: format === undefined ? [HASH] : [SCRAMBLE, HASH] };
  }
  if (isValue && !column.isUnique && !column.isArray) {
    if (
      !role.isStandalone ||
      !(names.SETTINGS.test(role.words) || /^(\w+_)?(meta|metadata|variables?)$/.test(role.words))
    ) {
      return format === undefined ? { rules: [SCRAMBLE, HASH] } : guessDocument(subject, format);
    }
    const reason = 'settings: switches are kept, and other values are masked; keep those that the application needs';
    return { rules: settingRules(subject), reason, risk: seedRisk(subject) };
  }
  if (format !== undefined && !column.isArray) return guessDocument(subject, format);
  if (!column.isArray && shareOf(values, (value) => PHP_ARRAY.test(value)) >= 0.5) {
    const reason = 'serialized PHP, which no mask keeps readable, so all rows get an empty array';
    return { rules: [constant('a:0:{}'), HASH], reason, risk: 'application' };
  }
  const reference = guessReference(subject);
  if (reference !== undefined) return reference;
  const isPerson = role.isOfPeople || !names.CODE.test(words);
  const kind = kindOfValues(values) ?? (isPerson ? names.kindOfName(role.words, words) : undefined);
  // An application may parse a path where a name suggests a URL.
  if (kind === 'url' && values.length > 0 && kindOfValues(values) !== 'url') return { rules: [HASH] };
  // Login names with spaces have a spelling of their own, which `hash` keeps.
  if (kind === 'username' && column.isUnique && values.some((value) => value.includes(' '))) return { rules: [HASH] };
  if (kind === 'phone') return { rules: [{ kind }, ...(column.isUnique ? [] : [NULL]), HASH], isPhone: true };
  if (kind !== undefined) return { rules: [{ kind }, HASH] };
  if (!isAbout && (names.PERSONAL_NUMBER.test(words) || names.POSITION.test(words))) return { rules: [HASH] };
  if (names.PERSONAL_DATE.test(words)) return { rules: [SCRAMBLE, HASH] };
  // `hash` keeps the format of slugs, paths and file names. Filler words would add spaces.
  const isWord = values.length === 0 ? names.IDENTIFIER.test(words) : !values.some((value) => /\s/.test(value));
  const isProse = names.FREE_TEXT.test(words) || words.endsWith('name');
  const isTyped = shareOf(values, (value) => /^(null|true|false|-?[\d.]+|\d{4}-\d\d-\d\d([ T].*)?)$/.test(value)) === 1;
  const masks: MaskRule[] = isWord ? [HASH] : isProse || values.length > 0 ? [TEXT, HASH] : [SCRAMBLE, HASH];
  if (isTyped && !names.IDENTIFIER.test(words) && !column.isUnique) masks.unshift(SCRAMBLE);
  const isShort = values.length <= 50 && !names.FREE_TEXT.test(words);
  if (isSensitiveName(subject) || (isShort && !words.endsWith('name') && hasSensitiveValue(values))) {
    // A mask would keep equal values equal, and their frequencies would reveal them.
    return { rules: [NULL, { kind: 'constant', value: '' }, ...masks], reason: 'a sensitive attribute' };
  }
  const isRegion = words.endsWith('state') && role.columnWords.some((each) => /(^|_)(city|zip|postal)/.test(each));
  const code =
    guessStandard(subject) ??
    (isRegion && !values.every((each) => each.length > 2 && vocabulary.knows(each)) ? undefined : guessCode(subject));
  if (code !== undefined) return code;
  if (column.lengthMax === 1 && !role.isSensitive) {
    const isCode = role.isOfPeople ? names.STATE.test(words) : !subject.isLinked || names.CODE.test(words);
    if (!isCode) {
      const reason = 'one character may be a fact about a person; keep it if it is a code of the application';
      const rules = [constant(defaultOf(subject) ?? ''), HASH];
      return { rules, reason, risk: values.length > 0 ? 'application' : undefined };
    }
    return { rules: [KEEP], reason: 'kept, because one character is usually a code', risk: 'exposure' };
  }
  if (values.length === 0 || isRegion) return { rules: masks };
  const isSeeded = role.isStandalone && !role.isOfPeople && subject.rowCount <= LOOKUP_ROWS_MAX;
  const isRepeated = cells.length >= 5 * values.length && isWord && !isProse && !isTyped;
  if (
    (names.CODE.test(words) && values.length <= cells.length / 2) ||
    (isRepeated && !names.IDENTIFIER.test(words) && !names.ACTOR.test(words))
  ) {
    const reason = 'masked, but perhaps a code; keep it if the application defines all of its values';
    return { rules: masks, reason, risk: isSeeded ? seedRisk(subject) : 'application' };
  }
  const isLabel = /^(name|code|key|id|slug|label|title)$/.test(words);
  if (
    isSeeded &&
    isLabel &&
    (names.CODE.test(role.words) ||
      /groups?$/.test(role.words) ||
      shareOf(values, (each) => vocabulary.knows(each)) >= 0.5)
  ) {
    const reason = 'masked, but perhaps a lookup table; keep it if the application finds rows by this value';
    return { rules: masks, reason, risk: seedRisk(subject) };
  }
  return { rules: masks };
}

function guessPassword({ values }: Subject): Guess {
  if (values.length === 0 || values.some(isPasswordHash)) {
    return { rules: [DEVELOPMENT_PASSWORD, HASH], reason: 'every account gets this password' };
  }
  const reason = 'passwords in an unknown format, so no account can log in; use constants for the hash and its salt';
  return { rules: [HASH], reason, risk: 'application' };
}
