/**
 * Copies the rows of unlogged tables, and the values of unlogged sequences, into the cluster that a fast-forward puts
 * in their place. Their pages cannot be reused, because the transaction IDs in them mean something else there.
 *
 * Tables are matched by name, and must have the source's columns (control/merge/fast-forward-check.ts). Rows are
 * written with users' privileges, and fire no triggers.
 */
import { type Client, DatabaseError } from 'pg';
import { StrataError } from '../base/errors.ts';
import { withAdminSession } from '../compute/admin/admin-sessions.ts';
import { ADMIN_DATABASE } from '../compute/admin/admin.ts';
import type { Compute } from '../compute/compute.ts';
import { actAs, type UserPrivileges } from '../merge/core/user-privileges.ts';
import { copyOut } from '../pg-tools/copy-out.ts';
import { runRaw } from '../pg-tools/raw-query.ts';

const RELATIONS = `SELECT format('%I.%I', nspname, relname) AS name, relkind = 'S' AS "isSequence",
    (SELECT '(' || string_agg(quote_ident(attname), ', ' ORDER BY attnum) || ')' FROM pg_attribute
      WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '') AS columns
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'S') AND relpersistence = 'u' AND pg_relation_size(c.oid) > 0 ORDER BY relkind = 'r'`;

/** Marks a table's foreign keys as unchecked, and selects the statements that check them. */
const UNCHECK_KEYS = `UPDATE pg_constraint SET convalidated = false
  WHERE contype = 'f' AND convalidated AND conparentid = 0 AND conrelid = $1::regclass
  RETURNING format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname) AS sql`;

/** These settings make every value the same after it is written as text and read again. */
const EXACT_TEXT = `SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
  SET lc_monetary = 'C'; SET xmloption = content; SET array_nulls = on; SET statement_timeout = 0`;

interface Relation {
  readonly name: string;
  readonly isSequence: boolean;
  readonly columns: string | null;
}

export async function copyUnlogged(
  from: Compute,
  to: Compute,
  databases: readonly string[],
  rights: UserPrivileges,
): Promise<void> {
  const role = await withAdminSession(to.adminAddress, ADMIN_DATABASE, (client) => rights.makeRole(client));
  for (const database of databases) {
    await withAdminSession(from.adminAddress, database, (there) =>
      withAdminSession(to.adminAddress, database, (here) => copyDatabase(there, here, role)),
    ).catch((error: unknown) => {
      if (!(error instanceof DatabaseError)) throw error;
      const what = `could not keep the rows of unlogged tables in database ${database} (${error.message})`;
      throw new StrataError('conflict', `${what}: truncate them, or merge without a fast-forward`, { cause: error });
    });
  }
  await rights.dropRoles((database = ADMIN_DATABASE) => to.openSession(database));
}

async function copyDatabase(from: Client, to: Client, role: string): Promise<void> {
  for (const client of [from, to]) await client.query(EXACT_TEXT);
  const { rows: relations } = await from.query<Relation>(RELATIONS);
  const checks: string[] = [];
  for (const { name, isSequence } of relations) {
    if (isSequence) await advanceSequence(from, to, name);
    else checks.push(...(await to.query<{ sql: string }>(UNCHECK_KEYS, [name])).rows.map(({ sql }) => sql));
  }
  await to.query('BEGIN; SET LOCAL session_replication_role = replica');
  await actAs(to, role);
  for (const { name, columns } of relations.filter(({ isSequence }) => !isSequence)) {
    const table = `${name} ${columns ?? ''}`;
    await runRaw(to, Buffer.from(`COPY ${table} FROM STDIN`), copyOut(from, `COPY ${table} TO STDOUT`));
  }
  for (const sql of checks) await to.query(sql);
  await to.query('COMMIT');
}

/** A sequence that is further ahead has been moved to the branch's new range of IDs. */
async function advanceSequence(from: Client, to: Client, name: string): Promise<void> {
  const find = 'SELECT seqincrement > 0 AS ascends FROM pg_sequence WHERE seqrelid = to_regclass($1)';
  const [found] = (await to.query<{ ascends: boolean }>(find, [name])).rows;
  if (found === undefined) return;
  const [state] = (await from.query<{ last_value: string; is_called: boolean }>(`TABLE ${name}`)).rows;
  await to.query(`SELECT setval($1, $2, $3) FROM ${name} WHERE last_value ${found.ascends ? '<=' : '>='} $2`, [
    name,
    state!.last_value,
    state!.is_called,
  ]);
}
