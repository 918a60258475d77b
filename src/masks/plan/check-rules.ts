/** The checks of a plan that need Postgres, or the plan of the last refresh. None of them reads a row. */
import { isDeepStrictEqual } from 'node:util';
import type { Client, QueryConfig } from 'pg';
import { alternativesOf, type DatabaseRules, type MaskRules } from '../../api/masks/rules.ts';
import { OWN_PATH } from '../../merge/core/owners-path.ts';
import { pick } from '../../postgres/catalog/query.ts';
import { CONSTRAINT, constraints, readRelation } from '../../postgres/catalog/relations.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf, USERS_PATH } from '../core/sessions.ts';
import { blankTest, planWithBlanks } from './blanks.ts';
import { casesProblem, readsRow } from './cases.ts';
import { type Column, keyOf, nameOf, readTables, type Table } from './catalog.ts';
import { md5Problem } from './conditions.ts';
import { withFilters } from './filters.ts';
import { type ColumnPlan, type DatabasePlan, problemOf, type TablePlan } from './mask-plan.ts';
import { finderOf, isSameColumn, withOrigins } from './origins.ts';
import { isRelaxed } from './rule-changes.ts';
import { withSeeds } from './seed-plan.ts';

const FOREIGN_KEYS = constraints(pick(CONSTRAINT, 'columns', 'targetColumns'), { where: `k.contype = 'f'` }).all;
const UNDEFINED_COLUMN_OR_TABLE = /^(?:42703|42P01)$/;

export function rulesFor({ databases }: MaskRules, database: string): DatabaseRules {
  return databases.find(({ name }) => name === database) ?? { name: database, tables: [] };
}

export async function readUncheckedPlan(source: Client, rules: DatabaseRules): Promise<DatabasePlan> {
  return withSeeds(await planByRules(source, rules));
}

async function planByRules(source: Client, rules: DatabaseRules): Promise<DatabasePlan> {
  return planWithBlanks(source, await withOrigins(source, await readTables(source, rules.tables)), rules);
}

/** Plans a database, and has Postgres check its constants and SQL expressions. */
export async function readPlan(source: Client, rules: DatabaseRules, atMs = Date.now()): Promise<DatabasePlan> {
  const unfiltered = await planByRules(source, rules);
  await source.query(USERS_PATH);
  const plan = await withFilters(source, unfiltered, atMs);
  const problems = [...plan.problems];
  const rejected = new Set<ColumnPlan>();
  for (const { table, columns } of plan.tables) {
    for (const each of columns) {
      const problem = (await keyProblem(source, table, each)) ?? (await sqlProblem(source, table, each));
      if (problem === undefined) continue;
      problems.push(problemOf('invalid', rules.name, table, each.column.name, problem, each.line));
      rejected.add(each);
    }
  }
  await source.query(OWN_PATH);
  const tables = plan.tables.map((table) => ({
    ...table,
    columns: table.columns.filter((each) => !rejected.has(each)),
  }));
  // Add the seeds last. They read all masked columns of a row, and must not run the SQL that was rejected.
  return withSeeds({ ...plan, tables, problems });
}

/**
 * Describes a rule change that needs a full copy, because the masked branch's history would otherwise keep values that
 * the new rules hide.
 */
export function changedRule(before: DatabasePlan, after: DatabasePlan): string | undefined {
  const options = ({ rules }: DatabasePlan): string[] => [
    rules.largeObjects ?? 'omit',
    rules.comments ?? 'omit',
    rules.defaults ?? 'mask',
  ];
  if (!isDeepStrictEqual(before.rules.seeds, after.rules.seeds)) return 'the reference has changed';
  const isDropped = (name: string): boolean => after.rules.reviewedObjects?.includes(name) !== true;
  if (!isDeepStrictEqual(options(before), options(after)) || before.rules.reviewedObjects?.some(isDropped) === true) {
    return `the options of database ${after.rules.name} have changed`;
  }
  const named = new Set(after.rules.tables.map(keyOf));
  const hidden = before.tables.find(
    ({ table, isEmpty }) => table.isOfExtension && !isEmpty && !named.has(keyOf(table)),
  );
  if (hidden !== undefined) return `table ${nameOf(hidden.table)} no longer has rules`;
  const earlier = finderOf(before.tables, ({ table }) => table);
  const wasBlank = blankTest(before);
  const byName = new Map(before.tables.map((plan) => [keyOf(plan.table), plan]));
  for (const plan of after.tables) {
    const { table, columns, isEmpty } = plan;
    // Match by name as well as by OID, because the branch's history also has the values of a dropped table or column
    // whose name is in use again.
    const [same, namesake] = [earlier(table), byName.get(keyOf(table))];
    if (isEmpty && [same, namesake].some((was) => was?.isEmpty === false)) {
      return `table ${nameOf(table)} is now left empty`;
    }
    for (const { column, rule } of columns) {
      const hidesNothing = (was: TablePlan | undefined, isIt: (other: Column) => boolean): boolean => {
        const old = was?.columns.find((each) => isIt(each.column));
        if (old === undefined || isDeepStrictEqual(old.rule, rule)) return true;
        // A blank that is derived from a key shows that key. If the key is now hidden, its own rule has changed.
        return wasBlank(was!.table, old.column) || isRelaxed(old, rule, was!, plan);
      };
      const isSafe = hidesNothing(same, (other) => isSameColumn(other, column));
      if (isSafe && hidesNothing(namesake, ({ name }) => name === column.name)) continue;
      return `the rule of column ${nameOf(table)}.${column.name} has changed`;
    }
  }
  return undefined;
}

