/**
 * Converts parts of a parse tree back to SQL text. To guard against conversion errors, the text is parsed again, and is
 * used only if that gives the same tree.
 */
import { isDeepStrictEqual } from 'node:util';
import type { BoolExpr, Node, SelectStmt } from 'libpg-query';
import { deparseSync } from 'pgsql-deparser';
import { parseStatements } from '../parse.ts';
import { Rejection } from '../rejection.ts';

/** Parse tree fields that record how a statement was written, not what it means. */
const NOTATION = /^(?:\w*location|\w*list_start|\w*list_end|funcformat)$/;

export function notScatterable(what: string, location?: number): Rejection {
  return new Rejection('ST-S017', `a scatter read does not support ${what}`, location);
}

export function selectSql(clauses: SelectStmt): string {
  const statement: Node = { SelectStmt: { limitOption: 'LIMIT_OPTION_DEFAULT', op: 'SETOP_NONE', ...clauses } };
  try {
    const sql = deparseSync(statement, { pretty: false });
    if (isDeepStrictEqual(meaning(parseStatements(sql)), meaning([statement]))) return sql;
  } catch (error) {
    if (error instanceof Rejection && error.code === 'ST-S012') throw error;
  }
  throw notScatterable('the syntax of one of these expressions');
}

export function expressionSql(expression: Node): string {
  return `(${selectSql({ targetList: [{ ResTarget: { val: expression } }] }).slice('SELECT '.length)})`;
}

function meaning(tree: unknown): unknown {
  if (typeof tree !== 'object' || tree === null) return tree;
  if (Array.isArray(tree)) return tree.map(meaning);
  const node = 'boolop' in tree ? { ...tree, args: operands(tree as BoolExpr) } : tree;
  const entries = Object.entries(node).filter(([name, value]) => value !== undefined && !NOTATION.test(name));
  return Object.fromEntries(entries.map(([name, value]) => [name, meaning(value)]));
}

/** Flattens nested AND or OR operands, because both are associative. */
function operands({ boolop, args = [] }: BoolExpr): Node[] {
  if (boolop === 'NOT_EXPR') return args;
  return args.flatMap((arg) => ('BoolExpr' in arg && arg.BoolExpr.boolop === boolop ? operands(arg.BoolExpr) : [arg]));
}
