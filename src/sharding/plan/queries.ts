/**
 * Walks a query, records the tables and functions that it uses, and adds the rules that *bind* its columns to a single
 * value (bindings.ts).
 *
 * A condition binds a column only if it filters that column's rows. WHERE and the ON of an inner join filter both
 * sides. The ON of an outer join filters only the side that can be NULL. A condition on the output of a subquery, view
 * or CTE also binds the column inside it, unless the filtered rows could affect the remaining ones, as under a LIMIT.
 */
import type { CommonTableExpr, JoinExpr, Node, RangeVar, SelectStmt, WithClause } from 'libpg-query';
import { KEY_TYPES } from '../keys.ts';
import { contains, grammarMajor, names, parseStatements } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import type { Policy, Relation } from '../schema/catalog.ts';
import { qualifiedName } from '../schema/declaration.ts';
import { originOf } from '../schema/implied-keys.ts';
import { Slot } from './bindings.ts';
import { applyCondition, applyEquality, conjuncts, isStar, slotOf } from './conditions.ts';
import {
  type Column,
  combine,
  copies,
  type Cte,
  findColumn,
  findCte,
  findTable,
  type From,
  fromRows,
  knownPrefix,
  type NamedRows,
  NO_FROM,
  rename,
  type Scope,
  UNKNOWN_COLUMNS,
  withAlias,
} from './scope.ts';
import type { Usage } from './usage.ts';

/** Analyzes an INSERT, UPDATE or DELETE in a WITH clause, and returns the columns of its RETURNING clause. */
type AnalyzeWrite = (statement: Node, scope: Scope) => readonly Column[];

/** Maximum nesting of views, policies and CTEs. Each level has its own parse tree, so this bounds the stack. */
const NESTING_MAX = 100;

export class Queries {
  readonly #usage: Usage;
  readonly #analyzeWrite: AnalyzeWrite;
  /** For each subquery of a condition `(columns) IN (SELECT …)`, the columns that its output is compared with. */
  readonly #compared = new Map<Node, readonly (Slot | undefined)[]>();
  #nesting = 0;
  /**
   * While a view or policy is being analyzed, the position in the client's statement that refers to it. Errors report
   * this position, because one inside the definition would mean nothing to the client.
   */
  #within: { readonly location: number | undefined } | undefined;

  constructor(usage: Usage, analyzeWrite: AnalyzeWrite) {
    this.#usage = usage;
    this.#analyzeWrite = analyzeWrite;
  }

