/**
 * Plans row filters. The current time in a filter is replaced with a constant, so all sessions of a copy select the
 * same rows. The result is stored with the reviewed tables, and tells the next refresh which rows the copy has.
 */
import type { Client } from 'pg';
import type { AppliedFilter, ReviewedTable } from '../../api/masker/masker.ts';
import type { RowFilter } from '../../api/masks/rules.ts';
import type { MaskProblem } from '../../api/v2/masks/masks.ts';
import { read, sql } from '../../postgres/catalog/query.ts';
import { allForeignKeys, COLUMN, CONSTRAINT, constraintColumns, RELATION } from '../../postgres/catalog/relations.ts';
import { keyOf, nameOf, type Relation } from './catalog.ts';
import { analyzeCondition } from './conditions.ts';
import { type DatabasePlan, problemOf, type TablePlan } from './mask-plan.ts';
import { isSameTable } from './origins.ts';

const FOREIGN_KEYS = allForeignKeys(
  {
    name: CONSTRAINT.name,
    columns: constraintColumns(COLUMN.name, { orderBy: COLUMN.number }).all,
    from: RELATION.oid,
    isMatchFull: sql<boolean>(`k.confmatchtype = 'f'`),
  },
  { where: 'k.confrelid = ANY ($1)', orderBy: CONSTRAINT.name },
);
const DESCENDANTS = `WITH RECURSIVE tree (oid) AS (SELECT $1::pg_catalog.oid
  UNION SELECT inhrelid FROM pg_catalog.pg_inherits, tree WHERE inhparent = tree.oid) TABLE tree`;
/** Matches the calls that return the current time, and the tokens in which such a text is not a call. */
const CLOCK = new RegExp(
  [
    /(?<![.\w$])(?:pg_catalog\.)?(?<call>now|transaction_timestamp|statement_timestamp)\s*\(\s*\)/,
    /(?<![.\w$])(?<word>current_timestamp|current_date|localtimestamp)(?![\w$]|\s*\()/,
    /\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(?<tag>\$\w*\$).*?\k<tag>|--[^\n]*|\/\*.*?\*\//,
    /[\w\x80-\uffff][\w$\x80-\uffff]*/,
  ]
    .map(({ source }) => source)
    .join('|'),
  'gis',
);

/** Adds each filter to its table, as of the time `atMs`. The session must have the search path for user code. */
export async function withFilters(source: Client, plan: DatabasePlan, atMs: number): Promise<DatabasePlan> {
  const problems = [...plan.problems];
  const applied = new Map<number, AppliedFilter>();
  for (const filter of plan.rules.filters ?? []) {
    const report = (problem: string) =>
      problems.push({ ...problemOf('invalid', plan.rules.name, filter, undefined, problem), is_filter: true });
    const found = plan.tables.find(({ table }) => table.tree.some((each) => keyOf(each) === keyOf(filter)));
    if (found === undefined) report('has a filter, but does not exist: correct the name, or remove the filter');
    else if (keyOf(found.table) !== keyOf(filter)) report(`is a partition: move its filter to ${nameOf(found.table)}`);
    else if (!found.isEmpty) {
      const condition = atTime(filter.condition, atMs);
      const result = await analyzeCondition(source, found.table, condition);
      if ('problem' in result) report(`has a filter that ${result.problem}`);
      const isRepeatable = 'dependence' in result && result.dependence === 'row';
      const dependsOn = !isRepeatable ? 'state' : condition === filter.condition ? 'row' : 'time';
      applied.set(found.table.oid, { condition: 'problem' in result ? 'false' : condition, dependsOn });
      problems.push(...(await brokenKeys(source, plan, found)), ...(await unfilteredChildren(source, plan, found)));
    }
  }
  return { ...withApplied(plan, applied), problems };
}

/** Adds the filters with which the last copy or refresh selected its rows. */
export function withStoredFilters(plan: DatabasePlan, reviewed: readonly ReviewedTable[], oid: number): DatabasePlan {
  const own = reviewed.filter(({ databaseOid }) => databaseOid === oid);
  return withApplied(plan, new Map(own.map((table) => [table.oid, table.filter])));
}

/** Describes a new or changed filter. Without a full copy, the history would keep the rows that it hides. */
export function changedFilter(before: DatabasePlan, after: DatabasePlan): string | undefined {
  const changed = after.tables.find(({ table, isEmpty }) => {
    const condition = filterOf(after, table)?.condition;
    if (condition === undefined || isEmpty) return false;
    return before.tables
      .filter((was) => !was.isEmpty && (isSameTable(was.table, table) || keyOf(was.table) === keyOf(table)))
      .some((was) => filterOf(before, was.table)?.condition !== condition);
  });
  return changed && `the filter of table ${nameOf(changed.table)} has changed`;
}

function filterOf({ rules }: DatabasePlan, table: Relation): RowFilter | undefined {
  return rules.filters?.find((each) => keyOf(each) === keyOf(table));
}

function withApplied(plan: DatabasePlan, filters: ReadonlyMap<number, AppliedFilter | undefined>): DatabasePlan {
  const tables = plan.tables.map((each) => {
    const filter = filters.get(each.table.oid);
    return filter === undefined ? each : { ...each, table: { ...each.table, filter } };
  });
  return { ...plan, tables };
}

/** A call that this misses leaves the filter dependent on `state`. */
function atTime(condition: string, atMs: number): string {
  return condition.replace(CLOCK, (token, call?: string, word?: string) => {
    if (call === undefined && word === undefined) return token;
    const type = { current_date: 'date', localtimestamp: 'timestamp' }[word?.toLowerCase() ?? ''] ?? 'timestamptz';
    return `CAST('${new Date(atMs).toISOString()}' AS pg_catalog.${type})`;
  });
}

/** Reports the foreign keys that can reference a row which the filter leaves out, now or after a later refresh. */
async function brokenKeys(source: Client, plan: DatabasePlan, { table }: TablePlan): Promise<MaskProblem[]> {
  const rows = await read(source, FOREIGN_KEYS, [table.tree.map(({ oid }) => oid)]);
  return rows.flatMap(({ name, from, columns, isMatchFull }) => {
    const other = plan.tables.find((each) => each.table.tree.some(({ oid }) => oid === from));
    if (other === undefined || other.isEmpty) return [];
    const isNull = (column: string) => other.columns.some((c) => c.column.name === column && c.rule.kind === 'null');
    if (isMatchFull ? columns.every(isNull) : columns.some(isNull)) return [];
    const problem =
      `has the foreign key ${name}, which the filter of ${nameOf(table)} would break: remove the filter, or give ` +
      `${columns.join(', ')} the rule null${other.table === table ? '' : `, or leave ${nameOf(other.table)} empty`}`;
    return problemOf('invalid', plan.rules.name, other.table, columns[0], problem);
  });
}

/** A table that inherits from another has its own rules, but a query of any ancestor shows its rows. */
async function unfilteredChildren(source: Client, plan: DatabasePlan, parent: TablePlan): Promise<MaskProblem[]> {
  const { rows } = await source.query<{ oid: number }>(DESCENDANTS, [parent.table.oid]);
  const problem = `inherits from ${nameOf(parent.table)}, which has a filter: give it one too ("true" copies all rows)`;
  return plan.tables
    .filter(({ table, isEmpty }) => !isEmpty && rows.some(({ oid }) => oid === table.oid) && !filterOf(plan, table))
    .map(({ table }) => problemOf('invalid', plan.rules.name, table, undefined, problem));
}
