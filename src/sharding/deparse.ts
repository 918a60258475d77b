/**
 * Converts parts of a parse tree back to SQL text. To guard against conversion errors, the text is parsed again, and is
 * used only if that gives the same tree.
 */
import { isDeepStrictEqual } from 'node:util';
import type { BoolExpr, InferClause, Node, SelectStmt, TypeName } from 'libpg-query';
import { deparseSync } from 'pgsql-deparser';
import { quoteName } from '../postgres/sql-text.ts';
import { names, parseStatements, replaced } from './parse.ts';
import { Rejection } from './rejection.ts';

/** Parse tree fields that record how a statement was written, not what it means. */
const NOTATION = /^(?:\w*location|\w*list_start|\w*list_end|funcformat)$/;

export function statementSql(statement: Node): string {
  try {
    const sql = deparseSync(withQuotedConstraint(statement), { pretty: false });
    if (isDeepStrictEqual(meaning(parseStatements(sql, Infinity)), meaning([statement]))) return sql;
  } catch (error) {
    if (error instanceof Rejection && error.code === 'ST-S012') throw error;
  }
  throw new Rejection('ST-S017', 'the router cannot rewrite the syntax of this statement');
}

export function expressionSql(expression: Node): string {
  const select = selectOf({ targetList: [{ ResTarget: { val: expression } }] });
  return `(${statementSql({ SelectStmt: select }).slice('SELECT '.length)})`;
}

/** Completes the clauses of a SELECT with the fields that the parser always sets. */
export function selectOf(clauses: SelectStmt): SelectStmt {
  return { limitOption: 'LIMIT_OPTION_DEFAULT', op: 'SETOP_NONE', ...clauses };
}

/** Parses a SELECT, and puts `values` in the places of `$1`, `$2` and so on. */
export function query(sql: string, ...values: readonly Node[]): SelectStmt {
  const filled = replaced(parseStatements(sql)[0]!, (node) =>
    'ParamRef' in node ? values[node.ParamRef.number! - 1] : undefined,
  );
  return (filled as { SelectStmt: SelectStmt }).SelectStmt;
}

/** Parses an expression, and puts `values` in the places of `$1`, `$2` and so on. */
export function expression(sql: string, ...values: readonly Node[]): Node {
  return query(`SELECT WHERE ${sql}`, ...values).whereClause!;
}

/** Returns a parse tree without the fields that record how it was written. */
export function meaning(tree: unknown): unknown {
  if (typeof tree !== 'object' || tree === null) return tree;
  if (Array.isArray(tree)) return tree.map(meaning);
  let node = 'boolop' in tree ? { ...tree, args: operands(tree as BoolExpr) } : tree;
  // The deparser leaves out the schema of some built-in types.
  const type = 'typemod' in tree ? (tree as TypeName).names : undefined;
  if (type?.length === 2 && names(type)[0] === 'pg_catalog') node = { ...tree, names: type.slice(1) };
  const entries = Object.entries(node).filter(([name, value]) => value !== undefined && !NOTATION.test(name));
  return Object.fromEntries(entries.map(([name, value]) => [name, meaning(value)]));
}

/** The deparser does not quote the name in ON CONFLICT ON CONSTRAINT. */
function withQuotedConstraint(statement: Node): Node {
  return replaced(statement, (node) => {
    const { conname } = node as InferClause;
    return conname === undefined || 'contype' in node
      ? undefined
      : ({ conname: quoteName(conname) } as unknown as Node);
  });
}

/** Flattens nested AND or OR operands, because both are associative. */
function operands({ boolop, args = [] }: BoolExpr): Node[] {
  if (boolop === 'NOT_EXPR') return args;
  return args.flatMap((arg) => ('BoolExpr' in arg && arg.BoolExpr.boolop === boolop ? operands(arg.BoolExpr) : [arg]));
}
