/**
 * Splits a SELECT whose groups span shards. Each shard returns all its groups with partial aggregates. The combining
 * query merges them, and then evaluates HAVING, window functions and the expressions around the aggregates.
 */
import type { FuncCall, Node, SelectStmt, SortBy } from 'libpg-query';
import { expression, meaning, selectOf } from '../deparse.ts';
import { contains, names, nodesOf, replaced } from '../parse.ts';
import { conjuncts } from '../plan/conditions.ts';
import { type Column, columnOf, type Scope } from '../plan/scope.ts';
import type { ShardedSchema } from '../schema/declaration.ts';
import { isAggregate, isVolatile } from './analysis.ts';
import { allOf } from './guards.ts';
import { findOutput, type Output, positionOf, targetsOf } from './outputs.ts';
import { columnRef, inputItem, mark } from './steps.ts';

/** The aggregates that also merge their own partial results. */
const MERGES_ITSELF = /^(?:min|max|every|bool_(?:and|or)|bit_(?:and|or|xor))$/;

/** Returns undefined if the SELECT has an aggregate without partial results, such as `string_agg`. */
export function splitGroups(
  select: SelectStmt,
  outputs: readonly Output[],
  scope: Scope,
  schema: ShardedSchema,
  step: number,
): { readonly part: SelectStmt; readonly combined: SelectStmt } | undefined {
  const {
    withClause,
    fromClause,
    whereClause,
    groupClause,
    targetList: _,
    ...clauses
  } = withDependentColumns(select, scope);
  const items = (groupClause ?? []).map((item) => groupValue(item, outputs, scope));
  const values = outputs.map(({ value }) => value);
  const isPlain = (node: Node | undefined): node is Node => node !== undefined && !('RowExpr' in node);
  if (!items.every(isPlain) || values.includes(undefined) || contains(items, 'GroupingSet')) return undefined;

  const partials = new Partials(scope, schema, step);
  const groups = items.map((item) => partials.group(item));
  const final = (node: Node): Node => {
    const index = findOutput(node, outputs);
    return index === undefined ? partials.merged(node) : positionOf(index);
  };
  const { havingClause, windowClause, sortClause, distinctClause } = clauses;
  const sorts = sortClause?.map((node) => (node as { SortBy: SortBy }).SortBy);
  const combined: SelectStmt = {
    ...clauses,
    ...targetsOf(
      outputs,
      values.map((value) => partials.merged(value!)),
    ),
    ...(groups.length > 0 && { groupClause: groups }),
    ...(havingClause && { havingClause: partials.merged(havingClause) }),
    ...(windowClause && { windowClause: windowClause.map((node) => partials.merged(node)) }),
    ...(sorts && { sortClause: sorts.map((sort) => ({ SortBy: { ...sort, node: final(sort.node!) } })) }),
    ...(distinctClause && { distinctClause: distinctClause.map(final) }),
  };
  const { columns } = partials;
  if (partials.hasFailed || columns.length === 0) return undefined;
  const positions = columns.flatMap(({ isGroup }, index) => (isGroup ? positionOf(index) : []));
  // Apply the HAVING conditions without aggregates or function calls on the shards. As in Postgres, an aggregate then
  // cannot raise an error for a group that they exclude.
  const early = conjuncts(groups.length > 0 ? havingClause : undefined).filter((condition) =>
    nodesOf(condition).every((node) => !('FuncCall' in node) && !isAggregate(node, schema)),
  );
  const part = selectOf({
    ...(withClause && { withClause }),
    targetList: columns.map(({ value }) => ({ ResTarget: { val: value } })),
    fromClause: fromClause!,
    ...(whereClause && { whereClause }),
    ...(positions.length > 0 && { groupClause: positions }),
    ...(early.length > 0 && { havingClause: allOf(early) }),
  });
  return { part, combined: { ...combined, fromClause: [inputItem(step, 'm', columns.length)] } };
}

