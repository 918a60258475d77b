/** Which sequence gives a column its values. */
import type { Client } from 'pg';
import type { Column, Table } from './tables.ts';

/** That of an identity, or the one whose next number is the default. */
const SEQUENCE = `SELECT oid::regclass::text AS name FROM pg_class WHERE relkind = 'S' AND oid IN (
  SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = $1 AND refobjsubid = $2 AND deptype = 'i'
  UNION ALL
  SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid AND refclassid = 'pg_class'::regclass
  WHERE adrelid = $1 AND adnum = $2 AND pg_get_expr(adbin, adrelid) LIKE 'nextval(%::regclass)')`;

/** As SQL has it; undefined: none. */
export async function sequenceOf(client: Client, table: Table, column: Column): Promise<string | undefined> {
  return (await client.query<{ name: string }>(SEQUENCE, [table.oid, column.number])).rows[0]?.name;
}
