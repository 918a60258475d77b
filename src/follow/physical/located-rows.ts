/** Reads rows by the file and the ctid that a WAL record names. The same code reads the source and a copy of it. */
import { type Client, DatabaseError } from 'pg';
import type { LocatedRows } from '../../api/follow/follower.ts';
import { LATE_BYTES_MAX, LATE_ROW_BYTES_MAX } from '../../api/v2/follow/late-writes.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';

const TABLE = `SELECT format('%I.%I', nspname, relname) AS quoted, nspname || '.' || relname AS name,
    relkind = 'r' AND c.oid >= ${FIRST_NORMAL_OID}
      AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e') AS "isUsers"
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = pg_filenode_relation(0, $1)`;
const AS_TEXT = { rowMode: 'array', types: { getTypeParser: () => String } } as const;
const ROWS_AT_ONCE = 200;
const NO_PRIVILEGE = '42501';

/** Returns undefined if no relation has this file. Omits the rows that are invisible, unreadable or too large. */
export async function readRowsAt(
  client: Client,
  file: number,
  locations: readonly string[],
): Promise<LocatedRows | undefined> {
  const [table] = (await client.query<{ quoted: string; name: string; isUsers: boolean }>(TABLE, [file])).rows;
  if (table === undefined) return undefined;
  const text = `SELECT ctid, xmin, * FROM ONLY ${table.quoted} AS t
    WHERE ctid = ANY ($1::tid[]) AND pg_column_size(t.*) <= ${LATE_ROW_BYTES_MAX}`;
  const rows: Record<string, LocatedRows['rows'][string]> = {};
  try {
    for (let at = 0, bytes = 0; table.isUsers && at < locations.length && bytes < LATE_BYTES_MAX; at += ROWS_AT_ONCE) {
      const values = [locations.slice(at, at + ROWS_AT_ONCE)];
      const result = await client.query<(string | null)[]>({ text, values, ...AS_TEXT });
      for (const [location, xmin, ...cells] of result.rows) {
        const row = Object.fromEntries(cells.map((cell, i) => [result.fields[i + 2]!.name, cell]));
        rows[location!] = { xid: Number(xmin), row };
        bytes += JSON.stringify(row).length;
      }
    }
  } catch (error) {
    if (!(error instanceof DatabaseError && error.code === NO_PRIVILEGE)) throw error;
  }
  return { table: table.name, isUsers: table.isUsers, rows };
}
