/**
 * Recognizes the table changes that need no new copy: columns, checks, defaults and NOT NULL constraints that were
 * added or dropped. It compares the lists in two CREATE TABLE statements of pg_dump.
 */
import { isDeepStrictEqual } from 'node:util';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { keyOf } from '../plan/catalog.ts';
import { type DatabasePlan, maskedValue } from '../plan/mask-plan.ts';
import type { Entry } from './dump-entries.ts';

export interface TableEdit {
  readonly after: Entry;
  /**
   * The ALTER TABLE statements. Both lists are empty for a partition, because the statements for its root table change
   * it too.
   */
  readonly removals: readonly string[];
  readonly additions: readonly string[];
}

/** Returns the masked value that a table's old rows have in a new column, unless it is NULL. */
export type OldValue = (table: Entry, quotedName: string) => string | undefined;

interface Clauses {
  readonly drop: readonly string[];
  readonly add: readonly string[];
}

/** Matches the quoted texts, brackets and commas of a statement. */
const TOKEN = /'[^']*'|"[^"]*"|[()[\],]/g;
const ITEM_NAME = /^(CONSTRAINT )?(?:(?:"[^"]*")+|\S+)/;
/** Matches a column as pg_dump writes it, after `blanked` has been applied. */
const COLUMN = /^(.*?)(?: DEFAULT (.*?))?( NOT NULL)?( COLLATE \S+)?$/ds;
const NO_CLAUSES: Clauses = { drop: [], add: [] };

export function oldValues({ tables }: DatabasePlan, secret: string): OldValue {
  const plans = new Map(tables.flatMap((plan) => plan.table.tree.map((each) => [keyOf(each), plan] as const)));
  return (table, quotedName) => {
    const found = plans.get(keyOf(table))?.columns.find(({ column }) => column.quotedName === quotedName);
    const value = found?.column.missingValue;
    return value === undefined ? undefined : (maskedValue(found!, value, secret) ?? undefined);
  };
}

/** Returns the edits by the table's entry in `before`. */
export function tableEdits(
  before: readonly Entry[],
  after: readonly Entry[],
  oldValue: OldValue,
): Map<Entry, TableEdit> {
  const isTable = ({ kind }: Entry): boolean => kind === 'TABLE';
  const byId = new Map(before.map((entry) => [entry.id, entry]));
  const tablesUsedBy = ({ dependencies }: Entry): Entry[] => dependencies.map((id) => byId.get(id)!).filter(isTable);
  const parents = new Map(
    before
      .filter(({ kind }) => kind === 'TABLE ATTACH')
      .map((attach) => [keyOf(attach), tablesUsedBy(attach).find((table) => keyOf(table) !== keyOf(attach))]),
  );
  // ALTER TABLE would give an inheriting table another column order than a new copy does.
  const heirs = before.filter((entry) => isTable(entry) && entry.definition.includes('\nINHERITS ('));
  const excluded = new Set([...heirs, ...heirs.flatMap(tablesUsedBy)]);
  const wanted = new Map(after.filter(isTable).map((entry) => [keyOf(entry), entry]));
  const clausesOf = (table: Entry): Clauses | undefined => {
    const next = wanted.get(keyOf(table));
    if (next?.owner !== table.owner || next.accessMethod !== table.accessMethod) return undefined;
    if (next.definition === table.definition) return NO_CLAUSES;
    return excluded.has(table)
      ? undefined
      : clausesBetween(table.definition, next.definition, (name) => oldValue(table, name));
  };
  // Do not alter a partitioned table in place if one of its partitions is unchanged, because ALTER TABLE would change
  // that partition too.
  for (const table of before.filter(isTable)) {
    const parent = parents.get(keyOf(table));
    if (parent !== undefined && clausesOf(table) === NO_CLAUSES) excluded.add(parent);
  }
  const edits = new Map<Entry, TableEdit>();
  for (const table of before.filter(isTable)) {
    const clauses = clausesOf(table);
    const parent = parents.get(keyOf(table));
    if (clauses === undefined || clauses === NO_CLAUSES) continue;
    if (parent !== undefined && !isDeepStrictEqual(clauses, clausesOf(parent))) continue;
    const statements = (some: readonly string[]): string[] =>
      parent === undefined ? some.map((clause) => `ALTER TABLE ${quoteName(table.schema, table.name)} ${clause}`) : [];
    const next = wanted.get(keyOf(table))!;
    edits.set(table, { after: next, removals: statements(clauses.drop), additions: statements(clauses.add) });
  }
  return edits;
}

function clausesBetween(
  before: string,
  after: string,
  oldValue: (name: string) => string | undefined,
): Clauses | undefined {
  const [was, is] = [split(before), split(after)];
  if (was.rest !== is.rest) return undefined;
  const isColumn = (name: string): boolean => !name.startsWith('CONSTRAINT ');
  const remaining = [...was.items.keys()].filter((name) => isColumn(name) && is.items.has(name));
  const columns = [...is.items.keys()].filter(isColumn);
  if (!isDeepStrictEqual(remaining, columns.slice(0, remaining.length))) return undefined;
  const [drop, add] = [[] as string[], [] as string[]];
  for (const [name, item] of was.items) {
    if (isColumn(name) ? !is.items.has(name) : is.items.get(name) !== item) {
      drop.unshift(isColumn(name) ? `DROP COLUMN ${name}` : `DROP ${name}`);
    }
  }
  for (const [name, item] of is.items) {
    const old = was.items.get(name);
    if (old === item) continue;
    if (!isColumn(name)) add.push(`ADD ${item}`);
    else if (old === undefined) add.push(...columnAddition(name, item, oldValue(name)));
    else {
      const changes = columnChanges(old, item);
      if (changes === undefined) return undefined;
      add.push(...changes.map((change) => `ALTER COLUMN ${name} ${change}`));
    }
  }
  return { drop, add };
}

/** A migration may add a column with a default, and then drop the default. The old rows keep its value. */
function columnAddition(name: string, item: string, oldValue: string | undefined): string[] {
  if (oldValue === undefined || / (?:DEFAULT|GENERATED) /.test(blanked(item))) return [`ADD COLUMN ${item}`];
  return [`ADD COLUMN ${item} DEFAULT ${literal(oldValue)}`, `ALTER COLUMN ${name} DROP DEFAULT`];
}

function columnChanges(before: string, after: string): string[] | undefined {
  if ([before, after].some((item) => / (?:CONSTRAINT|GENERATED|NO INHERIT)\b/.test(blanked(item)))) return undefined;
  const [was, is] = [before, after].map((item) => {
    const [, type, expression, notNull, collation] = Array.from(
      COLUMN.exec(blanked(item))!.indices!,
      (range: [number, number] | undefined) => range && item.slice(...range),
    );
    return { fixed: [type, collation], expression, notNull };
  });
  if (!isDeepStrictEqual(was!.fixed, is!.fixed)) return undefined;
  const { expression, notNull } = is!;
  return [
    ...(was!.expression === expression
      ? []
      : [expression === undefined ? 'DROP DEFAULT' : `SET DEFAULT ${expression}`]),
    ...(was!.notNull === notNull ? [] : [notNull === undefined ? 'DROP NOT NULL' : 'SET NOT NULL']),
  ];
}

/** Replaces the quoted texts and names, so that no keyword is found in them. Positions do not change. */
function blanked(item: string): string {
  return item.replace(/'[^']*'|"[^"]*"/g, (quoted) => '_'.repeat(quoted.length));
}

/** Separates the items, by name, in the statement's first parentheses from the text around them. */
function split(definition: string): { readonly items: ReadonlyMap<string, string>; readonly rest: string } {
  const items = new Map<string, string>();
  let [depth, head, start] = [0, '', 0];
  for (const { 0: token, index } of definition.matchAll(TOKEN)) {
    if (token === '(' || token === '[') {
      if (depth++ === 0) [head, start] = [definition.slice(0, index), index + 1];
    } else if (token === ')' || token === ']' ? --depth === 0 : token === ',' && depth === 1) {
      const item = definition.slice(start, index).trim();
      if (item !== '') items.set(ITEM_NAME.exec(item)![0], item);
      start = index + 1;
      if (depth === 0) return { items, rest: head + definition.slice(start) };
    }
  }
  return { items: new Map(), rest: definition };
}