  /**
   * Analyzes a SELECT, and returns its output columns. Each gets a new `Slot`, which tracks whether the column is
   * restricted to one shard key value.
   */
  select(select: SelectStmt, outer: Scope | undefined): readonly Column[] {
    if (select.intoClause !== undefined) throw new Rejection('ST-S011', 'SELECT INTO is not supported');
    if (++this.#nesting > NESTING_MAX) throw new Rejection('ST-S012', 'the statement is nested too deeply');
    const { withClause, fromClause, larg, rarg, ...expressions } = select;
    const keyCount = this.#usage.keys.length;
    const parent = this.with(withClause, outer);
    const scope = { from: this.from(fromClause, parent), parent };
    applyCondition(select.whereClause, scope, scope.from.slots, this.#usage);
    this.noteFilter(select.whereClause, scope);
    // Keep the name in `VALUES ... ORDER BY name` from being mistaken for a column of an outer query. It could be a
    // column of the VALUES list, so resolve it as if this query had columns with unknown names.
    const seesRows = select.valuesLists !== undefined && select.sortClause !== undefined;
    this.expressions(expressions, seesRows ? { from: { ...NO_FROM, columns: [UNKNOWN_COLUMNS] }, parent } : scope);
    const isSetOperation = larg !== undefined && rarg !== undefined;
    const inputs = isSetOperation
      ? [this.select(larg, parent), this.select(rarg, parent)]
      : (select.valuesLists?.map((row) => valuesRow(row, scope)) ?? [this.targets(select.targetList, scope)]);
    const own = new Set(isSetOperation ? inputs.flat().map(({ slot }) => slot) : scope.from.slots);
    this.#nesting--;
    this.#usage.leave(select, scope, this.#usage.keys.length > keyCount);
    // An outer query can rely on the order of a sorted subquery, so do not let it run on each shard separately.
    const isKey = ({ slot, isKey: wasKey }: Column): boolean =>
      select.sortClause === undefined && (isSetOperation ? wasKey === true : scope.from.keys.includes(slot!));
    return output(inputs, isTransparent(select) ? own : new Set(), isKey);
  }

  /**
   * Notes the conditions `column IN (SELECT …)` of a WHERE clause, before `expressions` analyzes it. Only those rows of
   * such a subquery matter that equal the column.
   */
  noteFilter(condition: Node | undefined, scope: Scope): void {
    for (const part of conjuncts(condition)) {
      if (!('SubLink' in part) || part.SubLink.subLinkType !== 'ANY_SUBLINK') continue;
      const { testexpr: left, operName, subselect } = part.SubLink;
      const values = 'RowExpr' in left! ? (left.RowExpr.args ?? []) : [left!];
      if (!['', '='].includes(names(operName).join()) || values.some(isStar)) continue;
      const slots = values.map((value) => slotOf(value, scope));
      this.#compared.set(subselect!, slots);
    }
  }

  with(clause: WithClause | undefined, parent: Scope | undefined): Scope {
    const all = new Map<string, Cte>();
    let scope: Scope = { from: NO_FROM, ctes: clause?.recursive ? all : new Map(), parent };
    const writes: Cte[] = [];
    for (const node of clause?.ctes ?? []) {
      const definition = (node as { CommonTableExpr: CommonTableExpr }).CommonTableExpr;
      const cte = this.#cte(definition, scope, clause!.recursive === true);
      if (!('SelectStmt' in definition.ctequery!)) writes.push(cte);
      all.set(definition.ctename!, cte);
      // Without RECURSIVE, a CTE can refer only to the CTEs that precede it in the WITH clause.
      if (!clause!.recursive) scope = { from: NO_FROM, ctes: new Map(all), parent };
      this.#usage.expand();
    }
    for (const write of writes) write.expand();
    return scope;
  }

  /**
   * Analyzes a FROM clause. `before` has the earlier items of the same query level, such as the target of an UPDATE.
   */
  from(items: readonly Node[] | undefined, parent: Scope, before: From = NO_FROM): From {
    return (items ?? []).reduce((from, item) => combine(from, this.#item(item, parent, from)), before);
  }

  targets(targets: readonly Node[] | undefined, scope: Scope): readonly Column[] {
    return (targets ?? []).flatMap((node) => {
      const { name, val: value } = 'ResTarget' in node ? node.ResTarget : {};
      const fields = value !== undefined && 'ColumnRef' in value ? names(value.ColumnRef.fields) : undefined;
      if (value === undefined || !isStar(value)) return [{ name: name ?? fields?.at(-1), slot: slotOf(value, scope) }];
      if (fields === undefined) return [UNKNOWN_COLUMNS];
      return fields.length === 1 ? scope.from.columns : findTable(scope, fields.slice(0, -1));
    });
  }

  /** Walks any part of a parse tree, analyzes the subqueries in it, and records the functions that it calls. */
  expressions(tree: unknown, scope: Scope): void {
    if (typeof tree !== 'object' || tree === null) return;
    const node = tree as Node;
    this.#usage.visit(node, scope);
    if ('SelectStmt' in node) {
      const columns = knownPrefix(this.select(node.SelectStmt, scope));
      for (const [index, slot] of this.#compared.get(node)?.entries() ?? []) columns[index]?.slot?.bindTo([slot]);
      return;
    }
    if ('FuncCall' in node) this.#usage.callWithKey(node.FuncCall, scope, this.#place(node.FuncCall.location));
    if ('FuncCall' in node) this.#usage.call(names(node.FuncCall.funcname), this.#place(node.FuncCall.location));
    if ('FuncCall' in node && names(node.FuncCall.funcname).at(-1) === 'nextval') {
      this.#usage.draw(constantOf(node.FuncCall.args?.[0]), this.#place(node.FuncCall.location));
    }
    if ('ColumnRef' in node) {
      const fields = names(node.ColumnRef.fields);
      const isField = fields.length > 1 && findColumn(scope, fields) === undefined;
      if (isField) this.#usage.callAsField(fields.at(-1)!, this.#place(node.ColumnRef.location));
      return;
    }
    if ('A_Indirection' in node) {
      for (const name of names(node.A_Indirection.indirection)) this.#usage.callAsField(name, this.#place(undefined));
    }
    for (const child of Object.values(node)) this.expressions(child, scope);
  }

  findRelation({ schemaname, relname, location }: RangeVar): Relation {
    const relation = this.#usage.schema.findRelation(schemaname, relname!);
    if (relation !== undefined) return relation;
    const name = schemaname === undefined ? relname : `${schemaname}.${relname}`;
    throw new Rejection('ST-S013', `relation "${name}" does not exist`, this.#place(location));
  }

  /**
   * Returns the columns for one occurrence of a table in a statement, with new `Slot` objects for the shard key
   * analysis. Also analyzes the table's row security policies. `command` is the kind of statement that scans the table.
   */
  tableRows(table: Relation, location: number | undefined, command?: Policy['command']): NamedRows {
    const tableClass = this.#usage.schema.classOf(table);
    const key = tableClass.kind === 'sharded' ? tableClass.key : undefined;
    const columns = tableColumns(table).map((column) => ({ ...column, isKey: column.name === key }));
    const keySlot = columns.find(({ isKey }) => isKey)?.slot;
    for (const { name, slot } of keySlot === undefined ? [] : columns) {
      const origin = slot?.type === 'integer' && slot !== keySlot && originOf(this.#usage.schema, table, name!);
      if (origin) slot.owner = { origin, key: keySlot! };
    }
    const rows = { name: table.name, schema: table.schema, primaryKey: table.primaryKey, columns };
    if (key !== undefined && command !== undefined && this.#within === undefined) {
      const keyUnder = ({ condition }: Policy): Slot => {
        const from = fromRows({ ...rows, columns: tableColumns(table) });
        const { whereClause } = parseDefinition(table, `SELECT WHERE ${condition}`, location);
        applyCondition(whereClause, { from }, from.slots, this.#usage);
        return from.columns.find(({ name }) => name === key)!.slot!;
      };
      // A row must pass every restrictive policy, and one of the permissive ones.
      const slot = columns.find(({ isKey }) => isKey)!.slot!;
      const filters = this.#usage.filtersOf(table, command);
      const permissive = filters.filter(({ isPermissive }) => isPermissive);
      for (const policy of filters) if (!policy.isPermissive) slot.bindTo([keyUnder(policy)]);
      if (permissive.length > 0) slot.bindTo(permissive.map(keyUnder));
    }
    for (const policy of this.#within === undefined ? this.#usage.policiesOf(table) : table.policies) {
      this.#definition(table, `SELECT ${policy}`, location, (select) => this.select(select, { from: fromRows(rows) }));
    }
    return rows;
  }

  #cte(definition: CommonTableExpr, scope: Scope, mayRecurse: boolean): Cte {
    const query = definition.ctequery!;
    const named = (columns: readonly Column[]) => rename(columns, names(definition.aliascolnames));
    const isShared = !('SelectStmt' in query) || (mayRecurse && refersTo(query, definition.ctename!));
    if (!isShared) return { definition, expand: () => named(this.select(query.SelectStmt, scope)) };
    // A recursive or data-modifying CTE runs once, and all references to it share its rows. A condition on one
    // reference therefore does not restrict the shard key inside the CTE. Analyze the CTE once, and give each reference
    // separate copies of its columns.
    let columns: readonly Column[] | undefined;
    const expand = (): readonly Column[] => {
      if (columns === undefined) {
        columns = [UNKNOWN_COLUMNS];
        columns = named(
          'SelectStmt' in query ? this.select(query.SelectStmt, scope) : this.#analyzeWrite(query, scope),
        );
        // The SEARCH and CYCLE clauses add columns to a CTE, so append a placeholder for unknown columns.
        if (definition.search_clause ?? definition.cycle_clause) columns = [...columns, UNKNOWN_COLUMNS];
      }
      return copies(columns);
    };
    return { definition, expand };
  }

  #item(item: Node, parent: Scope, before: From): From {
    this.#usage.expand();
    const lateral = { from: before, parent };
    if ('JoinExpr' in item) return this.#join(item.JoinExpr, parent, before);
    if ('RangeVar' in item) return fromRows(withAlias(this.#relation(item.RangeVar, parent), item.RangeVar.alias));
    if ('RangeTableSample' in item) {
      const { relation, ...expressions } = item.RangeTableSample;
      // Reject TABLESAMPLE with REPEATABLE. Its sample depends on the physical positions of rows, which differ between
      // shards.
      if (expressions.repeatable) throw new Rejection('ST-S011', 'TABLESAMPLE with REPEATABLE is not supported');
      this.expressions(expressions, lateral);
      return this.#item(relation!, parent, before);
    }
    if ('RangeSubselect' in item) {
      const { subquery, alias, lateral: isLateral } = item.RangeSubselect;
      const columns = this.select((subquery as { SelectStmt: SelectStmt }).SelectStmt, isLateral ? lateral : parent);
      return fromRows(withAlias({ name: undefined, columns }, alias));
    }
    // Any other FROM item is a function, XMLTABLE or JSON_TABLE, whose columns are unknown.
    this.expressions(item, lateral);
    const { alias } = Object.values(item)[0] as Pick<RangeVar, 'alias'>;
    return fromRows({ name: alias?.aliasname, columns: [UNKNOWN_COLUMNS] });
  }

  #relation(reference: RangeVar, scope: Scope): NamedRows {
    const cte = reference.schemaname === undefined ? findCte(scope, reference.relname!) : undefined;
    if (cte !== undefined) return { name: reference.relname, columns: cte.expand() };
    const relation = this.findRelation(reference);
    const location = this.#place(reference.location);
    if (relation.query !== null) {
      const columns = this.#definition(relation, relation.query, location, (select) => this.select(select, undefined));
      const viewNames = relation.columns.map(({ name }) => name);
      return { name: relation.name, schema: relation.schema, columns: rename(columns, viewNames) };
    }
    const tableClass = this.#usage.read(relation, location);
    const rows = this.tableRows(relation, location, 'r');
    if (tableClass.kind === 'sharded') {
      const slot = rows.columns.find(({ name }) => name === tableClass.key)!.slot!;
      this.#usage.keys.push({ slot, rejection: () => unbound(relation, tableClass.key, location) });
    }
    return rows;
  }

  #join(join: JoinExpr, parent: Scope, before: From): From {
    const left = this.#item(join.larg!, parent, before);
    const right = this.#item(join.rarg!, parent, combine(before, left));
    const both = combine(left, right);
    const filtered = { JOIN_INNER: both, JOIN_LEFT: right, JOIN_RIGHT: left }[join.jointype as string]?.slots ?? [];
    const scope = { from: both, parent };
    const keys = { JOIN_INNER: both, JOIN_LEFT: left, JOIN_RIGHT: right }[join.jointype as string]?.keys ?? [];
    applyCondition(join.quals, scope, filtered, this.#usage);
    this.expressions(join.quals, scope);

    const common = join.isNatural ? commonNames(left, right) : names(join.usingClause);
    const merged = (common ?? []).map((name): Column => {
      const [a, b] = [left, right].map(({ columns }) => columns.find((column) => column.name === name)?.slot);
      applyEquality(a, b, new Set(filtered));
      const isOneOfThem = a?.type !== undefined && a.type === b?.type && join.jointype !== 'JOIN_FULL';
      return { name, slot: isOneOfThem ? (join.jointype === 'JOIN_RIGHT' ? b : a) : undefined };
    });
    const others = both.columns.filter(({ name }) => !merged.some((column) => column.name === name));
    // Check whether the positions of the join's output columns are known. USING and NATURAL merge each pair of join
    // columns into one, so `others` should lack two columns per pair. If it does not, some join column has a name that
    // the planner does not know, and the later positions are uncertain.
    const isCertain = common !== undefined && others.length === both.columns.length - 2 * merged.length;
    const columns = [...merged, ...(isCertain ? [] : [UNKNOWN_COLUMNS]), ...(common === undefined ? [] : others)];
    if (join.alias !== undefined) {
      return { ...fromRows(withAlias({ name: undefined, columns }, join.alias)), slots: both.slots, keys };
    }
    const usingAlias = join.join_using_alias && { name: join.join_using_alias.aliasname, columns: merged };
    return { tables: usingAlias ? [...both.tables, usingAlias] : both.tables, columns, slots: both.slots, keys };
  }

  #definition<T>(owner: Relation, sql: string, location: number | undefined, analyze: (select: SelectStmt) => T): T {
    const before = this.#within;
    this.#within = { location };
    const definition = parseDefinition(owner, sql, location);
    this.#usage.definitions.push(definition);
    const result = analyze(definition);
    this.#within = before;
    return result;
  }

  #place(location: number | undefined): number | undefined {
    return this.#within === undefined ? location : this.#within.location;
  }
}

export function unbound(table: Relation, key: string, location: number | undefined): Rejection {
  return new Rejection('ST-S001', `table ${qualifiedName(table)} is not restricted to one value of ${key}`, location);
}

export function tableColumns(table: Relation): Column[] {
  return table.columns.map(({ name, builtInType }) => {
    const type = KEY_TYPES.get(builtInType ?? '');
    return { name, slot: type && new Slot(type) };
  });
}

/**
 * Returns a query's output columns, and links them to its input columns for the shard key analysis. `inputs` is the
 * target list, the rows of VALUES, or both sides of a set operation. `pushable` has the input columns to which a
 * condition on the output also applies.
 */
function output(
  inputs: readonly (readonly Column[])[],
  pushable: ReadonlySet<Slot | undefined>,
  isKey: (input: Column) => boolean,
): Column[] {
  const prefixes = inputs.length === 1 ? inputs : inputs.map(knownPrefix);
  return inputs[0]!.map((column, index) => {
    const slots = prefixes.map((columns) => columns[index]?.slot);
    if (!slots.every((slot) => slot !== undefined))
      return column.slot ? { name: column.name, slot: undefined } : column;
    const slot = new Slot(slots.find(({ type }) => type !== undefined)?.type);
    const owner = slots[0]!.owner;
    if (owner !== undefined && slots.every((input) => input.owner?.origin === owner.origin))
      slot.owner = { origin: owner.origin, key: new Slot(owner.key.type) };
    slot.bindTo(slots);
    for (const input of slots) if (pushable.has(input)) input.bindTo([slot]);
    return { name: column.name, slot, isKey: prefixes.every((columns) => isKey(columns[index]!)) };
  });
}

/**
 * Parses the definition of a view or policy. Postgres generated the text, so a syntax error means that the server is
 * newer than the parser.
 */
function parseDefinition(owner: Relation, sql: string, location: number | undefined): SelectStmt {
  try {
    return (parseStatements(sql)[0] as { SelectStmt: SelectStmt }).SelectStmt;
  } catch (error) {
    if (!(error instanceof Rejection) || error.code !== 'ST-S013') throw error;
    const what = `${owner.query === null ? 'a policy of table' : 'view'} ${qualifiedName(owner)}`;
    const message = `${what} uses syntax that Postgres ${grammarMajor()} does not have: ${error.message}`;
    throw new Rejection('ST-S011', message, location);
  }
}

/** Returns the value of a string constant, with or without a cast. */
function constantOf(expression: Node | undefined): string | undefined {
  if (expression !== undefined && 'TypeCast' in expression) return constantOf(expression.TypeCast.arg);
  return expression !== undefined && 'A_Const' in expression ? expression.A_Const.sval?.sval : undefined;
}

function valuesRow(row: Node, scope: Scope): Column[] {
  const items = 'List' in row ? (row.List.items ?? []) : [];
  if (items.some(isStar)) return [UNKNOWN_COLUMNS];
  return items.map((item, index) => ({ name: `column${index + 1}`, slot: slotOf(item, scope) }));
}

/**
 * Returns true if a condition on this SELECT's output can be pushed down to its input rows without changing the result.
 * Aggregates do not prevent that, because a plain column in the select list is constant within each group.
 */
function isTransparent(select: SelectStmt): boolean {
  const { limitCount, limitOffset, lockingClause, distinctClause, groupClause, targetList, sortClause } = select;
  return (
    (limitCount ?? limitOffset ?? lockingClause) === undefined &&
    // The parser represents DISTINCT without ON as a list of one empty node.
    (distinctClause ?? []).every((node) => Object.keys(node).length === 0) &&
    !contains(groupClause, 'GroupingSet') &&
    !contains([targetList, sortClause], 'over')
  );
}

/** Returns the column names that both sides of a join have, or undefined if a side has columns with unknown names. */
function commonNames(left: From, right: From): string[] | undefined {
  const [lefts, rights] = [left, right].map(({ columns }) => columns.map(({ name }) => name));
  if (!lefts!.every((name) => name !== undefined) || rights!.includes(undefined)) return undefined;
  return lefts!.filter((name) => rights!.includes(name));
}

function refersTo(tree: unknown, name: string): boolean {
  if (typeof tree !== 'object' || tree === null) return false;
  return (tree as RangeVar).relname === name || Object.values(tree).some((child) => refersTo(child, name));
}
