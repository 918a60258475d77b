/**
 * Keeps the values of masked columns out of the schema. A default, check, view, function, index predicate, partition
 * bound or enum label can quote one. Defaults are masked. Other definitions cannot be changed, so they stop the copy.
 */
import type { Client } from 'pg';
import { alternativesOf } from '../../api/masks/rules.ts';
import { StrataError } from '../../base/errors.ts';
import { arrayLiteral, literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { withoutValues } from '../core/sessions.ts';
import { keyOf, nameOf } from '../plan/catalog.ts';
import { type ColumnPlan, type DatabasePlan, isMask, maskedValue } from '../plan/mask-plan.ts';
import { isSeedValue } from '../plan/seed-plan.ts';
import { type Entry, labelOf } from './dump-entries.ts';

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
const UNSEARCHED_TYPES = ['json', 'jsonb', 'bytea', 'bool'];
const FOUND_ROWS_MAX = 100;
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

/** Throws if one of `entries` quotes a value of a masked column. Texts that are in `known` entries are not searched. */
export async function rejectQuotedValues(
  source: Client,
  plan: DatabasePlan,
  entries: readonly Entry[],
  known: readonly Entry[],
): Promise<void> {
  const isReviewed = (entry: Entry): boolean => plan.rules.reviewedObjects?.includes(labelOf(entry)) === true;
  const old = new Set(known.filter((entry) => !isReviewed(entry)).flatMap(textsOf));
  const quoting = Map.groupBy(
    entries.flatMap((entry) => (isReviewed(entry) ? [] : textsOf(entry).map((text) => ({ text, entry })))),
    ({ text }) => text,
  );
  const texts = [...quoting.keys()].filter((text) => !old.has(text));
  if (texts.length === 0) return;
  const found = new Map<string, string>();
  for (const { table, columns } of plan.tables) {
    // Skip columns with the `shift` rule. A date identifies no person, and partition bounds would always match some
    // value.
    const searched = columns.filter(
      ({ rule, column }) => isMask(rule) && rule.kind !== 'shift' && !UNSEARCHED_TYPES.includes(column.baseType),
    );
    if (searched.length === 0) continue;
    const matches = searched.map((each) => matchOf(each, `ANY (${arrayLiteral(texts)}::text[])`));
    const text = `SELECT DISTINCT ${matches.join(', ')} FROM ${ownRows(table)}
      WHERE coalesce(${matches.join(', ')}) IS NOT NULL LIMIT ${FOUND_ROWS_MAX}`;
    const { rows } = await source.query<(string | null)[]>({ text, rowMode: 'array' }).catch((error: unknown) => {
      throw withoutValues(error, `table ${nameOf(table)}`);
    });
    for (const [at, value] of rows.flatMap((row) => [...row.entries()])) {
      for (const { entry } of value === null || isSeedValue(searched[at]!, value) ? [] : (quoting.get(value) ?? [])) {
        found.set(labelOf(entry), `${nameOf(table)}.${searched[at]!.column.name}`);
      }
    }
  }
  if (found.size === 0) return;
  const lines = [...found].slice(0, LISTED_OBJECTS_MAX).map(([label, column]) => {
    const hint = 'change it in the source, or list it among the reviewed objects of the rules';
    return `the definition of "${label}" in database ${plan.rules.name} quotes a value of ${column}: ${hint}`;
  });
  throw new StrataError('conflict', lines.join('\n'));
}

export function maskedDefault(plan: ColumnPlan, expression: string, secret: string): string | undefined {
  // A default belongs to no row, so a conditional rule masks it with its last mask.
  const rule = alternativesOf(plan.rule).findLast(isMask);
  const [, quoted, number] = CONSTANT.exec(expression) ?? [];
  const value = quoted?.replaceAll("''", "'") ?? number;
  if (value === undefined || !isMask(rule) || rule.kind === 'shift' || !isTelling(value)) return undefined;
  if (isSeedValue(plan, value)) return undefined;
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
function textsOf({ kind, definition }: Entry): string[] {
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
  return [...new Set(texts)].filter((text) => isTelling(text) && text.length <= TEXT_LENGTH_MAX);
}

function isTelling(text: string): boolean {
  return text.length >= (/^[\d.-]+$/.test(text) ? DIGITS_MIN : TEXT_LENGTH_MIN);
}

function escaped(text: string): string {
  return text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');
}
