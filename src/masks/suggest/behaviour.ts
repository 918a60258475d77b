/**
 * Recognizes the texts by which an application selects its behaviour: types, providers, routes, schedules, references
 * to rows, and names that its code or configuration repeats. A mask on one of them breaks pages without any error in
 * the copy, so a draft never chooses it silently.
 */
import * as names from '../core/column-names.ts';
import { UUID } from '../values/scalar-mask.ts';
import { hasPersonalName, isSensitiveName } from './attributes.ts';
import { type Drafted, hasKeep } from './joins.ts';
import { kindOfValues, shareOf } from './sampled-values.ts';
import { cronPatternOf, isRecurrence, isTimeZone } from './schedules.ts';
import { isOneOf, keepingSeen, textOf } from './seen-codes.ts';
import { type Guess, HASH, LOOKUP_ROWS_MAX, type Subject, TEXT_TYPE } from './subject.ts';

const PROGRAM_PARTS = names.ending(`adapter app application callback carrier command component connector controller
  discriminator dtype feature field flavou?r func function gateway handler hook integration job plugin processor realm
  renderer resource route service table task transport trigger variant view widget worker workflow
  binding broker consumer exchange routing stream topic vhost cadence cron crontab recurrence rrule schedule
  time_?zone tz tzid calendar charset collation culture`);
