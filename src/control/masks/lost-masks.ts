/** Finds what new masking rules can show that the stored rules hide. An outdated rules file is the usual cause. */
import { isDeepStrictEqual } from 'node:util';
import { joinName } from '../../api/masks/rules-document.ts';
import { canReveal, type DatabaseRules, type MaskRules, type TableRules } from '../../api/masks/rules.ts';

const OPTIONS = { largeObjects: 'large_objects', comments: 'comments', defaults: 'defaults' } as const;

/**
 * Returns one line for each such change. Two expressions or conditions cannot be compared, so any change of one counts.
 * A column that had no rule is new, and does not count.
 */
export function lostMasks(stored: MaskRules, given: MaskRules): string[] {
  return given.databases.flatMap((after) => {
    const before = stored.databases.find(({ name }) => name === after.name);
    if (before === undefined) return [];
    const tables = new Map(before.tables.map((table) => [nameOf(before, table), table]));
    return [
      ...after.tables.flatMap((table) => ofTable(nameOf(after, table), tables.get(nameOf(after, table)), table)),
      ...ofFilters(before, after),
      ...(Object.keys(OPTIONS) as (keyof typeof OPTIONS)[])
        .filter((option) => after[option] === 'keep' && before[option] !== 'keep')
        .map((option) => `${joinName([after.name])}: ${OPTIONS[option]} is now keep`),
    ];
  });
}

function ofTable(table: string, before: TableRules | undefined, after: TableRules): string[] {
  if (before === undefined || after.isEmpty === true) return [];
  const open = after.columns.filter(({ rule }) => canReveal(rule));
  if (before.isEmpty === true) return open.length === 0 ? [] : [`${table}: no longer empty`];
  const rules = new Map(before.columns.map(({ name, rule }) => [name, rule]));
  return open.flatMap(({ name, rule }) => {
    const old = rules.get(name);
    if (old === undefined || old.kind === 'keep' || isDeepStrictEqual(old, rule)) return [];
    const change = old.kind === rule.kind ? `another ${rule.kind} rule` : `from ${old.kind} to ${rule.kind}`;
    return `${table}.${joinName([name])}: ${change}`;
  });
}

function ofFilters(before: DatabaseRules, after: DatabaseRules): string[] {
  const conditions = new Map(after.filters?.map((filter) => [nameOf(after, filter), filter.condition]));
  const empty = new Set(after.tables.filter(({ isEmpty }) => isEmpty).map((table) => nameOf(after, table)));
  return (before.filters ?? []).flatMap((filter) => {
    const table = nameOf(before, filter);
    if (empty.has(table) || conditions.get(table) === filter.condition) return [];
    return `${table}: ${conditions.has(table) ? 'another filter' : 'no longer filtered'}`;
  });
}

function nameOf(database: DatabaseRules, { schema, name }: Pick<TableRules, 'schema' | 'name'>): string {
  return joinName([database.name, schema, name]);
}
