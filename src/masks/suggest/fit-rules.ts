/** Chooses among the rules of a guess. Postgres tries each on the sample, against the column's type and checks. */
import { randomUUID } from 'node:crypto';
import type { Client } from 'pg';
import type { MaskRule } from '../../api/masks/rules.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf, withoutValues } from '../core/sessions.ts';
import { ruleMisfit } from '../plan/mask-plan.ts';
import { isComputed, valueMask } from '../values/value-mask.ts';
import { blanks } from './attributes.ts';
import { type ColumnEvidence, spread, stringsOf } from './evidence.ts';
import { constant, NUMBER_TYPE, SCRAMBLE, TEXT_TYPE } from './subject.ts';

const TRIED_VALUES_MAX = 200;
const TRIED_CONSTANTS_MAX = 12;
/** Matches a check of a number's sign, which `hash` keeps. */
const SIGN_CHECK = /^\(*\S+ (>=?|<>) \(?0(\.0*)?\)?(::[\w ]+)?\)*$/;
const TRIAL_SECRET = randomUUID();

/** Returns the first rule that fits. If none does, a mask falls back to any rule that removes the values. */
export async function firstFitting(
  source: Client,
  evidence: ColumnEvidence,
  rules: readonly MaskRule[],
  isPhone = false,
): Promise<MaskRule | undefined> {
  const isText = TEXT_TYPE.test(evidence.column.baseType);
  const fallbacks = [...(isText ? [SCRAMBLE] : []), ...blanks(evidence), ...constantsOf(evidence).map(constant)];
  const rank = (rule: MaskRule): number => Number(isPhone && !evidence.column.isUnique && makesCallableNumbers(rule));
  for (const rule of [...rules, ...fallbacks].toSorted((a, b) => rank(a) - rank(b)))
    if (await fits(source, evidence, rule)) return rule;
  return undefined;
}

/** Returns true if the rule would turn a telephone number into that of a stranger. */
export function makesCallableNumbers({ kind }: MaskRule): boolean {
  return kind === 'hash' || kind === 'scramble';
}

async function fits(source: Client, evidence: ColumnEvidence, rule: MaskRule): Promise<boolean> {
  const { column, checks, cells, isReferenced } = evidence;
  if (rule.kind === 'keep') return true;
  if (rule.kind === 'cases') return !isReferenced && fits(source, evidence, rule.otherwise);
  if (ruleMisfit(rule, column, column) !== undefined) return false;
  if (rule.kind === 'sql') return true;
  if (rule.kind === 'null') {
    const isTested = checks.some(({ expression, columns }) => columns.length > 1 && /NULL|nulls\(/.test(expression));
    return !isReferenced && !isTested && (await accepts(source, evidence, [null]));
  }
  if (rule.kind === 'constant') return !column.isUnique && (await accepts(source, evidence, [rule.value], true));
  const own = checks.filter(({ columns }) => columns.length === 1);
  if (own.length === 0 || !isComputed(rule)) return true;
  // A sample can pass a range by chance, and a later row would then stop a refresh.
  if (NUMBER_TYPE.test(column.baseType) && !column.isUnique) {
    if (!own.every(({ expression }) => SIGN_CHECK.test(expression))) return false;
  }
  let masked: string[];
  try {
    masked = spread([...new Set(cells)], TRIED_VALUES_MAX).map(valueMask(rule, column, TRIAL_SECRET));
  } catch {
    // The sample has cut a long array or document.
    return true;
  }
  return accepts(source, evidence, masked);
}

/** Returns values that may satisfy a column's checks: their own constants, and some neutral ones. */
function constantsOf({ column, checks, labels }: ColumnEvidence): string[] {
  if (labels !== undefined) return labels.slice(0, 1);
  const text = checks.map(({ expression }) => expression).join(' ');
  if (TEXT_TYPE.test(column.baseType)) {
    const lengths = (text.match(/\d+/g) ?? []).map(Number).filter((length) => length <= 64);
    const repeated = [1, ...lengths].flatMap((length) => ['0', 'a', 'A'].map((each) => each.repeat(length)));
    return ['', ...repeated].slice(0, TRIED_CONSTANTS_MAX);
  }
  if (!NUMBER_TYPE.test(column.baseType)) return [];
  const bounds = [...stringsOf(text), ...(text.match(/\b\d+(\.\d+)?/g) ?? [])].map(Number).filter(Number.isFinite);
  return bounds.flatMap((bound) => [String(bound), String(bound + 1)]).slice(0, TRIED_CONSTANTS_MAX);
}

/** Returns true if the values pass the checks of the column alone, and of its domain. They are no original values. */
async function accepts(
  source: Client,
  { column, checks }: ColumnEvidence,
  values: readonly (string | null)[],
  mustCast = false,
): Promise<boolean> {
  if (checks.length === 0 && !mustCast) return true;
  const own = checks.filter(({ columns, isOfDomain }) => columns.length === 1 && !isOfDomain);
  const conditions = own.map(({ expression }) => ` AND (${expression}) IS NOT FALSE`).join('');
  const name = quoteName(column.name);
  const text = `SELECT bool_and(num_nulls(${name}) >= 0${conditions}) IS NOT FALSE AS "isValid"
    FROM (SELECT value::${column.type} AS ${name} FROM unnest($1::text[]) AS value OFFSET 0) AS tried`;
  let isValid = false;
  await rejectionOf(source, async () => {
    ({ isValid } = (await source.query<{ isValid: boolean }>(text, [values])).rows[0]!);
  }).catch((error: unknown) => {
    throw withoutValues(error, `the checks of column ${column.name}`);
  });
  return isValid;
}
