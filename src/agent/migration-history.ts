/**
 * Copies the history tables of migration tools into a schema-only copy of a database. Without their rows, a tool would
 * run all of its migrations again on a schema that already has them.
 *
 * The source may be restricted, so a table is copied only if all of its columns are known to describe migrations.
 */
import { type Client, escapeIdentifier } from 'pg';
import { actAs } from '../merge/core/user-privileges.ts';
import { recordsMigrations, toolTableOf } from '../merge/rows/migration-tools.ts';
import { pick, read, type RowOf } from '../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../postgres/catalog/relations.ts';
import { FIRST_NORMAL_OID } from '../postgres/relation.ts';
import { quoteName } from '../postgres/sql-text.ts';

/** Prisma stores the error of a failed migration in this column. An error can quote rows, so it is not copied. */
const ERROR_COLUMN = 'logs';

/** Selects the tables whose types are all built in, so that reading them runs no user code. */
const CANDIDATES = relations(
  { ...pick(RELATION, 'schema', 'name'), columns: columns(pick(COLUMN, 'name')).all, key: RELATION.primaryKey },
  {
    where: `NOT ${RELATION.isBuiltIn} AND c.relkind = 'r' AND ${RELATION.isLogged}
      AND NOT ${columns(COLUMN.name, { where: `a.atttypid >= ${FIRST_NORMAL_OID} OR ${COLUMN.isGenerated}` }).exists}`,
  },
);

/** `from` and `to` are superuser sessions. The rows are written with the privileges of `role`, and fire no triggers. */
export async function copyMigrationHistory(from: Client, to: Client, role: string): Promise<void> {
  for (const candidate of (await read(from, CANDIDATES)).filter(isHistory)) {
    const table = quoteName(candidate.schema, candidate.name);
    const key = candidate.key[0]!;
    const { rows } = await from.query<{ history: string | null }>(
      `SELECT jsonb_agg(to_jsonb(t.*) - $1::text)::text AS history FROM ONLY ${table} AS t`,
      [ERROR_COLUMN],
    );
    await to.query('BEGIN; SET LOCAL session_replication_role = replica');
    await actAs(to, role);
    await to.query(
      `INSERT INTO ${table} OVERRIDING SYSTEM VALUE SELECT * FROM jsonb_populate_recordset(NULL::${table}, $1)`,
      [rows[0]!.history],
    );
    const serial = await to.query<{ name: string | null }>('SELECT pg_get_serial_sequence($1, $2) AS name', [
      table,
      key,
    ]);
    const sequence = serial.rows[0]!.name;
    if (sequence !== null) {
      const id = `${escapeIdentifier(key)}::bigint`;
      await to.query(`SELECT setval($1, max(${id})) FROM ONLY ${table} HAVING max(${id}) > 0`, [sequence]);
    }
    await to.query('COMMIT');
  }
}

function isHistory(table: RowOf<typeof CANDIDATES>): boolean {
  const tool = toolTableOf(table);
  if (tool === undefined || !recordsMigrations(tool)) return false;
  // Later versions of Drizzle add a column with the migration's name to their history table.
  const known = [...tool.columns, ...(tool.incidental ?? []), 'name'];
  return table.columns.every(({ name }) => known.includes(name));
}
