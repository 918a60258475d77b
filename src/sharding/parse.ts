/** Parses SQL with Postgres' own grammar (libpg-query), within limits that bound the time and the stack. */
import { setFlagsFromString } from 'node:v8';
import { loadModule, type Node, parseSync, SqlError } from 'libpg-query';
import { Rejection } from './rejection.ts';

export const STATEMENT_BYTES_MAX = 1024 * 1024;
/** Maximum nesting depth of a parse tree, which bounds the planner's recursion. */
const DEPTH_MAX = 1000;

/** Loads the parser. It must finish before the first call of `parseStatements`. */
export async function loadParser(): Promise<void> {
  // Keep V8 from optimizing WebAssembly. Its optimizer needs about 500 MiB for the function that holds the grammar, and
  // does not make parsing measurably faster.
  setFlagsFromString('--no-wasm-dynamic-tiering --no-wasm-tier-up');
  await loadModule();
}

/** Returns the major version of Postgres whose grammar the parser has. */
export function grammarMajor(): number {
  return Math.floor(parseSync('SELECT').version! / 10_000);
}

export function parseStatements(sql: string, sizeBytesMax = STATEMENT_BYTES_MAX): Node[] {
  const sizeBytes = Buffer.byteLength(sql);
  if (sizeBytes > sizeBytesMax) throw tooLarge(sizeBytes);
  if (sql.includes('\0')) throw new Rejection('ST-S013', 'the statement contains a NUL character');
  if (sql.trim() === '') return [];
  try {
    const statements = (parseSync(sql).stmts ?? []).map(({ stmt }) => stmt!);
    if (isDeeperThan(statements, DEPTH_MAX)) throw tooDeep();
    return statements;
  } catch (error) {
    if (!(error instanceof SqlError)) throw error;
    if (/^(stack depth limit exceeded|memory exhausted)/.test(error.message)) throw tooDeep();
    throw new Rejection('ST-S013', error.message, locationOf(error, sql));
  }
}

/** The byte ranges of the statements in a text that `parseStatements` has accepted. */
export function statementRanges(sql: string): [from: number, to: number][] {
  return (parseSync(sql).stmts ?? []).map(({ stmt_location: from = 0, stmt_len: length }) => [
    from,
    length ? from + length : Buffer.byteLength(sql),
  ]);
}

/** The texts of a list of String nodes, such as a qualified name. */
export function names(nodes: readonly Node[] | undefined): string[] {
  return (nodes ?? []).map((node) => ('String' in node ? (node.String.sval ?? '') : '*'));
}

/** Whether a property with this name occurs anywhere in a part of a parse tree. */
export function contains(tree: unknown, property: string): boolean {
  if (typeof tree !== 'object' || tree === null) return false;
  return property in tree || Object.values(tree).some((child) => contains(child, property));
}

/** Lists the objects of a parse tree, parents first. It does not descend into those for which `skips` is true. */
export function nodesOf(tree: unknown, skips?: (node: Node) => boolean, found: Node[] = []): Node[] {
  if (typeof tree !== 'object' || tree === null) return found;
  if (!Array.isArray(tree)) found.push(tree as Node);
  if (skips?.(tree as Node) !== true) for (const child of Object.values(tree)) nodesOf(child, skips, found);
  return found;
}

/** Copies a parse tree. Where `replace` returns a node, that node takes the place of the original and its children. */
export function replaced<Tree>(tree: Tree, replace: (node: Node) => Node | undefined): Tree {
  if (typeof tree !== 'object' || tree === null) return tree;
  if (Array.isArray(tree)) return tree.map((child: unknown) => replaced(child, replace)) as Tree;
  return (replace(tree as object as Node) ??
    Object.fromEntries(Object.entries(tree).map(([name, child]) => [name, replaced(child, replace)]))) as Tree;
}

export function tooLarge(sizeBytes: number): Rejection {
  return new Rejection('ST-S012', `the statement has ${sizeBytes} bytes, and the limit is ${STATEMENT_BYTES_MAX}`);
}

/**
 * Converts a parser error's position to a byte offset. The parser counts characters, and reports 0 both for the first
 * one and for no position.
 */
function locationOf({ message, sqlDetails }: SqlError, sql: string): number | undefined {
  const characters = sqlDetails?.cursorPosition ?? 0;
  if (characters === 0 && !message.includes(' at or near ')) return undefined;
  return Buffer.byteLength(Array.from(sql).slice(0, characters).join(''));
}

function tooDeep(): Rejection {
  return new Rejection('ST-S012', 'the statement is nested too deeply');
}

function isDeeperThan(tree: unknown, depth: number): boolean {
  if (typeof tree !== 'object' || tree === null) return false;
  return depth === 0 || Object.values(tree).some((child) => isDeeperThan(child, depth - 1));
}
