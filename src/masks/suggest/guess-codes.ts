/**
 * Recognizes text that the application defines: statuses, class names, standard codes and internal keys. A sample says
 * nothing about other rows, so the rule keeps only the values of a standard's format, or the codes that the sample has
 * (seen-codes.ts). A pattern has the same meaning in JavaScript and in Postgres.
 */
import type { MaskRule } from '../../api/masks/rules.ts';
import * as names from '../core/column-names.ts';
import { UUID as WHOLE_UUID } from '../values/scalar-mask.ts';
import { isSecretUuid, isUuidKey } from './guess-keys.ts';
import { defaultOf, isConstrained, mostCommon } from './replacements.ts';
import { shareOf } from './sampled-values.ts';
import { cronPatternOf, isTimeZone, TIME_ZONE } from './schedules.ts';
import { codesInSchema, isOneOf, isQuotable, keepingSeen, listsOnly } from './seen-codes.ts';
import { constant, type Guess, HASH, KEEP, SCRAMBLE, seedRisk, type Subject } from './subject.ts';
import { stemOf } from './vocabulary.ts';

const DISTINCT_CODES_MAX = 2000;
const LISTED_CODES_MAX = 100;
const LOWER_CASE = '^[a-z][a-z_]*$';
const LOWER_CASE_OR_NUMBER = '^([a-z][a-z_]*|[0-9]{1,4})$';
const CAMEL_CASE = '^[A-Z][A-Za-z:]*$';
const LOWER_CASE_PATH = '^[a-z][a-z_.:/-]*[0-9]{0,3}[a-z_]*$';
const UPPER_CASE = '^[A-Z][A-Z_]*[0-9]{0,3}$';
const ANY_CASE = '^[A-Za-z][A-Za-z_.:/-]*[0-9]{0,3}[A-Za-z_]*$';
const CLASS = '^[A-Za-z][A-Za-z0-9_.:\\\\]*$';
const PHRASE = '^[A-Za-z][a-z_ -]{0,30}$';
/** Matches the names of codes that say what a program may do or loads, and nothing about a person. */
const PROGRAM_PART = names.ending('permission privilege scope module driver backend engine provider codename klass');
const SETTING_CHOICES = 'format|formatting|language|locale|mode|scheme|status|style|theme|type';
const UUID = WHOLE_UUID.source.slice(1, -1).replace('?:', '');

/** Columns whose name and values follow a standard: what they hold, their names, and the pattern of their values. */
const STANDARDS: readonly (readonly [string, RegExp, string])[] = [
  [
    'language codes',
    names.having('locale language lang'),
    '^[a-z]{2,3}([_-]([A-Za-z]{2}|[0-9]{3}|[Hh]an[st]|[Ll]atn|[Cc]yrl)){0,2}$',
  ],
  ['country or currency codes', names.having('country currency iso'), '^([A-Z]{2,3}|[a-z]{2,3})$'],
  [
    'media types',
    names.having('mime mimetype type'),
    '^(application|audio|font|image|message|multipart|text|video)/[a-z0-9.+-]+$',
  ],
  ['time zones', names.having('time_?zone tz'), TIME_ZONE],
  ['colours', names.having('colou?r'), '^#?([0-9A-Fa-f]{3}){1,2}$'],
  ['version numbers', names.ending('version'), '^v?[0-9]{1,4}([.][0-9]{1,4}){0,2}$'],
  [
    'hash algorithms',
    names.having('(hash|password|digest)_(algo|algorithm|scheme)'),
    '^(argon2(id|i|d)?|bcrypt|scrypt|pbkdf2|md5|sha-?[0-9]{1,3})([$:_-](sha[0-9]{1,3}|[0-9]{1,7})){0,6}$',
  ],
  ['file extensions', names.ending('extension ext'), '^[.]?[a-z][a-z0-9]{1,3}$'],
];

/** Returns the rules that keep the values of a pattern, by preference. */
export function keeping({ column }: Subject, pattern: string, otherwise: MaskRule = HASH): MaskRule[] {
  const when = `${column.quotedName}${column.isArray || column.baseType === 'citext' ? '::text' : ''} ~ '${pattern}'`;
  return [{ kind: 'cases', cases: [{ when, rule: KEEP }], otherwise }, KEEP];
}