/**
 * The SQL rule of a key also runs on the referencing row. It gives the same result there only if it reads nothing but
 * the key. Any other name would mean a column of the referencing table.
 */
async function keyProblem(source: Client, table: Table, { rule, column, key }: ColumnPlan) {
  const sql = alternativesOf(rule).find((each) => each.kind === 'sql');
  if (key === undefined || sql === undefined) return undefined;
  // The expression may read the other columns of a foreign key, if the referenced table has them under the same name.
  const names = (await readRelation(source, table.oid, FOREIGN_KEYS))
    .filter(({ columns }) => columns.includes(column.name))
    .flatMap(({ columns, targetColumns }) => columns.filter((name, at) => name === targetColumns[at]));
  const shared = table.columns.filter(({ name }) => name !== key.column.name && names.includes(name));
  const row = [key.column, ...shared].map(({ name, type }) => `NULL::${type} AS ${quoteName(name)}`);
  const text = `SELECT (${sql.expression}\n) FROM (SELECT ${row.join(', ')} OFFSET 0) AS key LIMIT 0`;
  const error = await rejectionOf(source, () => source.query({ text, queryMode: 'extended' } as QueryConfig));
  if (!UNDEFINED_COLUMN_OR_TABLE.test(error?.code ?? '')) return undefined;
  const name = `${nameOf(key.table)}.${key.column.name}`;
  return `references ${name}, whose SQL expression reads more than the key: use only ${key.column.quotedName} in it`;
}

async function sqlProblem(source: Client, table: Table, { rule, column, select }: ColumnPlan) {
  for (const { value } of alternativesOf(rule).filter((each) => each.kind === 'constant')) {
    const error = await rejectionOf(source, () => source.query(`SELECT ${literal(value)}::${column.type}`));
    if (error) return `has a constant that is not a valid ${column.type} (SQLSTATE ${error.code}): choose another one`;
  }
  if (!readsRow(rule)) return undefined;
  const problem = await casesProblem(source, table, rule);
  if (problem !== undefined) return problem;
  // Use the query plan to check that the expression depends only on its row. A volatile expression keeps Postgres from
  // inlining the WITH query, and a subquery on a table or a set-returning function adds a plan node.
  const row = `(SELECT (NULL::${quoteName(table.schema, table.name)}).* OFFSET 0) AS ${quoteName(table.name)}`;
  const text = `EXPLAIN (FORMAT JSON) WITH masked AS (SELECT ${select} FROM ${row}) TABLE masked`;
  let plan = '';
  const error = await rejectionOf(source, async () => {
    plan = JSON.stringify((await source.query({ text, queryMode: 'extended' } as QueryConfig)).rows);
  });
  if (error !== undefined) {
    // Show only the parser's messages. Other errors may come from a function that the planner has called, and could
    // quote data.
    const isOfParser = error.where === undefined && /^(?:42|0A|22)/.test(error.code ?? '');
    return `has an invalid SQL expression: ${isOfParser ? error.message : `SQLSTATE ${error.code}`}`;
  }
  if (/"Node Type":"(?:CTE Scan|ProjectSet|Aggregate|WindowAgg)"|"Relation Name":/.test(plan)) {
    return 'has an SQL expression that does not depend on its row alone: remove volatile functions and subqueries';
  }
  const md5 = await md5Problem(source, select);
  return md5 && `has an SQL expression that ${md5}`;
}
