/** Runs the schema statements of a merge in its target, each with the least privileges that it needs. */
import type { Client, DatabaseError } from 'pg';
import { attempt, VIOLATIONS } from '../../core/attempt.ts';
import { conflictMessage } from '../../core/conflict-messages.ts';
import type { Conflicts } from '../../core/conflicts.ts';
import { isGrant } from '../../core/granted-object.ts';
import { withOwnersPath, type WithPath } from '../../core/owners-path.ts';
import { readCells } from '../../core/tables.ts';
import { FUNCTION_REFUSED, type MergeRole } from '../../core/user-privileges.ts';
import { COMPARING } from '../../diff/compare-databases.ts';
import { ownedIn } from '../../schema/merge-schema.ts';
import { isTypeChange } from '../../schema/type-changes.ts';
import { NO_CAST } from './retyped-columns.ts';

export const WAITING = `SET LOCAL lock_timeout = '10s'`;
/**
 * Gives the merge a short deadlock timeout. In a deadlock with a client, the merge then detects it first, so Postgres
 * aborts the merge and not the client.
 */
const SHORT_DEADLOCK_TIMEOUT = 'SET LOCAL deadlock_timeout = 10';
/** Begins the merge's transaction in its target. */
export const MERGING = `BEGIN ISOLATION LEVEL READ COMMITTED; ${WAITING}; ${SHORT_DEADLOCK_TIMEOUT};
  SET LOCAL check_function_bodies = off; ${COMPARING}`;
const UNDEFINED_OBJECT = '42704';
/** Selects the configuration tables of extensions whose names are among the words `$1`. */
const CONFIGURATION_TABLES = `SELECT c.oid::regclass::text FROM pg_extension JOIN pg_class c ON c.oid = ANY (extconfig)
  WHERE relkind IN ('r', 'p') AND relname = ANY ($1) ORDER BY 1`;

export interface StatementTarget {
  readonly client: Client;
  readonly role: MergeRole | undefined;
  readonly conflicts: Conflicts;
  /** Maps each redacted statement to the one with the real secrets, which is run instead. */
  readonly withSecrets?: ReadonlyMap<string, string>;
}

/** Tries other statements in place of one that failed, by calling `attempt`. Resolves to true if one succeeded. */
export type Retry = (
  failure: { readonly statement: string; readonly error: DatabaseError },
  attempt: (statement: string) => Promise<DatabaseError | undefined>,
) => Promise<boolean>;

/**
 * Runs the statements one at a time, and reports each failure as a conflict. With `retry`, a failed statement is first
 * passed to that function, and a failure that remains ends the run.
 */
export async function runStatements(
  target: StatementTarget,
  statements: readonly string[],
  retry: Retry | false,
): Promise<void> {
  const { role, conflicts } = target;
  await role?.actAsMergeRoleWithoutFunctions();
  for (const statement of statements) {
    const error = await tryStatement(target, statement);
    if (error === undefined) continue;
    if (retry && (await retry({ statement, error }, (other) => tryStatement(target, other)))) continue;
    const about = ownedIn(statement);
    const { code = '', message, detail, schema = about?.schema ?? '', table = about?.name ?? '' } = error;
    const kind = VIOLATIONS[code] ?? (NO_CAST.test(code) && isTypeChange(statement) ? 'cast' : 'schema');
    const cause = detail === undefined ? message : `${message}: ${detail}`;
    const why =
      kind === 'cast' ? conflictMessage('castFailed', cause, statement) : { message: `${cause}: ${statement}` };
    // After an earlier statement caused a conflict, an error about a missing object is probably a consequence of it and
    // is not reported.
    if (code !== UNDEFINED_OBJECT || conflicts.all.length === 0) conflicts.add({ kind, schema, table, ...why });
    if (retry) conflicts.notes.push(...(await notesOnConfiguration(target.client, message)));
    if (retry) break;
  }
  await role?.actAsMergeRole();
}

/**
 * Returns advice for each configuration table of an extension that an error names. A statement that precedes the rows
 * may need a row of such a table. For example, PostGIS looks up the SRID of a new `geography` column.
 */
async function notesOnConfiguration(client: Client, error: string): Promise<string[]> {
  const tables = await readCells(client, CONFIGURATION_TABLES, [error.match(/\w+/g) ?? []]);
  return tables.map(
    ([table]) =>
      `${table}: rows are merged after the schema: if the failed statement needs a row of this table, ` +
      'cherry-pick the table first, and then merge again',
  );
}

/**
 * Runs a schema statement with calls to user functions disallowed. If the statement fails because it needs such a
 * function, it is run again as the owner of the table or domain that it changes. Returns its error, or undefined on
 * success.
 */
async function tryStatement(
  { client, role, withSecrets }: StatementTarget,
  statement: string,
): Promise<DatabaseError | undefined> {
  const run = (withPath: WithPath = (work) => work()) =>
    attempt(client, () => withPath(() => client.query(withSecrets?.get(statement) ?? statement)));
  if (isGrant(statement)) {
    await role?.actAsGrantor(statement);
    const error = await run();
    await role?.actAsMergeRoleWithoutFunctions();
    return error;
  }
  const error = await run();
  const owned = error?.code === FUNCTION_REFUSED ? ownedIn(statement) : undefined;
  if (owned === undefined) return error;
  await role?.actAsOwnerOf(owned);
  const ownersError = await run(withOwnersPath(client, owned));
  await role?.actAsMergeRoleWithoutFunctions();
  return ownersError;
}