/** Recognizes values that are harmless because of their format. */
export function guessStandard(subject: Subject): Guess | undefined {
  const { words, values, role, column, vocabulary } = subject;
  if (column.isArray) return undefined;
  const fits = (pattern: string, shareMin: number): boolean => shareOf(values, matcher(pattern)) >= shareMin;
  const name = /^(code|name|id|key)$/.test(words) ? stemOf(role.words) : words;
  for (const [what, named, pattern] of STANDARDS) {
    const isLikely = values.length === 0 ? what !== 'media types' || /mime|content/.test(name) : fits(pattern, 0.5);
    if (named.test(name) && isLikely) return { rules: keeping(subject, pattern), ...reasonFor(subject, pattern, what) };
  }
  if (/time_?zone/.test(words)) {
    const reason = 'time zones of an unknown form, so all rows get UTC; keep those that the application needs';
    return { rules: [constant('UTC')], reason, risk: seedRisk(subject) };
  }
  if (values.length > 0 && values.every(isTimeZone) && !role.isSensitive)
    return { rules: keeping(subject, TIME_ZONE), ...reasonFor(subject, TIME_ZONE, 'time zones') };
  // The schedule of a medication or a treatment describes a person.
  const cron = role.isSensitive ? undefined : cronPatternOf(subject);
  if (cron !== undefined) return { rules: keeping(subject, cron), ...reasonFor(subject, cron, 'schedules') };
  const stem = /^(.*)_(id|pk)$/.exec(words)?.[1];
  const hasType = role.columnWords.some((each) => each === `${stem}_type` || /content_type(_id)?$/.test(each));
  const key = `^([0-9]{1,9}|${UUID})$`;
  const isKey = hasType
    ? values.length === 0 || fits(key, 0.5)
    : !column.isUnique && vocabulary.namesTable(words) && fits(key, 1);
  if (stem !== undefined && isKey) {
    return { rules: keeping(subject, key), ...reasonFor(subject, key, 'the key of a row in another table') };
  }
  if (/(^|_)(id|uuid|guid|key)$/.test(words) && fits(`^${UUID}$`, 1) && isUuidKey(subject)) {
    return { rules: keeping(subject, `^${UUID}$`), reason: 'UUIDs that identify rows' };
  }
  if (fits(`^${UUID}$`, 1)) return { rules: [HASH], mayBeKey: !isSecretUuid(subject) };
  const path = role.columnWords.includes('depth') ? '^(0[0-9A-Z]{3})+$' : '^[/.,-]?([0-9]{1,7}([/.,-]|$))+$';
  if (/(^|_)(path|ancestry|ids)$/.test(words) && fits(path, 1)) {
    return { rules: keeping(subject, path), reason: 'positions in a tree' };
  }
  return undefined;
}

