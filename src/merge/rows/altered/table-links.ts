/** Lists the tables that reference another one: by a foreign key, or by a column with a name such as `cart_id`. */
import type { Client } from 'pg';
import { readJson, type Table } from '../../core/tables.ts';

type Named = Pick<Table, 'schema' | 'name'>;

export interface Link extends Named {
  readonly columns: readonly string[];
  readonly referenced: Named;
}

const FOREIGN_KEYS = `SELECT json_build_object('schema', n.nspname, 'name', c.relname,
    'referenced', json_build_object('schema', rn.nspname, 'name', r.relname),
    'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey)))::text
  FROM pg_constraint JOIN pg_class c ON c.oid = conrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_class r ON r.oid = confrelid JOIN pg_namespace rn ON rn.oid = r.relnamespace
  WHERE contype = 'f' AND confrelid <> conrelid AND conparentid = 0`;
const TABLES = `SELECT json_build_object('schema', nspname, 'name', relname, 'columns', ARRAY(
    SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attname ~ '.(_id|Id)$' AND NOT EXISTS (
      SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'f' AND attnum = ANY (conkey))))::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^pg_|^information_schema$'`;

export async function readLinks(client: Client): Promise<Link[]> {
  const links = [...(await readJson<Link>(client, FOREIGN_KEYS))];
  const tables = await readJson<Omit<Link, 'referenced'>>(client, TABLES);
  const byName = new Map(tables.map((table) => [`${table.schema}.${table.name.toLowerCase()}`, table]));
  for (const table of tables) {
    for (const column of table.columns) {
      const stem = `${table.schema}.${column.replace(/(?:_id|Id)$/, '').toLowerCase()}`;
      const names = [stem, `${stem}s`, `${stem}es`, stem.replace(/y$/, 'ies')];
      const [referenced] = names.flatMap((name) => byName.get(name) ?? []);
      if (referenced !== undefined && referenced !== table) links.push({ ...table, columns: [column], referenced });
    }
  }
  return links;
}
