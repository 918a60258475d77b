/**
 * Looks up merge rules. A rule names `table.column` or `schema.table.column`, except that `once` names only a table.
 */
import type { MergeRule } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import type { Table } from '../core/tables.ts';

type Rules = ReadonlyMap<string, MergeRule>;
type Named = Pick<Table, 'schema' | 'name'>;

/** Returns the rule for a column, or for the table if `column` is omitted. */
export function ruleOf(rules: Rules, table: Named, column?: string): MergeRule | undefined {
  for (const name of namesOf(table, column)) {
    for (const [given, rule] of rules) if (given === name || unquoted(given) === name) return rule;
  }
  return undefined;
}

/** Returns the names of the merge rules that match none of the tables or their columns. */
export function unmatchedRules(rules: Rules, tables: readonly Table[]): string[] {
  return [...rules]
    .filter(([given, rule]) => {
      const one = new Map([[given, rule]]);
      const isFor = (table: Table): boolean =>
        (rule === 'once' ? [undefined] : table.columns.map(({ name }) => name)).some((column) =>
          ruleOf(one, table, column),
        );
      return !tables.some(isFor);
    })
    .map(([given]) => given);
}

/**
 * Throws for a merge rule that matches no table or column in any database. Otherwise a misspelled rule would be ignored
 * silently. `idle` has each database's unmatched rules, or undefined for a database whose rows were not merged.
 */
export function rejectUnmatchedRules(rules: Rules, idle: readonly (readonly string[] | undefined)[]): void {
  for (const [given, rule] of rules) {
    if (idle.length === 0 || !idle.every((names) => names?.includes(given))) continue;
    const what = rule === 'once' ? 'table' : 'writable column';
    const message = `rule ${JSON.stringify(`${given}=${rule}`)} matches no ${what}, so nothing was merged`;
    throw new StrataError(
      'bad-request',
      `${message}: use the name as it will be after the merge (names are case-sensitive)`,
    );
  }
}

function namesOf({ schema, name }: Named, column: string | undefined): string[] {
  return [`${schema}.${name}`, name].map((table) => (column === undefined ? table : `${table}.${column}`));
}