/** Recognizes values that are harmless because they consist of a program's words. */
export function guessCode(subject: Subject): Guess | undefined {
  const { words, values, role, column, vocabulary, cells, distinctCount, isLinked } = subject;
  if (names.ACTOR.test(words) || distinctCount > DISTINCT_CODES_MAX) return undefined;
  const isClass = names.CLASS.test(words);
  const isPolymorphic = isClass && words.includes('_') && role.columnWords.includes(words.replace(/[^_]+$/, 'id'));
  const isOwnName = /^(name|code|key|id|slug|identifier|label|value)$/.test(words);
  const isSettingKey = namesSetting(subject);
  const isNamed = isSettingKey || names.CODE.test(isOwnName ? role.words : words);
  const keep = (pattern: string, reason: string, risk?: Guess['risk']): Guess => {
    const codes = [...values, ...codesInSchema(subject)].filter(matcher(pattern));
    const listOf = (item: string): string => `^[{](${item},?)*[}]$`;
    const conditions = column.isArray
      ? listsOnly(subject, codes, cells.filter(matcher(listOf(pattern.slice(1, -1)))), listOf)
      : isOneOf(subject, codes);
    return { ...keepingSeen(conditions, HASH), ...(risk ? { reason, risk } : reasonFor(subject, pattern, reason)) };
  };
  if (values.length === 0) {
    const unseen = 'but the sample has none, so they are masked; list those that the application defines';
    if (isPolymorphic || (words === 'type' && !role.isSensitive)) return keep(CLASS, `class names, ${unseen}`);
    return names.STATE.test(words) && !role.isSensitive ? keep(LOWER_CASE, `codes, ${unseen}`) : undefined;
  }
  // The name of a subclass often has a word of its own, as in `HotelBooking`.
  const isSubclass = (value: string): boolean =>
    isClass &&
    /[a-z][A-Z]/.test(value) &&
    names
      .wordsOf(value)
      .split('_')
      .some((word) => vocabulary.knows(word));
  const known = values.filter((value) => vocabulary.knows(value) || isSubclass(value));
  const share = known.length / Math.max(1, values.filter((value) => !/^\d{1,4}$/.test(value)).length);
  // A capitalized word may be a name, so only a column that is named like a code may have one.
  const hasNumbers = values.some((value) => /^\d{1,4}$/.test(value));
  const patterns = [hasNumbers ? LOWER_CASE_OR_NUMBER : LOWER_CASE, LOWER_CASE_PATH, UPPER_CASE];
  if (isNamed && !isOwnName) patterns.push(...(isClass ? [CAMEL_CASE, CLASS] : [ANY_CASE]), PHRASE);
  else if (known.some((value) => /[a-z][A-Z]|::/.test(value))) patterns.push(ANY_CASE);
  const covering = (some: readonly string[], shareMin: number) =>
    patterns.find((pattern) => shareOf(some, matcher(pattern)) >= shareMin);
  const pattern = covering(known, 1) ?? covering(known, 0.7);
  if (isPolymorphic && share > 0) return keep(covering(values, 1) ?? CLASS, 'class names of a polymorphic reference');
  if (role.isSensitive && !(names.STATE.test(words) && share === 1)) return undefined;
  const isRepeated = cells.length >= 2 * values.length;
  if (pattern === undefined) {
    const isState = names.STATE.test(words) && cells.length >= 5 * values.length;
    return isState && covering(values, 1) !== undefined ? listedCodes(subject, known) : undefined;
  }
  // Unknown values of the sample that the pattern matches would be kept too.
  const others = values.filter((value) => /\D/.test(value) && !known.includes(value)).filter(matcher(pattern));
  const strangers = others.length;
  // A table that is not linked to people, and has each value once, is the application's list of its codes.
  const isCatalog =
    (isSettingKey ? role.isStandalone : !isLinked && (column.isUnique || !isRepeated)) ||
    (!role.isOfPeople && PROGRAM_PART.test(isOwnName ? role.words : words));
  const keepWithStrangers = (reason: string): Guess =>
    isCatalog && !hasRareValue(subject, others, known)
      ? keep(pattern, reason, 'exposure')
      : listedCodes(subject, known);
  if (isNamed && share >= (role.isOfPeople ? 0.7 : 0.5)) {
    return strangers === 0 ? keep(pattern, 'codes') : keepWithStrangers('kept as codes, but some words are unknown');
  }
  if (share < 0.7 || names.FREE_TEXT.test(words) || /(^|_)(slug|tag|label)s?$/.test(isOwnName ? role.words : words)) {
    return undefined;
  }
  const hasDefault = column.defaults.some((each) => /^'[A-Za-z][\w.:-]*'::/.test(each));
  const isCompound = shareOf(known, (value) => /[a-z][_.:A-Z]/.test(value)) >= 0.2;
  if (strangers === 0 && (hasDefault || (isCompound && isRepeated))) return keep(pattern, 'codes');
  if (words !== 'slug' && (hasDefault || isCompound || (isRepeated && strangers === 0))) {
    return keepWithStrangers('kept, because the values look like codes; mask it if users can choose them');
  }
  return undefined;
}

/** Asks for a review if the pattern misses some values of the sample. The application may need those too. */
function reasonFor(subject: Subject, pattern: string, what: string): Pick<Guess, 'reason' | 'risk'> {
  if (subject.values.every(matcher(pattern))) return { reason: what };
  const reason = `${what}, but some values have another form, and are masked; add those that the application defines`;
  return { reason, risk: seedRisk(subject) };
}

function namesSetting({ words, role }: Subject): boolean {
  return names.SETTING_KEY.test(words) && role.columnWords.some((each) => names.SETTING_VALUE.test(each));
}

