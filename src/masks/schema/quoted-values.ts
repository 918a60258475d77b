/**
 * Keeps the values of masked columns out of the schema. A default, check, view, function, index predicate, partition
 * bound or enum label can quote one. Defaults are masked. Other definitions cannot be changed, so they stop the copy.
 */
import { createHmac } from 'node:crypto';
import type { Client } from 'pg';
import type { MaskJob } from '../../api/masker/masker.ts';
import { alternativesOf, finalRulesOf, PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { StrataError } from '../../base/errors.ts';
import { arrayLiteral, literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { withoutValues } from '../core/sessions.ts';
import { blankTest } from '../plan/blanks.ts';
import { keepsValue } from '../plan/cases.ts';
import { keyOf, nameOf } from '../plan/catalog.ts';
import { type ColumnPlan, type DatabasePlan, isMask, maskedValue } from '../plan/mask-plan.ts';
import { isSeedValue } from '../plan/seed-plan.ts';
import { uncheckedTest } from '../plan/reviewed-columns.ts';
import { changedDefaults, mentions } from '../plan/rule-changes.ts';
import { isShift } from '../values/value-mask.ts';
import { type Entry, labelOf } from './dump-entries.ts';
import { areCategories, isCommon, isLabel, isProse, looksPersonal } from '../core/harmless-texts.ts';

/**
 * The minimum length of a text and of a number to search for. Shorter ones match some value by chance, and identify no
 * person.
 */
const [TEXT_LENGTH_MIN, DIGITS_MIN] = [6, 9];
const TEXT_LENGTH_MAX = 1000;
const CONSTANT = /^(?:'([^']*(?:''[^']*)*)'::[^'()|]+(?:\([\d,]+\)[^'()|]*)?|(\d+))$/;
const STRING = /'([^']*(?:''[^']*)*)'(?!')/g;
/** Matches e-mail addresses and long numbers, which may also stand in comments and patterns. */
const UNQUOTED = /(?<![\w.+-])[\w.+-]+@[\w-]+(?:\.[\w-]+)+|\d+/g;
/** Zeros identify nobody, and a default of zeros can be its own mask. */
const ZEROS = /^0+$/;
const UNSEARCHED_TYPES = ['json', 'jsonb', 'bytea', 'bool'];
const NAMING_KINDS: readonly string[] = PLAUSIBLE_KINDS.filter((kind) => kind !== 'text');
const DECLARATION = /^(?:TABLE|TYPE|DOMAIN|DEFAULT|CHECK CONSTRAINT)$/;
const LISTED_OBJECTS_MAX = 20;

/** Replaces the constant defaults of masked columns with their masks. */
export function withMaskedDefaults(entries: readonly Entry[], plan: DatabasePlan, secret: string): Entry[] {
  if (plan.rules.defaults === 'keep') return [...entries];
  const tables = new Map(plan.tables.flatMap((each) => each.table.tree.map((part) => [keyOf(part), each] as const)));
  const byKey = new Map(entries.map((entry) => [entry.key, entry]));
  return entries.map((entry) => {
    const candidates = entry.kind === 'DEFAULT' ? entry.needs.map((key) => byKey.get(key)) : [entry];
    const table = candidates.find((each) => each?.kind === 'TABLE');
    if (table === undefined) return entry;
    let { definition } = entry;
    for (const each of tables.get(keyOf(table))?.columns ?? []) {
      const { quotedName, defaults } = each.column;
      for (const expression of defaults) {
        const masked = maskedDefault(each, expression, secret);
        if (masked === undefined) continue;
        const start = `((?:\\n    |ALTER COLUMN )${escaped(quotedName)} (?:.*? )?DEFAULT )`;
        const pattern = new RegExp(`${start}${escaped(expression)}(?=[ ,;\\n])`);
        definition = definition.replace(pattern, (_, before: string) => before + masked);
      }
    }
    return { ...entry, definition };
  });
}

/** What was accepted before a search. */
export interface Accepted {
  /** The definitions that the masked branch has. A full copy has none, but has the job's hashes of their texts. */
  readonly known: readonly Entry[];
  readonly job: Omit<MaskJob, 'maskVersion'>;
  /** Further texts that need no search. */
  readonly harmless: readonly string[];
}

/** Returns the hashes of the texts in a schema that has passed `rejectQuotedValues`. */
export function acceptedTextsOf(entries: readonly Entry[], plan: DatabasePlan, secret: string): string[] {
  const texts = new Set(entries.flatMap((entry) => (isReviewed(plan, entry) ? [] : textsOf(entry))));
  return [...texts].map((text) => hashOf(text, secret)).sort();
}

/**
 * Returns the unchanged defaults of columns that were hidden and are now kept. Their rows show these values too, and a
 * search would read every masked table.
 */
export function keptDefaults(before: DatabasePlan, after: DatabasePlan): string[] {
  const old = new Set(before.tables.flatMap(({ table }) => table.columns.flatMap(({ defaults }) => defaults)));
  return changedDefaults(before, after)
    .flatMap(({ rule, column }) => (isMask(rule) ? [] : column.defaults.filter((sql) => old.has(sql))))
    .flatMap((definition) => textsOf({ kind: 'DEFAULT', definition }))
    .filter((text) => !looksPersonal(text));
}

/** Throws if one of `entries` quotes a value of a masked column. */
export async function rejectQuotedValues(
  source: Client,
  plan: DatabasePlan,
  entries: readonly Entry[],
  accepted: Accepted,
): Promise<void> {
  const found = await quotedColumns(source, plan, entries, accepted);
  if (found.size === 0) return;
  const lines = [...found].slice(0, LISTED_OBJECTS_MAX).map(([label, column]) => {
    const hint = 'change it in the source, or list it among the reviewed objects of the rules';
    return `the definition of "${label}" in database ${plan.rules.name} quotes a value of ${column}: ${hint}`;
  });
  throw new StrataError('conflict', lines.join('\n'));
}

/**
 * Returns the masked columns whose values `entries` quote, by the entries' labels. A text that was accepted is searched
 * again only in the columns whose rules have changed, so rows that arrive later cannot stop a copy.
 */
export async function quotedColumns(
  source: Client,
  plan: DatabasePlan,
  entries: readonly Entry[],
  { known, job, harmless }: Accepted,
): Promise<Map<string, string>> {
  const database = plan.rules.name;
  const old = new Set([...known.filter((entry) => !isReviewed(plan, entry)).flatMap(textsOf), ...harmless]);
  const quoting = Map.groupBy(
    entries.flatMap((entry) => (isReviewed(plan, entry) ? [] : textsOf(entry).map((text) => ({ text, entry })))),
    ({ text }) => text,
  );
  const all = [...quoting.keys()].filter((text) => !old.has(text));
  if (all.length === 0) return new Map();
  const accepted = new Set(job.acceptedTexts?.[database]);
  const fresh = all.filter((text) => !accepted.has(hashOf(text, job.secret)));
  const [isUnchecked, isBlank] = [uncheckedTest(job, database), blankTest(plan)];
  const maskedNames = plan.tables.flatMap(({ table, columns }) =>
    columns.flatMap(({ rule, column }) => (isMask(rule) && !isBlank(table, column) ? column.name : [])),
  );
  /** Returns true for a label that no definition uses beside a masked column. */
  const isUnrelatedLabel = (text: string): boolean =>
    isLabel(text) &&
    quoting
      .get(text)!
      .flatMap(({ entry }) => entry.definition.split('\n').filter((line) => line.includes(text)))
      .every((line) => !maskedNames.some((name) => mentions(line, name)));
  const found = new Map<string, string>();
  for (const { table, columns } of plan.tables) {
    // Skip shifted dates, and those of a partition key. A date identifies no person, and bounds would match some value.
    const searched = columns
      .filter(
        ({ rule, column }) =>
          finalRulesOf(rule).some((each) => isMask(each) && !isShift(each, column)) &&
          !(column.isPartitionKey && /^(?:date|timestamp)/.test(column.baseType)) &&
          !UNSEARCHED_TYPES.includes(column.baseType),
      )
      .map((each) => ({ ...each, texts: isUnchecked(table, each.column) ? all : fresh }))
      .filter(({ texts }) => texts.length > 0);
    if (searched.length === 0) continue;
    const read = async (text: string): Promise<(string | null)[][]> => {
      const { rows } = await source.query<(string | null)[]>({ text, rowMode: 'array' }).catch((error: unknown) => {
        throw withoutValues(error, `table ${nameOf(table)}`);
      });
      return rows;
    };
    const matches = searched.map((each) => matchOf(each, `ANY (${arrayLiteral(each.texts)}::text[])`));
    // Do not limit the matches, because coincidences could then hide a real one.
    const rows = await read(`SELECT DISTINCT ${matches.join(', ')} FROM ${ownRows(table)}
      WHERE coalesce(${matches.join(', ')}) IS NOT NULL`);
    for (const [at, { column, rule }] of searched.entries()) {
      const matched = new Set(
        rows.flatMap((row) => row[at] ?? []).filter((value) => !isSeedValue(searched[at]!, value)),
      );
      if (matched.size === 0) continue;
      const name = quoteName(column.name);
      const sample = `SELECT left(${name}::text, 200) FROM ${ownRows(table)} WHERE ${name}::text <> '' LIMIT 100`;
      // A blanked column has the labels of its own checks, and a customer can type any label into a text.
      const hasLabels =
        isBlank(table, column) ||
        (!finalRulesOf(rule).some(({ kind }) => NAMING_KINDS.includes(kind)) &&
          !column.isPartitionKey &&
          !column.isArray &&
          isProse((await read(sample)).flat() as string[]));
      // An enum or a check that lists diagnoses names no person. Only the rows would say who has which.
      const isCategory = ['null', 'constant', 'sql'].includes(rule.kind) && areCategories(column.name, [...matched]);
      for (const value of matched) {
        if (keepsValue(rule, column, value)) continue;
        const users = quoting.get(value) ?? [];
        const isDeclared = users.some(({ entry }) => DECLARATION.test(entry.kind));
        // A single label says what every row has.
        const isOneOfMany = users.every(({ entry }) => (entry.definition.match(STRING)?.length ?? 0) > 1);
        if (isCategory && isDeclared && isOneOfMany && isLabel(value)) continue;
        if (hasLabels && (isDeclared || !isBlank(table, column)) && isUnrelatedLabel(value)) continue;
        for (const { entry } of users) found.set(labelOf(entry), `${nameOf(table)}.${column.name}`);
      }
    }
  }
  return found;
}

export function maskedDefault(plan: ColumnPlan, expression: string, secret: string): string | undefined {
  // A default belongs to no row, so a conditional rule masks it with its last mask.
  const rule = alternativesOf(plan.rule).findLast(isMask);
  const [, quoted, number] = CONSTANT.exec(expression) ?? [];
  const value = quoted?.replaceAll("''", "'") ?? number;
  if (value === undefined || !isMask(rule) || isShift(rule, plan.column) || !isTelling(value)) return undefined;
  if (isSeedValue(plan, value) || keepsValue(plan.rule, plan.column, value)) return undefined;
  return literal(maskedValue({ ...plan, rule }, value, secret) ?? null);
}

/** Returns SQL for the column's value if it is one of `texts`. A constant that the rule itself writes is no secret. */
function matchOf({ column, rule }: ColumnPlan, texts: string): string {
  const name = quoteName(column.name);
  if (column.isArray) return `(SELECT min(value) FROM unnest(${name}::text[]) AS value WHERE value = ${texts})`;
  const match = `CASE WHEN ${name}::text COLLATE "C" = ${texts} THEN ${name}::text END`;
  return rule.kind === 'constant' ? `nullif(${match}, ${literal(rule.value)})` : match;
}

/** Returns the parts of a definition that could be values. */
function textsOf({ kind, definition }: Pick<Entry, 'kind' | 'definition'>): string[] {
  if (kind === 'SEQUENCE') return [];
  const sql = definition.replace(/'[^']*'::regclass/g, '');
  const strings = Array.from(sql.matchAll(STRING), ([, text]) => text!.replaceAll("''", "'"));
  const texts = [
    ...strings,
    ...strings.flatMap((text) => text.split(/['"{},%]/)),
    // An apostrophe in a comment of a function's body misaligns the strings that follow.
    ...(/^(?:FUNCTION|PROCEDURE)$/.test(kind) ? sql.split("'").filter((text) => !text.includes('\n')) : []),
    ...(sql.match(UNQUOTED) ?? []),
  ];
  return [...new Set(texts)].filter(
    (text) => isTelling(text) && text.length <= TEXT_LENGTH_MAX && !isCommon(text) && !ZEROS.test(text),
  );
}

function isReviewed({ rules }: DatabasePlan, entry: Entry): boolean {
  return rules.reviewedObjects?.includes(labelOf(entry)) === true;
}

function hashOf(text: string, secret: string): string {
  return createHmac('sha256', secret).update(`accepted text ${text}`).digest('base64url').slice(0, 16);
}

function isTelling(text: string): boolean {
  return text.length >= (/^[\d.-]+$/.test(text) ? DIGITS_MIN : TEXT_LENGTH_MIN);
}

function escaped(text: string): string {
  return text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');
}
