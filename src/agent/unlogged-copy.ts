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
import { not, read, sql } from '../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../postgres/catalog/relations.ts';
import { readSequenceStates } from '../postgres/catalog/sequence-states.ts';

const RELATIONS = relations(
  {
    name: RELATION.qualifiedName,
    isSequence: sql<boolean>(`c.relkind = 'S'`),
    names: columns(COLUMN.quotedName, { where: not(COLUMN.isGenerated) }).all,
  },
  {
    where: `c.relkind IN ('r', 'S') AND ${RELATION.isUnlogged} AND pg_relation_size(c.oid) > 0`,
    orderBy: `c.relkind = 'r'`,
  },
);

/** Marks a table's foreign keys as unchecked, and selects the statements that check them. */
const UNCHECK_KEYS = `UPDATE pg_constraint SET convalidated = false
  WHERE contype = 'f' AND convalidated AND conparentid = 0 AND conrelid = $1::regclass
  RETURNING format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname) AS sql`;

/** These settings make every value the same after it is written as text and read again. */
const EXACT_TEXT = `SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
  SET lc_monetary = 'C'; SET xmloption = content; SET array_nulls = on; SET statement_timeout = 0`;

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
  const unlogged = await read(from, RELATIONS);
  const checks: string[] = [];
  for (const { name, isSequence } of unlogged) {
    if (isSequence) await advanceSequence(from, to, name);
    else checks.push(...(await to.query<{ sql: string }>(UNCHECK_KEYS, [name])).rows.map(({ sql }) => sql));
  }
  await to.query('BEGIN; SET LOCAL session_replication_role = replica');
  await actAs(to, role);
  for (const { name, names } of unlogged.filter(({ isSequence }) => !isSequence)) {
    const table = names.length === 0 ? name : `${name} (${names.join(', ')})`;
    await runRaw(to, Buffer.from(`COPY ${table} FROM STDIN`), copyOut(from, `COPY ${table} TO STDOUT`));
  }
  for (const check of checks) await to.query(check);
  await to.query('COMMIT');
}

/** A sequence that is further ahead has been moved to the branch's new range of IDs. */
async function advanceSequence(from: Client, to: Client, name: string): Promise<void> {
  const find = 'SELECT seqincrement > 0 AS ascends FROM pg_sequence WHERE seqrelid = to_regclass($1)';
  const [found] = (await to.query<{ ascends: boolean }>(find, [name])).rows;
  if (found === undefined) return;
  const { lastValue, isCalled } = (await readSequenceStates(from, [name])).get(name)!;
  await to.query(`SELECT setval($1, $2, $3) FROM ${name} WHERE last_value ${found.ascends ? '<=' : '>='} $2`, [
    name,
    lastValue,
    isCalled,
  ]);
}
