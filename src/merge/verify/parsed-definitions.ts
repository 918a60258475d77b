/**
 * Decides whether two definitions that differ in their casts or parentheses mean the same in the target.
 *
 * Postgres adds and removes casts when it parses a definition for columns whose types have changed. The target
 * therefore parses the differing expressions of both definitions in a view that is rolled back, and prints them again.
 */
import type { Fact, FactBase } from '@supabase/pg-delta/core';
import { type Client, DatabaseError } from 'pg';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { readCells } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { piecesOf, stableDefinition } from '../diff/same-definition.ts';

export interface VerifiedTarget {
  readonly client: Client;
  readonly role: MergeRole | undefined;
}

/** The result of comparing two definitions. `unknown` means that an expression cannot be parsed outside its object. */
export type Equivalence = 'same' | 'different' | 'unknown';

type Printed = string | typeof NO_EXPRESSION | typeof REJECTED;

const NO_EXPRESSION = Symbol('no expression');
const REJECTED = Symbol('rejected');
const SYNTAX_ERROR = '42601';
const QUERY = /^\s*(?:SELECT|WITH|VALUES)\b/;
const RELATIONS: ReadonlySet<string> = new Set(['table', 'foreignTable', 'view', 'materializedView']);
/**
 * The SQLSTATEs of deadlocks, lock timeouts and cancellations, which do not show whether the expression being parsed is
 * valid.
 */
const INTERRUPTED = /^(?:40|5)/;

/**
 * Decides whether two versions of a definition mean the same, by having Postgres parse their expressions in the merge's
 * target. Both `definitions` describe the schema object `fact`. `facts` is the target's schema, which contains that
 * object.
 */
export async function compareParsed(
  target: VerifiedTarget,
  facts: FactBase,
  fact: Fact,
  definitions: readonly [string, string],
): Promise<Equivalence> {
  // The expressions in a rewrite rule, function or procedure cannot be parsed on their own, because they depend on the
  // statements and parameters around them. The result is therefore `unknown`.
  if (fact.id.kind === 'rule' || 'args' in fact.id) return 'unknown';
  const view = quoteName(('schema' in fact.id ? fact.id.schema : null) ?? 'public', 'strata_merge_expression');
  const from = fromClauseOf(facts, fact);
  const print = (text: string): Promise<Printed> => {
    const condition = QUERY.test(text) ? `EXISTS (${text.replace(/;$/, '')})` : `(${text}) IS NULL`;
    return printQuery(target, view, `SELECT ${condition} AS result ${from}`);
  };
  const compare = async (first: string, second: string): Promise<Equivalence> => {
    if (first === second) return 'same';
    const printed = await print(first);
    if (printed === REJECTED) return 'unknown';
    if (printed !== NO_EXPRESSION) return printed === (await print(second)) ? 'same' : 'different';
    const [pieces, others] = [piecesOf(first), piecesOf(second)];
    if (pieces.length !== others.length || pieces[0] === first) return 'unknown';
    const results = new Set<Equivalence>();
    for (const [at, piece] of pieces.entries()) results.add(await compare(piece, others[at]!));
    return (['different', 'unknown'] as const).find((each) => results.has(each)) ?? 'same';
  };
  return compare(...definitions);
}

/** Returns a FROM clause that provides the columns that the expressions of the schema object `fact` can use. */
function fromClauseOf(facts: FactBase, fact: Fact): string {
  if (fact.id.kind === 'view' || fact.id.kind === 'materializedView') return '';
  if (fact.id.kind === 'publicationRel') return `FROM ${quoteName(fact.id.schema, fact.id.table)}`;
  for (let owner: Fact | undefined = fact; owner !== undefined; owner = owner.parent && facts.get(owner.parent)) {
    const { id, payload } = owner;
    if (id.kind === 'domain') return `FROM (SELECT NULL::${payload['baseType'] as string} AS value) AS domain`;
    if (!RELATIONS.has(id.kind) || !('schema' in id && 'name' in id)) continue;
    const name = quoteName(id.schema, id.name);
    return fact.id.kind === 'trigger' ? `FROM ${name} AS old, ${name} AS new` : `FROM ${name}`;
  }
  return '';
}

async function printQuery({ client, role }: VerifiedTarget, view: string, query: string): Promise<Printed> {
  await role?.actAsMergeRoleWithoutFunctions();
  await client.query('SAVEPOINT parsing');
  let printed: Printed;
  try {
    // Use the extended query protocol, so that the expression cannot add further statements.
    const statement = { text: `CREATE VIEW ${view} AS ${query}`, queryMode: 'extended' };
    await client.query(statement);
    await role?.actAsMergeRole();
    printed = stableDefinition((await readCells(client, `SELECT pg_get_viewdef(${literal(view)}::regclass)`))[0]![0]!);
  } catch (error) {
    if (!(error instanceof DatabaseError) || INTERRUPTED.test(error.code ?? '')) throw error;
    printed = error.code === SYNTAX_ERROR ? NO_EXPRESSION : REJECTED;
  }
  await client.query('ROLLBACK TO parsing; RELEASE parsing');
  await role?.actAsMergeRole();
  return printed;
}