/** Keeps the codes that have known words. Others become one of those if possible, or all rows get the default. */
function listedCodes(subject: Subject, known: readonly string[]): Guess {
  const { column } = subject;
  const usual = defaultOf(subject);
  const listed = [...new Set([...codesInSchema(subject), ...known.filter((value) => isQuotable(subject, value))])]
    .slice(0, LISTED_CODES_MAX)
    .sort();
  const choices = `(${[...listed, '[0-9]{1,4}'].join('|').replaceAll('.', '[.]')})`;
  const pattern = column.isArray ? `^[{](${choices},?)*[}]$` : `^${choices}$`;
  // An unknown default among kept codes would show which rows have it.
  const isUsable = usual !== undefined && (listed.includes(usual) || /^\d{1,4}$/.test(usual));
  const valid = column.isArray ? '{}' : isUsable ? usual : mostCommon(subject, listed);
  // Under the name of another setting, a row would replace that setting's value.
  const staysDistinct = isConstrained(subject) || namesSetting(subject);
  if (valid === undefined && usual !== undefined && !staysDistinct) {
    const reason = 'unknown codes, so all rows get the default; keep those that the application defines';
    return { rules: [constant(usual), HASH], reason, risk: 'application' };
  }
  const others = [...(valid === undefined || staysDistinct ? [] : [constant(valid)]), HASH];
  return {
    rules: [...others.map((otherwise) => keeping(subject, pattern, otherwise)[0]!), HASH],
    reason: 'codes, but unknown values are replaced; add those that the application defines',
    risk: 'application',
  };
}

/** Returns true if one of `others` is much rarer than a usual code. Someone may have typed it. */
function hasRareValue({ cells, column }: Subject, others: readonly string[], known: readonly string[]): boolean {
  const groups = Map.groupBy(column.isArray ? cells.flatMap((cell) => cell.split(/[{}",]/)) : cells, (cell) => cell);
  const countOf = (value: string): number => groups.get(value)?.length ?? 0;
  const usual = known.map(countOf).sort((a, b) => a - b)[Math.floor(known.length / 2)] ?? 0;
  return others.some((value) => countOf(value) * 3 <= usual);
}

/**
 * Finds the values that list the schema's own tables or columns, such as the columns of a report, in YAML, in JSON or
 * with commas. Returns their number, and a pattern for any list of the same names, which only Postgres can evaluate.
 */
export function schemaLists({ values, vocabulary }: Subject, isKnown: (name: string) => boolean) {
  const lists = values
    .filter((value) => /^(---|\[)|,/.test(value))
    .map((value) => value.split(/[[\]\s",:-]+/).filter((item) => item !== ''))
    .filter((items) => items.every((item) => /^[A-Za-z]\w*$/.test(item) && isKnown(item)))
    .filter((items) => items.length === 0 || shareOf(items, (item) => vocabulary.isSchemaName(item)) >= 0.5);
  const items = [...new Set(lists.flat())].sort().slice(0, LISTED_CODES_MAX);
  return items.length === 0 ? undefined : { count: lists.length, pattern: `^([][\\s",:-]|${items.join('|')})*$` };
}

/** Drafts the value of a setting. It keeps switches, lists of columns, and the sampled choices of some settings. */
export function settingRules(subject: Subject): MaskRule[] {
  const { role, column, vocabulary } = subject;
  const key = role.columns.find((each) => each !== column && names.SETTING_KEY.test(names.wordsOf(each.name)));
  if (key === undefined) return [SCRAMBLE];
  const [name, value] = [`${key.quotedName}::text`, column.quotedName];
  const choices = subject.cellsWhere(key, new RegExp(`(${SETTING_CHOICES})$`, 'i')).filter(matcher(LOWER_CASE));
  const whens = [
    `${value} ~ '^([0-9]{1,3}|true|false|yes|no|on|off)$'`,
    ...isOneOf(subject, choices).map((isSeen) => `${name} ~* '(${SETTING_CHOICES})$' AND ${isSeen}`),
    `${name} ~* 'version$' AND ${value} ~ '^v?[0-9]{1,4}([.][0-9]{1,4}){0,3}$'`,
  ];
  const lists = schemaLists(subject, (each) => vocabulary.knowsAll(each));
  if (lists !== undefined) whens.push(`${value} ~ '${lists.pattern}'`);
  return [{ kind: 'cases', cases: whens.map((when) => ({ when, rule: KEEP })), otherwise: SCRAMBLE }, SCRAMBLE];
}

function matcher(pattern: string): (value: string) => boolean {
  const expression = new RegExp(pattern);
  return (value) => value.length <= 200 && expression.test(value);
}
