/**
 * The table in which a branch that follows a source by logical replication stores its position (follow/logical/). It
 * is a member of the extension plpgsql, so that dumps omit it. A copy of the branch drops it at its first start.
 */
import type { Client } from 'pg';
import { FOLLOW_SCHEMA as SCHEMA, FOLLOW_STATE, hasFollowState } from '../../api/follow/state-table.ts';
import { SERIALIZABLE_LATER } from '../../api/settings/settable-names.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { readSqlFile } from '../../postgres/sql-text.ts';
import type { Connect } from './owner-privileges.ts';

/** The indexes by which the engine finds the rows of tables without a key (follow/logical/target/row-index.ts). */
export const ROW_INDEX_PREFIX = 'strata_follow_rows_';
export const ROW_INDEXES = `SELECT indexrelid::regclass::text AS name
  FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE i.relname ~ '^${ROW_INDEX_PREFIX}'`;
const MARKED_SERIALIZABLE = `SELECT concat_ws(' IN ', 'ROLE ' || nullif(setrole, 0)::regrole,
    'DATABASE ' || quote_ident(datname)) AS holder
  FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
  WHERE '${SERIALIZABLE_LATER}=on' = ANY (setconfig)`;

export async function createFollowState(client: Client): Promise<void> {
  await client.query(readSqlFile(import.meta.dirname, 'follow-state.sql'));
}

/** Removes the traces of following from every database that has the table. Some readers keep the table itself. */
export async function dropFollowState(client: Client, connect: Connect, keepsTable = false): Promise<void> {
  const { rows } = await client.query<{ name: string }>(
    `SELECT datname AS name FROM pg_database WHERE oid >= ${FIRST_NORMAL_OID} AND datallowconn AND datconnlimit <> -2`,
  );
  for (const { name } of rows) {
    const session = await connect(name);
    try {
      if (!(await hasFollowState(session))) continue;
      for (const { holder } of (await session.query<{ holder: string }>(MARKED_SERIALIZABLE)).rows) {
        await session.query(`ALTER ${holder} SET default_transaction_isolation = serializable;
          ALTER ${holder} RESET ${SERIALIZABLE_LATER}`);
      }
      const indexes = await session.query<{ name: string }>(ROW_INDEXES);
      for (const index of indexes.rows) await session.query(`DROP INDEX ${index.name}`);
      if (keepsTable) continue;
      await session.query(`ALTER EXTENSION plpgsql DROP TABLE ${FOLLOW_STATE};
        ALTER EXTENSION plpgsql DROP SCHEMA ${SCHEMA}; DROP SCHEMA ${SCHEMA} CASCADE`);
    } finally {
      await session.end();
    }
  }
}
