/**
 * Finds the equalities in a SQL condition, and determines which of their operands could be a shard key or its value.
 */
import type { Node } from 'libpg-query';
import { KEY_TYPES } from '../keys.ts';
import { names } from '../parse.ts';
import { Slot } from './bindings.ts';
import { columnOf, type Scope } from './scope.ts';

/**
 * A condition `column IN (values)`. It fixes the column to a single value if all the values are equal, as they are in
 * Prisma's relation queries.
 */
export interface InList {
  readonly slot: Slot;
  readonly values: readonly (Slot | undefined)[];
}

/** The part of a statement's analysis that conditions use (usage.ts). */
export interface Conditions {
  readonly lists: InList[];
  sessionValue(expression: Node): Slot | undefined;
}

/**
 * Records which columns a SQL condition restricts to a single value. Only the columns in `filtered` are considered. The
 * caller passes the columns of the tables whose rows the condition can remove. For example, the ON condition of a LEFT
 * JOIN cannot remove rows of the left table.
 */
export function applyCondition(
  condition: Node | undefined,
  scope: Scope,
  filtered: readonly Slot[],
  usage: Conditions,
): void {
  if (condition === undefined) return;
  const slots = new Set(filtered);
  for (const [left, right] of equalities(condition)) {
    const [leftSlot, rightSlot] = [slotOf(left, scope), slotOf(right, scope)];
    applyEquality(leftSlot, rightSlot, slots);
    if (leftSlot !== undefined && rightSlot !== undefined) continue;
    const [column, value] = leftSlot === undefined ? [right, left] : [left, right];
    // Policies often compare a key as text, because settings are text. The router parses such a value as a key.
    const isText = 'TypeCast' in column && slotOf(column, scope)?.type === 'text';
    const slot = slotOf(isText ? column.TypeCast.arg : column, scope);
    if (slot !== undefined && slots.has(slot)) slot.bindTo([usage.sessionValue(value)]);
  }
  for (const [left, items] of inLists(condition)) {
    const slot = slotOf(left, scope);
    if (slot !== undefined && slots.has(slot))
      usage.lists.push({ slot, values: items.map((item) => slotOf(item, scope)) });
  }
}

export function applyEquality(left: Slot | undefined, right: Slot | undefined, filtered: ReadonlySet<Slot>): void {
  if (left !== undefined && filtered.has(left)) left.bindTo([right]);
  if (right !== undefined && filtered.has(right)) right.bindTo([left]);
}

/**
 * Returns the `Slot` that tracks the expression in the shard key analysis. Only columns, constants, parameters and
 * value-preserving casts of them have one.
 */
export function slotOf(expression: Node | undefined, scope: Scope): Slot | undefined {
  if (expression === undefined) return undefined;
  if ('ColumnRef' in expression) return columnOf(expression, scope)?.slot;
  if ('ParamRef' in expression) return new Slot(undefined, { parameter: expression.ParamRef.number ?? 0 });
  if ('A_Const' in expression) {
    const { ival, fval, sval } = expression.A_Const;
    if (sval !== undefined) return new Slot(undefined, { constant: sval.sval ?? '' });
    const digits = ival === undefined ? (fval?.fval ?? '') : String(ival.ival ?? 0);
    return /^-?\d+$/.test(digits) ? new Slot('integer', { constant: digits }) : undefined;
  }
  if (!('TypeCast' in expression)) return undefined;
  const { arg, typeName = {} } = expression.TypeCast;
  const [name = '', schema = 'pg_catalog'] = names(typeName.names).toReversed();
  const isPlain = schema === 'pg_catalog' && typeName.typmods === undefined && typeName.arrayBounds === undefined;
  const type = isPlain ? KEY_TYPES.get(name) : undefined;
  const operand = slotOf(arg, scope);
  if (type === undefined || operand === undefined) return undefined;
  if (operand.type === type) return operand;
  const slot = new Slot(type);
  slot.bindTo([operand]);
  return slot;
}

/** The conditions that AND connects to form `condition`. */
export function conjuncts(condition: Node | undefined): Node[] {
  if (condition === undefined) return [];
  const isAnd = 'BoolExpr' in condition && condition.BoolExpr.boolop === 'AND_EXPR';
  return isAnd ? condition.BoolExpr.args!.flatMap(conjuncts) : [condition];
}

/** The pairs of expressions that are equal in every row for which the condition is true. */
export function* equalities(condition: Node): Generator<[Node, Node]> {
  if ('BoolExpr' in condition && condition.BoolExpr.boolop === 'AND_EXPR') {
    for (const part of condition.BoolExpr.args ?? []) yield* equalities(part);
  }
  if (!('A_Expr' in condition)) return;
  const { kind, name, lexpr: left, rexpr } = condition.A_Expr;
  if (left === undefined || rexpr === undefined || !['=', 'pg_catalog.='].includes(names(name).join('.'))) return;
  const isOneOfOne = kind === 'AEXPR_IN' && 'List' in rexpr && rexpr.List.items?.length === 1;
  if (kind !== 'AEXPR_OP' && !isOneOfOne) return;
  const right = isOneOfOne ? rexpr.List.items![0]! : rexpr;
  if (!('RowExpr' in left && 'RowExpr' in right)) return yield [left, right];
  const [lefts, rights] = [left.RowExpr.args ?? [], right.RowExpr.args ?? []];
  // Do not pair the fields of two row constructors if either contains `t.*`. It expands to several columns, so fields
  // at the same position need not correspond.
  if (lefts.length !== rights.length || [...lefts, ...rights].some(isStar)) return;
  for (const [index, each] of lefts.entries()) yield [each, rights[index]!];
}

function* inLists(condition: Node): Generator<[Node, readonly Node[]]> {
  if ('BoolExpr' in condition && condition.BoolExpr.boolop === 'AND_EXPR') {
    for (const part of condition.BoolExpr.args ?? []) yield* inLists(part);
  }
  if (!('A_Expr' in condition)) return;
  const { kind, name, lexpr: left, rexpr: list } = condition.A_Expr;
  const isIn = kind === 'AEXPR_IN' && names(name).join() === '=' && list !== undefined && 'List' in list;
  if (isIn && list.List.items!.length > 1) yield [left!, list.List.items!];
}

/** Returns true for `*`, `t.*` and `(expression).*`. */
export function isStar(expression: Node): boolean {
  const fields =
    'ColumnRef' in expression
      ? expression.ColumnRef.fields
      : 'A_Indirection' in expression
        ? expression.A_Indirection.indirection
        : undefined;
  return fields !== undefined && 'A_Star' in fields.at(-1)!;
}