/**
 * Returns the expression that a GROUP BY item refers to, or undefined if that is uncertain. If an input column and an
 * output column have the same name, GROUP BY uses the input column, unlike ORDER BY.
 */
export function groupValue(item: Node, outputs: readonly Output[], scope: Scope): Node | undefined {
  if (columnOf(item, scope) !== undefined) return item;
  const index = findOutput(item, outputs);
  if (index === undefined) return 'A_Const' in item ? undefined : item;
  const mayBeInput = 'ColumnRef' in item && scope.from.columns.some(({ name }) => name === undefined);
  return mayBeInput ? undefined : outputs[index]!.value;
}

/**
 * Postgres lets a query that groups by a table's primary key use the table's other columns. It cannot do so for the
 * rows of an earlier step, so this adds those columns to GROUP BY.
 */
export function withDependentColumns(select: SelectStmt, scope: Scope): SelectStmt {
  const { groupClause, targetList = [], havingClause, sortClause } = select;
  if (groupClause === undefined || contains(groupClause, 'GroupingSet')) return select;
  const targets = targetList.map((node) => ('ResTarget' in node ? node.ResTarget.val : undefined));
  const hasStar = contains(targets, 'A_Star');
  const grouped = groupClause.map((item) =>
    columnOf('A_Const' in item && !hasStar ? targets[(item.A_Const.ival?.ival ?? 0) - 1] : item, scope),
  );
  const references = nodesOf([targetList, havingClause, sortClause]).filter((node) => 'ColumnRef' in node);
  const added = scope.from.tables.flatMap(({ name: table, primaryKey = [], columns }) => {
    const isGrouped = (name: string): boolean => grouped.includes(columns.find((column) => column.name === name));
    if (primaryKey.length === 0 || !primaryKey.every(isGrouped)) return [];
    const isWhole = references.some((node) => ['*', `${table},*`].includes(names(node.ColumnRef.fields).join()));
    return columns
      .filter(
        (column) =>
          !grouped.includes(column) && (isWhole || references.some((node) => columnOf(node, scope) === column)),
      )
      .map(({ name }) => columnRef(table!, name!));
  });
  return { ...select, groupClause: [...groupClause, ...added] };
}

/** The columns that the shards return. The combining query calls them `m.c0`, `m.c1` and so on. */
class Partials {
  readonly columns: { readonly value: Node; readonly text: string; readonly isGroup: boolean }[] = [];
  hasFailed = false;
  readonly #scope: Scope;
  readonly #schema: ShardedSchema;
  readonly #step: number;
  readonly #groups = new Map<string, Node>();
  readonly #ids = new Map<Column, string>();

  constructor(scope: Scope, schema: ShardedSchema, step: number) {
    this.#scope = scope;
    this.#schema = schema;
    this.#step = step;
  }

