/**
 * Works out which columns and rows a query needs of each table in its FROM clause, for a query whose join the shards
 * cannot do. The query keeps all its conditions, so fetching too much is harmless.
 */
import type { JoinExpr, Node, RangeVar, SelectStmt } from 'libpg-query';
import { selectOf } from '../deparse.ts';
import { contains, names, nodesOf } from '../parse.ts';
import { conjuncts, equalities } from '../plan/conditions.ts';
import { type Column, columnOf, type NamedRows, NO_FROM, type Scope } from '../plan/scope.ts';
import type { Relation } from '../schema/catalog.ts';
import { columnRef } from './steps.ts';

/** A table, view or CTE in a FROM clause. */
export interface Leaf {
  readonly table: RangeVar;
  readonly name: string;
  /** Undefined if the alias of a join hides the table. */
  readonly rows: NamedRows | undefined;
  /** Conditions on this table alone. A row that fails one cannot affect the query's result. */
  readonly conditions: readonly Node[];
  /** Pairs of a column of this table, and a column of another table that it must equal. */
  readonly joins: readonly (readonly [own: Column, other: Column])[];
}

interface Filter {
  readonly condition: Node;
  readonly scope: Scope;
}

export function leavesOf(items: readonly Node[], where: Node | undefined, scope: Scope): Leaf[] {
  const walk = (item: Node, filters: readonly Filter[], isHidden: boolean): Leaf[] => {
    if ('RangeVar' in item) return [leafOf(item.RangeVar, filters, isHidden ? undefined : scope)];
    if (!('JoinExpr' in item)) return [];
    const { jointype, larg, rarg, alias } = item.JoinExpr;
    const own = onFilters(item.JoinExpr, scope);
    const [left = [], right = []] =
      {
        JOIN_INNER: [
          [...filters, ...own],
          [...filters, ...own],
        ],
        JOIN_LEFT: [filters, own],
        JOIN_RIGHT: [own, filters],
      }[jointype as string] ?? [];
    const hides = isHidden || alias !== undefined;
    return [...walk(larg!, left, hides), ...walk(rarg!, right, hides)];
  };
  const filters = conjuncts(where).map((condition) => ({ condition, scope }));
  return items.flatMap((item) => walk(item, filters, false));
}

/**
 * Selects the columns of a table that `query` might use. Selecting all of them could need privileges that the query
 * does not need. `targets` is the query's own select list.
 */
export function selectNeeded(leaf: Leaf, relation: Relation, query: object, targets: readonly Node[]): SelectStmt {
  const columns = relation.columns.map(({ name }) => name);
  const used = new Set<string>();
  let needsAll = leaf.rows === undefined || leaf.table.alias?.colnames !== undefined;
  for (const node of nodesOf(query)) {
    if ('JoinExpr' in node) {
      needsAll ||= node.JoinExpr.isNatural === true;
      for (const name of names(node.JoinExpr.usingClause)) used.add(name);
    }
    if (!('ColumnRef' in node)) continue;
    const [name, table] = names(node.ColumnRef.fields).toReversed() as [string, string?];
    if (table !== undefined && table !== leaf.name) continue;
    if (columns.includes(name)) used.add(name);
    else
      needsAll ||=
        table !== undefined ||
        name === leaf.name ||
        targets.some((each) => 'ResTarget' in each && each.ResTarget.val === node && name === '*');
  }
  const values = needsAll
    ? [{ ColumnRef: { fields: [{ A_Star: {} }] } }]
    : columns.filter((name) => used.has(name)).map((name) => columnRef(leaf.name, name));
  const targetList = values.map((val) => ({ ResTarget: { val } }));
  return selectOf({ ...(targetList.length > 0 && { targetList }), fromClause: [{ RangeVar: leaf.table }] });
}

function leafOf(table: RangeVar, filters: readonly Filter[], scope: Scope | undefined): Leaf {
  const name = table.alias?.aliasname ?? table.relname!;
  const [rows, namesake] = scope?.from.tables.filter((each) => each.name === name) ?? [];
  if (rows === undefined || namesake !== undefined) return { table, name, rows: undefined, conditions: [], joins: [] };
  const conditions: Node[] = [];
  const joins: [Column, Column][] = [];
  for (const { condition, scope: visible } of filters) {
    const isOwn = (node: Node): boolean => rows.columns.includes(columnOf(node, visible)!);
    const references = nodesOf(condition).filter(
      (node) => 'ColumnRef' in node && names(node.ColumnRef.fields).join() !== '*',
    );
    if (references.length > 0 && references.every(isOwn) && !contains(condition, 'RangeVar'))
      conditions.push(condition);
    for (const pair of equalities(condition)) {
      const [own, other] = (isOwn(pair[0]) ? pair : pair.toReversed()).map((node) => columnOf(node, visible));
      const isComparable = own?.slot !== undefined && own.slot.type === other?.slot?.type;
      if (isComparable && rows.columns.includes(own) && !rows.columns.includes(other!)) joins.push([own, other!]);
    }
  }
  return { table, name, rows, conditions, joins };
}

/**
 * An ON clause sees only the tables of its join. Where USING has merged columns, or an item is not a table, its names
 * are left unresolved.
 */
function onFilters(join: JoinExpr, { from, parent }: Scope): Filter[] {
  const namesOf = (item: Node): (string | undefined)[] => {
    if ('RangeVar' in item) return [item.RangeVar.alias?.aliasname ?? item.RangeVar.relname];
    if (!('JoinExpr' in item)) return [(Object.values(item)[0] as RangeVar).alias?.aliasname];
    const { larg, rarg, alias, usingClause, isNatural } = item.JoinExpr;
    return (alias ?? usingClause ?? isNatural) ? [undefined] : [...namesOf(larg!), ...namesOf(rarg!)];
  };
  const visible = namesOf({ JoinExpr: join });
  if (visible.includes(undefined)) return [];
  const tables = from.tables.filter(({ name }) => visible.includes(name));
  const scope = { from: { ...NO_FROM, tables, columns: tables.flatMap(({ columns }) => columns) }, parent };
  return conjuncts(join.quals).map((condition) => ({ condition, scope }));
}
