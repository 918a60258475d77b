/**
 * Finds out whether each shard can run a statement alone, on its own rows.
 *
 * That needs an *anchor*: a shard key column of the outermost FROM clause that is never NULL there. If the anchor were
 * bound to one value, every sharded table of the statement must be bound to it (plan/bindings.ts). The rows with that
 * value then depend only on the shard that owns it. So each shard selects the rows whose anchor it owns.
 *
 * Everything else in the statement must have the same value on every shard.
 */
import type { A_Indirection, ColumnRef, FuncCall, Node, SelectStmt } from 'libpg-query';
import { quoteName } from '../../postgres/sql-text.ts';
import { bucketExpression } from '../buckets.ts';
import type { KeySource } from '../keys.ts';
import { contains, names, nodesOf } from '../parse.ts';
import { Slot } from '../plan/bindings.ts';
import { type Column, type Cte, findColumn, NO_FROM, type Scope, UNKNOWN_COLUMNS } from '../plan/scope.ts';
import { Statements } from '../plan/statements.ts';
import { Usage, type Use } from '../plan/usage.ts';
import type { Relation } from '../schema/catalog.ts';
import type { ShardedSchema, TableClass } from '../schema/declaration.ts';

export interface Anchor {
  readonly column: Column;
  /** The name of the FROM item that has the column. */
  readonly table: string;
  /** The SQL expression for a row's bucket. */
  readonly bucket: string;
  /** Set if the statement restricts the column to these values. */
  readonly keys?: readonly KeySource[];
}

/** Stable functions whose result depends on the server or on its catalog. */
const OF_SERVER = /statement_timestamp|current_query|version|inet_(?:server|client)_\w+/;
const OF_CATALOG = /(?:to_)?reg(?:class|type|proc|role|namespace)\w*|\w+_description|format_type|has_\w+_privilege/;
const OF_SHARD = new RegExp(`^(?:${OF_SERVER.source}|${OF_CATALOG.source})$`);
const OID_ALIAS = /^reg(?:class|collation|namespace|oper|operator|proc|procedure|role|type)$/;
const SYSTEM_COLUMN = /^(?:ctid|tableoid|[xc]m(?:in|ax))$/;
const WRITES = ['InsertStmt', 'UpdateStmt', 'DeleteStmt', 'lockingClause'];
const IGNORES_ORDER = /^(?:count|sum|avg|min|max|every|bool_(?:and|or)|bit_(?:and|or|xor))$/;

/** Uses only the row security policies that apply to the session's role. */
export class RoleUsage extends Usage {
  readonly #isRead: boolean;

  /** `isRead` is true if the statement neither writes nor locks rows, so that only the policies for SELECT apply. */
  constructor(schema: ShardedSchema, isRead = false) {
    super(schema);
    this.#isRead = isRead;
  }

