/**
 * Plans the rules that depend on more than the column's value. For a conditional rule, the source chooses the case, and
 * sends "N:VALUE", where N is the position of the row's rule in `alternativesOf`. The worker then applies that rule.
 */
import type { Client } from 'pg';
import type { MaskRule } from '../../api/masks/rules.ts';
import { digestOf, literal } from '../../postgres/sql-text.ts';
import type { Column, Relation } from './catalog.ts';
import { analyzeCondition } from './conditions.ts';

/** Returns true if the rule has SQL that reads the row, so that equal values can get different results. */
export function readsRow({ kind }: MaskRule): boolean {
  return kind === 'sql' || kind === 'cases';
}

/**
 * Returns true if the rule keeps a short value in any row, because one of its first cases is `keep` for a list of
 * values or digests, or for a pattern, as a draft writes them.
 */
export function keepsValue(rule: MaskRule, { quotedName }: Column, value: string): boolean {
  if (rule.kind !== 'cases' || !/^[ -~]{1,64}$/.test(value)) return false;
  const masking = rule.cases.findIndex((each) => each.rule.kind !== 'keep');
  const lists = (when: string, expression: string, item: string): boolean => {
    const items = when.startsWith(`${expression} IN (`) ? when.slice(`${expression} IN (`.length, -1).split(', ') : [];
    return items.every((each) => /^E?'[^']*'$/.test(each)) && items.includes(literal(item));
  };
  return rule.cases
    .slice(0, masking < 0 ? undefined : masking)
    .some(
      ({ when }) =>
        matchesPattern(when, `${quotedName} ~ '`, value) ||
        [quotedName, `${quotedName}::text`].some(
          (name) => lists(when, name, value) || lists(when, listedDigest(name), digestOf(value)),
        ),
    );
}

/** Returns SQL for `digestOf` a text. Users read it in a draft, so it is shorter than `digestSql`. */
export function listedDigest(text: string): string {
  return `left(encode(sha256(convert_to(${text}, 'UTF8')), 'hex'), 32)`;
}

/** Evaluates only simple patterns, which mean the same in JavaScript and repeat no group. */
function matchesPattern(when: string, start: string, value: string): boolean {
  if (!when.startsWith(start)) return false;
  const pattern = /^(\^(?:[^'\\]|\\\\)*\$)'$/.exec(when.slice(start.length))?.[1];
  if (pattern === undefined || /\)[*+{]|\(\?|\[[:=^\]]|\[\.[^\]]/.test(pattern)) return false;
  try {
    return new RegExp(pattern).test(value);
  } catch {
    return false;
  }
}

/** Returns the SQL that reads a column with a conditional rule. `selectOf` returns the SQL for any other rule. */
export function selectOfCases(rule: MaskRule, selectOf: (rule: MaskRule) => string): string {
  let position = 0;
  const visit = (each: MaskRule): string => {
    if (each.kind === 'cases') {
      const cases = each.cases.map(({ when, rule: its }) => `WHEN (${when}\n) THEN ${visit(its)}`);
      return `CASE ${cases.join(' ')} ELSE ${visit(each.otherwise)} END`;
    }
    // Unlike a cast to text, concat() prints a value as COPY does.
    const value = selectOf(each);
    return `CASE WHEN pg_catalog.num_nulls(${value}) = 0 THEN pg_catalog.concat('${position++}:', ${value}) END`;
  };
  return visit(rule);
}

/** Returns why a condition of the rule cannot be used. */
export async function casesProblem(source: Client, table: Relation, rule: MaskRule): Promise<string | undefined> {
  for (const condition of conditionsOf(rule)) {
    const found = await analyzeCondition(source, table, condition);
    if ('problem' in found) return `has a condition that ${found.problem}`;
    if (found.dependence !== 'state') continue;
    return 'has a condition that does not depend on its row alone: remove the current time and stable functions';
  }
  return undefined;
}

function conditionsOf(rule: MaskRule): string[] {
  if (rule.kind !== 'cases') return [];
  return [...rule.cases.flatMap((each) => [each.when, ...conditionsOf(each.rule)]), ...conditionsOf(rule.otherwise)];
}
