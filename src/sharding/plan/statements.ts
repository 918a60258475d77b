/**
 * Analyzes SELECT, INSERT, UPDATE and DELETE statements for routing. Every row that a statement writes must have the
 * statement's shard key value, both before and after the write.
 */
import type {
  DeleteStmt,
  InsertStmt,
  Node,
  OnConflictClause,
  RangeVar,
  ResTarget,
  SelectStmt,
  UpdateStmt,
} from 'libpg-query';
import { expression } from '../deparse.ts';
import { Rejection } from '../rejection.ts';
import type { Policy, Relation } from '../schema/catalog.ts';
import { qualifiedName } from '../schema/declaration.ts';
import { impliesKey } from '../schema/implied-keys.ts';
import { Slot } from './bindings.ts';
import { applyCondition, isStar, slotOf } from './conditions.ts';
import { Queries, tableColumns, unbound } from './queries.ts';
import { type Column, combine, type From, fromRows, knownPrefix, NO_FROM, type Scope, withAlias } from './scope.ts';
import type { Usage } from './usage.ts';

interface Target {
  readonly table: Relation;
  readonly from: From;
  readonly location: number | undefined;
  /** The shard key column of the table being written, or undefined if the table is not sharded. */
  readonly key: { readonly name: string; readonly slot: Slot } | undefined;
}

export class Statements {
  readonly queries: Queries;
  readonly #usage: Usage;

  constructor(usage: Usage) {
    this.#usage = usage;
    this.queries = new Queries(usage, (statement, scope) => this.analyze(statement, scope));
  }

  analyze(statement: Node, outer?: Scope): readonly Column[] {
    if ('SelectStmt' in statement) return this.queries.select(statement.SelectStmt, outer);
    if ('InsertStmt' in statement) return this.#insert(statement.InsertStmt, outer);
    if ('UpdateStmt' in statement) return this.#change(statement.UpdateStmt, outer);
    if ('DeleteStmt' in statement) return this.#change(statement.DeleteStmt, outer);
    throw unsupported(statement);
  }