  override policiesOf(table: Relation): readonly string[] {
    const { hasRowSecurity, policies = [], checks = [] } = this.schema.forRole(table);
    if (hasRowSecurity !== true) return table.policies;
    const filters = policies.filter(({ command }) => !this.#isRead || command === 'r' || command === '*');
    return [...filters.map(({ condition }) => condition), ...(this.#isRead ? [] : checks)];
  }
}

export class Analysis extends RoleUsage {
  /** Set if a part of the statement could have another value on each shard. */
  varies: Use | undefined;
  /** Set if the statement uses something that means nothing outside one shard's table, such as `ctid`. */
  physical: Use | undefined;
  /** True if an aggregate might belong to another query level than the one in which it is written. */
  hasHiddenAggregate = false;
  readonly written: Relation[] = [];
  readonly usedColumns = new Set<Column>();
  readonly scopes = new Map<object, Scope>();
  /** The result columns. */
  readonly columns: readonly Column[];
  readonly #outer: Scope | undefined;
  readonly #isInsert: boolean;
  #usesOuter = false;
  readonly #correlated = new Set<Scope>();
  /** Nodes that are exempt from the check for results that could differ between shards, because of where they occur. */
  readonly #harmless = new Set<object | undefined>();

  /** `outer` has the names that a subquery can see. */
  constructor(schema: ShardedSchema, statement: Node, outer?: Scope) {
    super(schema, !nodesOf(statement).some((node) => WRITES.some((name) => name in node)));
    this.#outer = outer;
    this.#isInsert = 'InsertStmt' in statement;
    // Only one shard evaluates each row of INSERT ... VALUES.
    const source = 'InsertStmt' in statement ? statement.InsertStmt.selectStmt : undefined;
    if (source !== undefined && 'SelectStmt' in source && source.SelectStmt.valuesLists)
      this.#harmless.add(source.SelectStmt);
    const ctes = new Map<string, Cte>();
    const expand = (): Column[] => ((this.#usesOuter = true), [UNKNOWN_COLUMNS]);
    for (let scope = outer; scope !== undefined; scope = scope.parent)
      for (const [name, { definition }] of scope.ctes ?? []) ctes.set(name, { definition, expand });
    this.columns = new Statements(this).analyze(statement, { from: NO_FROM, ctes });
    for (const { slot, values } of this.lists) slot.bindTo(values);
  }

  /** True if the statement certainly uses no column or CTE of an outer query, and so can run by itself. */
  get isClosed(): boolean {
    return !this.#usesOuter;
  }

  /** True if the statement has the same result on any shard, apart from its sharded tables. */
  get isPortable(): boolean {
    return (this.home ?? this.varies) === undefined;
  }

  /** Returns the anchors (see the header of this file) of a SELECT, an UPDATE or a DELETE within this statement. */
  anchorsOf(query: object): Anchor[] {
    if (!this.isPortable) return [];
    const { from } = this.scopes.get(query)!;
    return from.tables.flatMap(({ name: table, schema, columns }) =>
      columns.flatMap((column) => {
        const { name, slot } = column;
        if (table === undefined || name === undefined || !from.keys.includes(slot!) || !this.binds(slot!)) return [];
        if (columns.some((other) => other !== column && other.name === name)) return [];
        const bucket = bucketExpression(this.schema.keyType, quoteName(...(schema ? [schema] : []), table, name));
        return { column, table, bucket, ...(slot!.isBound && { keys: Slot.sourcesOf([slot!]) }) };
      }),
    );
  }

  /**
   * Returns true if binding this column would bind every sharded table. The new value of an updated key does not count,
   * because the shard rejects a change (database/guards.sql).
   */
  binds(slot: Slot): boolean {
    const implied = slot.implied();
    return this.keys.every((key) => key.kind === 'assigned' || implied.has(key.slot));
  }

  override write(table: Relation, location: number | undefined, onlyInserts: boolean): TableClass {
    this.written.push(table);
    return super.write(table, location, onlyInserts);
  }

  override callAsField(name: string, location: number | undefined): void {
    this.hasHiddenAggregate ||= this.schema.catalog.role!.aggregates.includes(name);
    super.callAsField(name, location);
  }

  override leave(query: object, scope: Scope, hasKeys: boolean): void {
    this.scopes.set(query, scope);
    // One Postgres evaluates an uncorrelated subquery once. If it has no sharded table, every shard evaluates it
    // separately, so its result must be deterministic.
    if (hasKeys || this.#correlated.has(scope) || this.#harmless.has(query)) return;
    if (nodesOf(query).some((node) => this.#isArbitrary(node))) {
      this.varies ??= { what: 'a subquery that could have another result on each shard', location: undefined };
    }
  }

  override visit(node: Node, scope: Scope): void {
    super.visit(node, scope);
    if ('ColumnRef' in node) this.#visitColumn(names(node.ColumnRef.fields), scope, node.ColumnRef.location);
    else if ('FuncCall' in node) this.#visitCall(node.FuncCall, scope);
    else if ('CurrentOfExpr' in node) this.physical ??= { what: 'WHERE CURRENT OF', location: undefined };
    else if ('method' in node) this.physical ??= { what: 'TABLESAMPLE', location: undefined };
    else if ('SubLink' in node) {
      const { subLinkType, subselect, location } = node.SubLink;
      const select = (subselect as { SelectStmt: SelectStmt }).SelectStmt;
      if (subLinkType === 'EXISTS_SUBLINK' && !nodesOf(select).some((each) => isVolatile(each, this.schema)))
        this.#harmless.add(select);
      if (
        subLinkType === 'ARRAY_SUBLINK' &&
        select.sortClause === undefined &&
        !contains(select.whereClause, 'ColumnRef')
      )
        this.varies ??= { what: 'ARRAY with a subquery without ORDER BY', location };
    } else if ('RangeFunction' in node && nodesOf(node).some((each) => isVolatile(each, this.schema))) {
      this.varies ??= { what: 'a volatile function in FROM', location: undefined };
    } else if ('TypeCast' in node && !this.#harmless.has(node)) {
      const type = names(node.TypeCast.typeName!.names).at(-1)!;
      if (OID_ALIAS.test(type)) this.varies ??= { what: `type ${type}`, location: node.TypeCast.location };
    }
  }

  #visitColumn(fields: readonly string[], scope: Scope, location: number | undefined): void {
    const column = findColumn(scope, fields);
    if (column !== undefined) {
      this.usedColumns.add(column);
      if (!isOwn(column, scope)) this.#correlated.add(scope);
      return;
    }
    // Applications return `xmax = 0` to tell whether an upsert has inserted its row.
    const name = fields.at(-1)!;
    if (SYSTEM_COLUMN.test(name) && !(this.#isInsert && name === 'xmax'))
      this.physical ??= { what: `system column ${name}`, location };
    for (let outer = this.#outer; outer !== undefined && fields.join() !== '*'; outer = outer.parent) {
      const { tables, columns } = outer.from;
      const candidates = fields.length === 1 ? [...tables, ...columns] : tables;
      this.#usesOuter ||= candidates.some((each) => [undefined, fields.at(-2) ?? name].includes(each.name));
    }
  }

  #visitCall(call: FuncCall, scope: Scope): void {
    const { args = [], location } = call;
    const name = names(call.funcname).at(-1)!;
    if (name === 'nextval') this.#harmless.add(args[0]);
    if (name === 'current_setting' ? !isCustomSetting(args[0]) : OF_SHARD.test(name))
      this.varies ??= { what: `function ${name}`, location };
    if (!isAggregate({ FuncCall: call }, this.schema)) return;
    const columns = nodesOf(call).flatMap((node) => ('ColumnRef' in node ? [names(node.ColumnRef.fields)] : []));
    const isOuter = (fields: readonly string[]): boolean => !isOwn(findColumn(scope, fields), scope);
    const isNested = (outer: Scope | undefined): boolean =>
      outer !== undefined && (outer.from.tables.length > 0 || isNested(outer.parent));
    this.hasHiddenAggregate ||= isNested(scope.parent) && columns.length > 0 && columns.every(isOuter);
  }

  /** Returns true if the node's result can depend on chance, or on the physical order of rows. */
  #isArbitrary(node: Node): boolean {
    const { limitCount, limitOffset, distinctClause } = node as SelectStmt;
    if ((limitCount ?? limitOffset) !== undefined || 'over' in node || isVolatile(node, this.schema)) return true;
    if (distinctClause?.some((each) => Object.keys(each).length > 0) === true) return true;
    if (!isAggregate(node, this.schema)) return false;
    return (
      !contains(node, 'agg_order') && !('FuncCall' in node && IGNORES_ORDER.test(names(node.FuncCall.funcname).at(-1)!))
    );
  }
}

/** Returns true if the node calls a function that may be volatile. */
export function isVolatile(node: Node, schema: ShardedSchema): boolean {
  if (!('FuncCall' in node)) return false;
  const name = names(node.FuncCall.funcname);
  return schema.findRoutines(name.at(-2), name.at(-1)!).some(({ volatility }) => volatility === 'v');
}

/** Returns true if the node may call a set-returning function, also as an operator or in the notation of a field. */
export function returnsSet(node: Node, schema: ShardedSchema): boolean {
  const { funcname, fields, indirection } = node as FuncCall & ColumnRef & A_Indirection;
  const called = 'A_Expr' in node ? node.A_Expr.name : (funcname ?? indirection ?? fields?.slice(1));
  return names(called).some((name) => schema.catalog.role!.setReturning.includes(name));
}

/** Returns true if the node calls an aggregate, other than as a window function. */
export function isAggregate(node: Node, schema: ShardedSchema): boolean {
  if ('JsonArrayAgg' in node || 'JsonObjectAgg' in node || 'GroupingFunc' in node) return true;
  if (!('FuncCall' in node) || node.FuncCall.over !== undefined) return false;
  return schema.catalog.role!.aggregates.includes(names(node.FuncCall.funcname).at(-1)!);
}

function isOwn(column: Column | undefined, { from }: Scope): boolean {
  return from.columns.includes(column!) || from.tables.some(({ columns }) => columns.includes(column!));
}

/** Policies often read a setting with a dot in its name. Built-in and `strata.*` settings may differ between shards. */
function isCustomSetting(argument: Node | undefined): boolean {
  if (argument !== undefined && 'TypeCast' in argument) return isCustomSetting(argument.TypeCast.arg);
  return (
    argument !== undefined && 'A_Const' in argument && /^(?!strata\.).+\./i.test(argument.A_Const.sval?.sval ?? '')
  );
}