  group(value: Node): Node {
    const column = reference(this.#add(value, true));
    this.#groups.set(this.#textOf(value), column);
    return column;
  }

  /** Rewrites an expression of the SELECT for the combining query. */
  merged(root: Node): Node {
    return replaced(root, (node) => {
      const mayBeGroup = node === root || contains(node, 'ColumnRef') || contains(node, 'FuncCall');
      const group = mayBeGroup ? this.#groups.get(this.#textOf(node)) : undefined;
      const isMerged = group !== undefined || isAggregate(node, this.#schema);
      // An explicit COLLATE becomes implicit once its value is a column of the shards' result, and then no longer
      // overrides the collations of other operands. Such a query cannot be split.
      this.hasFailed ||= isMerged
        ? node !== root && contains(node, 'CollateClause')
        : 'SubLink' in node || 'ColumnRef' in node;
      if (!isMerged) return undefined;
      const result = group ?? ('FuncCall' in node ? this.#mergedCall(node.FuncCall) : undefined);
      this.hasFailed ||= result === undefined;
      return result ?? node;
    });
  }

  #mergedCall(call: FuncCall): Node | undefined {
    // The partial aggregates would evaluate a volatile argument or filter more or less often than once for each row.
    if (nodesOf(call).some((node) => isVolatile(node, this.#schema))) return undefined;
    if (call.agg_distinct === true) {
      // The shards also group by the arguments, and the combining query runs the aggregate itself.
      const { args, agg_filter: filter, agg_order: order } = call;
      if (contains(args, 'RowExpr') || contains(args, 'A_Star') || contains(args, 'NamedArgExpr')) return undefined;
      const grouped = (value: Node): Node =>
        contains(value, 'ColumnRef') ? reference(this.#addFiltered(value, filter)) : value;
      if (!contains(args, 'ColumnRef')) return undefined;
      const sorts = order?.map((node) => (node as { SortBy: SortBy }).SortBy);
      return {
        FuncCall: {
          ...call,
          args: args!.map(grouped),
          ...(filter && { agg_filter: reference(this.#add(filter, true)) }),
          ...(sorts && { agg_order: sorts.map((sort) => ({ SortBy: { ...sort, node: grouped(sort.node!) } })) }),
        },
      };
    }
    // An extension's overload, such as max(citext), is assumed to work as the built-in aggregate does.
    const [name = '', schema] = names(call.funcname).toReversed();
    const overloads = this.#schema.findRoutines(schema, name);
    if (call.agg_order !== undefined || overloads.some(({ isOfExtension }) => isOfExtension !== true)) return undefined;
    const partial = (aggregate: string, args = call.args): number => {
      const funcname = ['pg_catalog', aggregate].map((sval) => ({ String: { sval } }));
      return this.#add({ FuncCall: { ...call, funcname, ...(args && { args }) } }, false);
    };
    const count = (): Node =>
      expression('CAST(COALESCE(pg_catalog.sum($1), 0) AS pg_catalog.int8)', reference(partial('count')));
    const sum = (index: number): Node =>
      expression(`CAST(pg_catalog.sum($1) AS ${mark('sum', this.#step, index)})`, reference(index));
    if (name === 'count') return count();
    if (name === 'sum') return sum(this.#add({ FuncCall: call }, false));
    if (name === 'avg' && call.args?.length === 1) {
      // Compute `sum / count`, as Postgres does, so that the result has the same scale. The multiplication converts
      // a real to the double precision in which `avg` adds it up.
      const total = sum(partial('sum', [expression('$1 * 1', call.args[0]!)]));
      return expression('$1 / CAST($2 AS pg_catalog.numeric)', total, count());
    }
    if (!MERGES_ITSELF.test(name)) return undefined;
    const { agg_filter: _, ...unfiltered } = call;
    return { FuncCall: { ...unfiltered, args: [reference(this.#add({ FuncCall: call }, false))] } };
  }

  /** Adds a grouping column that evaluates `value` only for the rows that pass `filter`. */
  #addFiltered(value: Node, filter: Node | undefined): number {
    if (filter === undefined) return this.#add(value, true);
    // CASE would add a NULL with the collation of the type, which for `name` can conflict with that of the value.
    const guarded = expression('(SELECT $1 WHERE $2)', value, filter);
    return this.#add(guarded, true, this.#textOf(value) + this.#textOf(filter));
  }

  #add(value: Node, isGroup: boolean, text = this.#textOf(value)): number {
    const index = this.columns.findIndex((column) => column.text === text);
    return index < 0 ? this.columns.push({ value, text, isGroup }) - 1 : index;
  }

  /** Returns the same text for expressions that differ only in how they name their columns. */
  #textOf(value: Node): string {
    const normal = replaced(value, (node) => {
      if ('SubLink' in node) return node;
      const column = columnOf(node, this.#scope);
      if (column !== undefined && !this.#ids.has(column)) this.#ids.set(column, `\0${this.#ids.size}`);
      return column && columnRef(this.#ids.get(column)!);
    });
    return JSON.stringify(meaning(normal));
  }
}

function reference(index: number): Node {
  return columnRef('m', `c${index}`);
}