/** Matches a locale with a region, and a routing pattern such as `orders.*.eu`. */
const SELECTOR_VALUE = /^[a-z]{2}[_-][A-Z]{2}([.@][\w-]{1,12})?$|^(?=.*[*#])([\w-]+|[*#])(\.([\w-]+|[*#]))+$/;
/** Matches `sale.order,12`, `User:12` and `gid://shop/User/12`, in JavaScript and in Postgres. */
const REFERENCE = `^([A-Za-z].*[A-Za-z])[,:#/](?:-?[0-9]{1,9}|${UUID.source.slice(1, -1)})$`;
const REFERENCE_LENGTH_MAX = 200;
const DIGEST = /^(.+)_(hash|digest|md_5|sha(_\d+)?)$/;
const OWN_NAME = /^(name|code|key|id|slug|identifier)$/;
/** Matches digests, UUIDs, numbers, dates and empty documents. */
const NO_NAME = /^[\da-f-]{16,}$|^\P{L}+$/iu;
const PERSONAL_KINDS = /^(email|name|first_name|last_name|username|phone|address|city|ip|url)$/;

/** Keeps the references whose model the sample has, and is named like a table. */
export function guessReference(subject: Subject): Guess | undefined {
  const { column, values, vocabulary } = subject;
  if (column.isArray || isSensitiveName(subject)) return undefined;
  const models = values
    .flatMap((value) => modelOf(value) ?? [])
    .filter((model) => vocabulary.namesTable(`${names.wordsOf(model)}_id`));
  if (models.length === 0 || models.length < values.length / 2) return undefined;
  return {
    ...keepingSeen(isOneOf(subject, models, `substring(${textOf(subject)}, '${REFERENCE}')`), HASH),
    reason: 'kept, because the values refer to rows of other tables; mask it if the numbers are not their keys',
    risk: 'exposure',
  };
}

/** Returns true if the column's name or values suggest that the application interprets them. */
export function selectsBehaviour(subject: Subject): boolean {
  const { column, words, values, role, vocabulary, isSeeded } = subject;
  if (!TEXT_TYPE.test(column.baseType) || values.length === 0 || isSeeded || isSensitiveName(subject)) return false;
  if (kindOfValues(values) !== undefined) return false;
  if (isSelectorName(OWN_NAME.test(words) ? role.words : words) || cronPatternOf(subject) !== undefined) return true;
  if (shareOf(values, (value) => SELECTOR_VALUE.test(value) || isRecurrence(value) || isTimeZone(value)) >= 0.5)
    return true;
  const isEntered = [names.ACTOR, names.FREE_TEXT].some((pattern) => pattern.test(words));
  if (isEntered || PERSONAL_KINDS.test(names.kindOfName(role.words, words) ?? '')) return false;
  const isCode = (value: string): boolean => /^[A-Za-z][\w.:/\\-]*$/.test(value) && vocabulary.knowsAll(value);
  const isClass = (value: string): boolean => /^\w+((::|\\)\w+)+$|^[a-z]\w*(\.\w+)*\.[A-Z][a-z]\w*$/.test(value);
  return shareOf(values, (value) => isCode(value) || isClass(value) || modelOf(value) !== undefined) >= 0.5;
}

/**
 * Returns true if the schema or the repetitions suggest that the application finds rows by values that it knows in
 * advance. The words of such a name are unknown, so only a short list of values, about no person, counts.
 */
export function isLookedUp(subject: Subject): boolean {
  const { column, words, values, cells, role, vocabulary, isIndexed, distinctCount, isSeeded } = subject;
  if (!TEXT_TYPE.test(column.baseType) || values.length === 0 || isSeeded || role.isSensitive) return false;
  if (isSensitiveName(subject) || hasPersonalName(subject)) return false;
  if ((kindOfValues(values) ?? names.kindOfName(role.words, words)) !== undefined) return false;
  if ([names.ACTOR, names.FREE_TEXT, names.SECRET].some((pattern) => pattern.test(words))) return false;
  if (names.SETTING_VALUE.test(words)) return names.SETTINGS.test(role.words);
  if (role.columnWords.some((each) => DIGEST.exec(each)?.[1] === words)) return true;
  if (shareOf(values, (value) => NO_NAME.test(value)) >= 0.5) return false;
  const filled = cells.filter((cell) => cell.trim() !== '');
  // A column with many values can have a special one in most rows, such as `default`.
  const isWord = !values.some((value) => /\s/.test(value));
  if (isWord && shareOf(filled, (cell) => vocabulary.knowsAll(cell)) >= 0.5) return true;
  if (distinctCount > LOOKUP_ROWS_MAX) return false;
  const repetitions = filled.length / values.length;
  if (!OWN_NAME.test(words)) return isWord && repetitions >= (isIndexed ? 2 : 3);
  if (repetitions >= 2 || (words === 'name' && column.isUnique)) return true;
  return isIndexed && role.isStandalone && !names.SECRET.test(role.words);
}

/** Returns true for the name of a column or key such as `provider`, `handler_class` or `gateway_code`. */
export function isSelectorName(words: string): boolean {
  const stem = words.replace(/_(name|code|key|slug|identifier|expr|expression|pattern|spec)$/, '');
  return [names.CODE, names.CLASS, PROGRAM_PARTS].some((pattern) => pattern.test(stem));
}

/**
 * Marks the digests of a table's other columns: one such as `name_hash`, or a unique one that can cover the whole row.
 * An application that computes one finds no masked row by it.
 */
export function markDigests(table: readonly Drafted[]): void {
  for (const each of table) {
    const stem = DIGEST.exec(names.wordsOf(each.column.name))?.[1];
    if (stem === undefined || names.SECRET.test(stem) || each.length === 0) continue;
    const named = table.find(({ column }) => names.wordsOf(column.name) === stem)?.column.name;
    const isOfRow = each.column.isUnique && !names.SECRET.test(names.wordsOf(each.table.name));
    if ((named === undefined && !isOfRow) || each.risk !== undefined || hasKeep(each.rule)) continue;
    const original = named ?? 'the columns that it covers';
    each.reason = `masked, but the application may find rows by this digest; keep it only if you keep ${original}`;
    each.risk = 'application';
  }
}

function modelOf(value: string): string | undefined {
  if (value.length > REFERENCE_LENGTH_MAX || /\s|@|^https?:/.test(value)) return undefined;
  return new RegExp(REFERENCE).exec(value)?.[1];
}
