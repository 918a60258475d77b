/**
 * Combines the conflict resolution rules of a merge request with its default rules, which the CLI reads from the rules
 * file.
 */
import type { RowMerge } from '../../api/row-comparison.ts';
import type { MergeOptions } from '../../api/v2/merges.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';

/**
 * Combines a merge request's own conflict resolution rules with its default rules. A request's rule replaces a default
 * rule for the same table or column, even if only the default rule has a schema-qualified name.
 */
export function rulesOf(options: Partial<MergeOptions>): Pick<RowMerge, 'rules' | 'optionalRules'> {
  const given = Object.entries(options.rules ?? {});
  const defaults = Object.entries(options.default_rules ?? {}).filter(
    ([name, rule]) => !given.some(([other, its]) => (rule === 'once') === (its === 'once') && endsWith(name, other)),
  );
  return { rules: new Map([...defaults, ...given]), optionalRules: defaults.map(([name]) => name) };
}

/**
 * Returns a note for each default merge rule that had no effect. `unused` names the rules that matched nothing in the
 * merged databases.
 */
export function notesOnDefaultRules(
  { default_rules: rules = {}, cherry_pick: pick }: Partial<MergeOptions>,
  unused: readonly string[] = [],
): string[] {
  return Object.entries(rules).flatMap(([name, rule]) => {
    if (unused.includes(name)) {
      return `rule ${name}=${rule} was not used: it matches no ${rule === 'once' ? 'table' : 'writable column'}`;
    }
    const table = rule === 'once' ? name : name.replace(/\.(?:"(?:[^"]|"")+"|[^."]+)$/, '');
    const isPicked = pick?.some((each) => endsWith(table, each.table) || endsWith(each.table, table)) ?? true;
    return isPicked ? [] : `rule ${name}=${rule} is for a table that is not cherry-picked`;
  });
}

/** Returns true if `name` equals `end`, or is `end` with a qualifier in front, such as `public.orders` for `orders`. */
function endsWith(name: string, end: string): boolean {
  return `.${unquoted(name)}`.endsWith(`.${unquoted(end)}`);
}
