/**
 * Plans the rules that depend on more than the column's value. For a conditional rule, the source chooses the case, and
 * sends "N:VALUE", where N is the position of the row's rule in `alternativesOf`. The worker then applies that rule.
 */
import type { Client } from 'pg';
import type { MaskRule } from '../../api/masks/rules.ts';
import type { Relation } from './catalog.ts';
import { analyzeCondition } from './conditions.ts';

/** Returns true if the rule has SQL that reads the row, so that equal values can get different results. */
export function readsRow({ kind }: MaskRule): boolean {
  return kind === 'sql' || kind === 'cases';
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