  #insert(insert: InsertStmt, outer: Scope | undefined): readonly Column[] {
    const parent = this.queries.with(insert.withClause, outer);
    const target = this.#target(insert.relation!, insert.onConflictClause?.action !== 'ONCONFLICT_UPDATE', undefined);
    const { table, key, location } = target;
    this.#usage.insertedInto.push(table);
    const values = insert.selectStmt === undefined ? [] : this.analyze(insert.selectStmt, parent);
    this.queries.expressions(insert.cols, parent);
    if (key !== undefined) {
      const columns = insert.cols?.map(resTarget) ?? table.columns;
      const index = columns.findIndex(({ name }) => name === key.name);
      const { keyDefault } = this.#usage.schema.forRole(table);
      const value =
        keyDefault !== undefined && usesDefault(insert, index)
          ? this.#usage.sessionValue(expression(keyDefault))
          : knownPrefix(values)[index]?.slot;
      // With OVERRIDING USER VALUE, Postgres ignores the value given for an identity column. The given value therefore
      // cannot be taken as the row's shard key.
      if (insert.override !== 'OVERRIDING_USER_VALUE') key.slot.bindTo([value]);
      const message = `the INSERT into ${qualifiedName(table)} has no constant or parameter for ${key.name}`;
      this.#usage.keys.push({
        slot: key.slot,
        rejection: () => new Rejection('ST-S003', message, location),
        kind: 'target',
      });
    }
    if (insert.onConflictClause !== undefined) this.#onConflict(insert.onConflictClause, target, parent);
    const scope = { from: target.from, parent };
    this.queries.expressions(insert.returningClause, scope);
    return this.queries.targets(insert.returningClause?.exprs, scope);
  }

  #onConflict(clause: OnConflictClause, target: Target, parent: Scope): void {
    const { table, key } = target;
    const excluded = { name: 'excluded', columns: tableColumns(table) };
    const scope = { from: combine(target.from, { ...NO_FROM, tables: [excluded] }), parent };
    this.queries.expressions(clause, scope);
    if (key === undefined) return this.#assignments(clause.targetList, target, scope);
    excluded.columns.find(({ name }) => name === key.name)!.slot!.bindTo([key.slot]);
    this.#assignments(clause.targetList, target, scope);

    const { conname, indexElems } = clause.infer ?? {};
    const arbiters = indexElems
      ? [{ columns: indexElems.flatMap((node) => ('IndexElem' in node ? (node.IndexElem.name ?? []) : [])) }]
      : this.#usage.schema
          .withDescendants(table)
          .flatMap(({ uniqueIndexes }) => uniqueIndexes)
          .filter(({ name }) => conname === undefined || name === conname);
    if (!arbiters.every((index) => impliesKey(this.#usage.schema, table, index))) {
      const message = `ON CONFLICT could match a row of ${qualifiedName(table)} with another ${key.name}`;
      throw new Rejection('ST-S005', message, clause.location);
    }
  }

  #change(change: UpdateStmt & DeleteStmt, outer: Scope | undefined): readonly Column[] {
    const { withClause, relation, fromClause, usingClause, ...expressions } = change;
    const parent = this.queries.with(withClause, outer);
    const target = this.#target(relation!, false, change.targetList === undefined ? 'd' : 'w');
    const scope = { from: this.queries.from(fromClause ?? usingClause, parent, target.from), parent };
    applyCondition(change.whereClause, scope, scope.from.slots, this.#usage);
    this.queries.noteFilter(change.whereClause, scope);
    this.queries.expressions(expressions, scope);
    const { table, key, location } = target;
    if (key !== undefined)
      this.#usage.keys.push({ slot: key.slot, rejection: () => unbound(table, key.name, location), kind: 'target' });
    this.#assignments(change.targetList, target, scope);
    if (change.targetList === undefined) this.#checkReferenceDelete(target);
    this.#usage.leave(change, scope, true);
    return this.queries.targets(change.returningClause?.exprs, scope);
  }

  /**
   * Checks the SET clause of an update. Setting the shard key to its current value is allowed, because ORMs assign
   * every column.
   */
  #assignments(assignments: readonly Node[] | undefined, { table, key }: Target, scope: Scope): void {
    for (const { name, val: value, location } of (assignments ?? []).map(resTarget)) {
      if (key === undefined) this.#checkReferenceUpdate(table, name!, location);
      if (key === undefined || name !== key.name) continue;
      const slot = new Slot(key.slot.type);
      slot.bindTo([slotOf(value, scope)]);
      const message = `the statement could change shard key ${key.name} of ${qualifiedName(table)}`;
      this.#usage.keys.push({ slot, rejection: () => new Rejection('ST-S004', message, location), kind: 'assigned' });
    }
  }

  /**
   * Rejects updates that cannot be copied to the other shards' copies of a reference table. These are updates of a
   * column that is in the primary key, is referenced by a foreign key, or has a sequence. The other shards find the row
   * by its primary key, and run no foreign key actions when they update it.
   */
  #checkReferenceUpdate(table: Relation, column: string, location: number | undefined): void {
    const { schema } = this.#usage;
    if (schema.classOf(table).kind !== 'reference') return;
    const tables = schema.withDescendants(table);
    const isReferredTo = schema.catalog.relations.some(({ foreignKeys }) =>
      foreignKeys.some(
        ({ target, targetColumns }) => targetColumns.includes(column) && tables.some(({ oid }) => oid === target),
      ),
    );
    const isNumbered = table.columns.some(({ name, hasSequence }) => name === column && hasSequence);
    if (!isReferredTo && !isNumbered && !tables.some(({ primaryKey }) => primaryKey.includes(column))) return;
    throw new Rejection(
      'ST-S004',
      `the statement could change key column ${column} of reference table ${qualifiedName(table)}`,
      location,
    );
  }

  /**
   * Rejects a DELETE from a reference table that has DELETE triggers, because each trigger would fire once per shard.
   * Every shard runs the DELETE itself, in order to apply foreign key actions to its own rows.
   */
  #checkReferenceDelete({ table, location }: Target): void {
    const { schema, deletedFrom } = this.#usage;
    deletedFrom.push(table);
    if (schema.classOf(table).kind !== 'reference') return;
    const triggered = schema
      .changedWith(table)
      .find((each) => each.hasDeleteTriggers && schema.classOf(each).kind === 'reference');
    if (triggered === undefined) return;
    throw new Rejection('ST-S011', `reference table ${qualifiedName(triggered)} has a DELETE trigger`, location);
  }

  #target(reference: RangeVar, onlyInserts: boolean, command: Policy['command'] | undefined): Target {
    const { location } = reference;
    const table = this.queries.findRelation(reference);
    const tableClass = this.#usage.write(table, location, onlyInserts);
    const rows = this.queries.tableRows(table, location, command);
    const from = fromRows(withAlias(rows, reference.alias));
    if (tableClass.kind !== 'sharded') return { table, from, location, key: undefined };
    const slot = rows.columns.find(({ name }) => name === tableClass.key)!.slot!;
    return { table, from, location, key: { name: tableClass.key, slot } };
  }
}

export function unsupported(statement: Node): Rejection {
  const words = Object.keys(statement)[0]!.replace(/Stmt$/, '').replace(/db$/, 'Database');
  return new Rejection('ST-S011', `${words.replaceAll(/(?<=.)(?=[A-Z])/g, ' ').toUpperCase()} is not supported`);
}

/** Returns the rows of an INSERT with VALUES or DEFAULT VALUES, or undefined if it inserts the result of a query. */
export function valuesOf({ selectStmt: source }: InsertStmt): Node[][] | undefined {
  if (source === undefined) return [[]];
  const { valuesLists, withClause, sortClause, limitCount, limitOffset } = (source as { SelectStmt: SelectStmt })
    .SelectStmt;
  if (withClause ?? sortClause ?? limitCount ?? limitOffset) return undefined;
  const rows = valuesLists?.map((row) => ('List' in row ? row.List.items! : []));
  return rows?.some((row) => row.some(isStar)) === true ? undefined : rows;
}

/**
 * Returns true if every inserted row gets a column's default. `index` is the column's position in the INSERT's column
 * list, or -1 if it is not listed.
 */
function usesDefault(insert: InsertStmt, index: number): boolean {
  return index < 0 || valuesOf(insert)?.every((row) => index >= row.length || 'SetToDefault' in row[index]!) === true;
}

export function resTarget(node: Node): ResTarget {
  return (node as { ResTarget: ResTarget }).ResTarget;
}
