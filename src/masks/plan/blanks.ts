/**
 * The option `new_columns: blank`. It completes the rules: a table without rules is left empty, and a column without a
 * rule gets one that reads none of its values. A column for which no such rule exists still stops the refresh.
 */
import type { Client } from 'pg';
import type { DatabaseRules, MaskRule, TableRules } from '../../api/masks/rules.ts';
import type { MaskProblem } from '../../api/v2/masks/masks.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf } from '../core/sessions.ts';
import { isLabel } from '../core/harmless-texts.ts';
import { type Column, keyOf, nameOf, type Table } from './catalog.ts';
import { type DatabasePlan, planDatabase, type TablePlan } from './mask-plan.ts';

/** The common types each accept one of these. */
const NEUTRAL_VALUES = ['', '0', '1', '{}', '1970-01-01', '00:00', '0.0.0.0', 'empty', '(0,0)', '0'.repeat(32)];
const NUMBER_TYPES = ['int2', 'int4', 'int8', 'numeric'];
const TEXT_TYPES = ['text', 'varchar', 'citext'];
const LITERAL = /'([^']*)'|\b(\d{1,5}|true|false)\b/g;
const CAST = /::[\w ."]+(?:\([\d,]+\))?/g;
const SHORT_LENGTH_MAX = 5;

/** Selects the checks that use only one column, and the definitions that suggest values for it. */
const CHECKS = `SELECT pg_get_expr(conbin, conrelid) AS sql, conrelid <> 0 AS "isOfTable"
    FROM pg_constraint, pg_attribute WHERE attrelid = $1 AND attnum = $2 AND contype = 'c'
      AND (conrelid = attrelid AND conkey = ARRAY[attnum] OR contypid = atttypid)
  UNION ALL (SELECT quote_literal(enumlabel), false FROM pg_enum, pg_attribute
    WHERE attrelid = $1 AND attnum = $2 AND enumtypid = atttypid ORDER BY enumsortorder)`;
const KEYS = `SELECT indkey[0] AS number FROM pg_index
  WHERE indrelid = $1 AND indisunique AND indisvalid AND indnkeyatts = 1 AND indpred IS NULL ORDER BY indexrelid`;

/** Like `planDatabase`, but applies the option. `source` is a session on the database of the tables. */
export async function planWithBlanks(
  source: Client,
  tables: readonly Table[],
  rules: DatabaseRules,
): Promise<DatabasePlan> {
  const plan = planDatabase(tables, rules);
  const missing = Map.groupBy(
    plan.problems.filter(({ kind }) => kind === 'missing'),
    ({ schema, table }) => keyOf({ schema: schema!, name: table! }),
  );
  if (rules.newColumns !== 'blank' || missing.size === 0) return plan;
  const completed = new Map(rules.tables.map((each) => [keyOf(each), each]));
  for (const tablePlan of plan.tables) {
    const { schema, name, columns } = tablePlan.table;
    const key = keyOf(tablePlan.table);
    if (!missing.has(key)) continue;
    const own = completed.get(key);
    if (own === undefined) {
      completed.set(key, { schema, name, isEmpty: true, isBlank: true, columns: [] });
      continue;
    }
    const added: TableRules['columns'][number][] = [];
    for (const column of columns.filter((each) => missing.get(key)!.some((problem) => problem.column === each.name))) {
      const rule = await blankRule(source, tablePlan, column);
      if (rule !== undefined) added.push({ name: column.name, rule, isBlank: true });
    }
    completed.set(key, { ...own, columns: [...own.columns, ...added] });
  }
  const blanked = planDatabase(tables, { ...rules, tables: [...completed.values()] });
  // A blank can conflict with a foreign key. The remedy is a rule, so report the missing rules in that case.
  const invalid = (problems: readonly MaskProblem[]): number =>
    problems.filter(({ kind }) => kind === 'invalid').length;
  return invalid(blanked.problems) > invalid(plan.problems) || passesOnKey(blanked) ? plan : blanked;
}

export function blankNotes({ rules }: DatabasePlan): string[] {
  const names = rules.tables.flatMap((table) =>
    table.isBlank === true
      ? nameOf(table)
      : table.columns.flatMap(({ name, isBlank }) => (isBlank === true ? `${nameOf(table)}.${name}` : [])),
  );
  return names.length === 0 ? [] : [`these tables and columns are blank until they have a rule: ${names.join(', ')}`];
}

/** Returns a function that tells whether a column is blanked, alone or with its table. */
export function blankTest({ rules }: DatabasePlan): (table: Table, column: Column) => boolean {
  const byKey = new Map(rules.tables.map((each) => [keyOf(each), each]));
  return (table, column) => {
    const own = byKey.get(keyOf(table));
    return own?.isBlank ?? own?.columns.find(({ name }) => name === column.name)?.isBlank ?? false;
  };
}

/** Returns true if a foreign key takes a blank from `ruleFromKey`, which would then read the wrong table's key. */
function passesOnKey({ rules, tables }: DatabasePlan): boolean {
  const blanks = new Set(rules.tables.flatMap(({ columns }) => columns.flatMap((c) => (c.isBlank ? c.rule : []))));
  return tables.some(({ columns }) =>
    columns.some(({ column, rule }) => rule.kind === 'sql' && column.references.length > 0 && blanks.has(rule)),
  );
}

async function blankRule(source: Client, plan: TablePlan, column: Column): Promise<MaskRule | undefined> {
  if (!column.isNotNull) return { kind: 'null' };
  // Any value of a foreign key would be invented or would reveal the relation.
  if (column.references.length > 0) return undefined;
  return column.isUnique ? ruleFromKey(source, plan, column) : neutralConstant(source, plan.table, column);
}

/** Derives distinct values from a key that is kept, and that the masked branch therefore shows anyway. */
async function ruleFromKey(source: Client, { table, columns }: TablePlan, { baseType, isArray }: Column) {
  const { rows } = await source.query<{ number: number }>(KEYS, [table.oid]);
  const key = rows
    .flatMap(({ number }) => columns.filter(({ column, rule }) => column.number === number && rule.kind === 'keep'))
    .find(({ column }) => column.isNotNull && !column.isArray)?.column;
  if (key === undefined || isArray) return undefined;
  const name = quoteName(key.name);
  const isDirect = TEXT_TYPES.includes(baseType) || [baseType, key.baseType].every((t) => NUMBER_TYPES.includes(t));
  if (!isDirect && baseType !== 'uuid') return undefined;
  return { kind: 'sql', expression: isDirect ? name : `md5(${name}::text)` } as const;
}

/** Returns the first value that the column's type and checks accept. The application's own default is the best. */
async function neutralConstant(source: Client, table: Table, column: Column): Promise<MaskRule | undefined> {
  const { rows } = await source.query<{ sql: string; isOfTable: boolean }>(CHECKS, [table.oid, column.number]);
  const defaults = column.defaults.filter((sql) => /^(?:'|\d+$|true$|false$)/.test(sql)).flatMap(quotedIn);
  const checks = rows.filter(({ isOfTable }) => isOfTable).map(({ sql }) => `(${sql}) IS NOT FALSE`);
  for (const value of new Set([...defaults, ...NEUTRAL_VALUES, ...rows.flatMap(({ sql }) => quotedIn(sql))])) {
    if (value.length > (column.lengthMax ?? Infinity)) continue;
    const row = `(SELECT ${literal(value)}::${column.type} AS ${quoteName(column.name)}) AS blank`;
    let isAccepted = false;
    await rejectionOf(source, async () => {
      isAccepted =
        (await source.query(`SELECT * FROM ${row} WHERE ${['true', ...checks].join(' AND ')}`)).rowCount === 1;
    });
    if (isAccepted) return { kind: 'constant', value };
  }
  return undefined;
}

/** Returns the constants of a definition that identify no person. */
function quotedIn(sql: string): string[] {
  const constants = Array.from(sql.replace(CAST, '').matchAll(LITERAL), ([, text, word]) => text ?? word!);
  return constants.filter((text) => text.length <= SHORT_LENGTH_MAX || isLabel(text));
}
