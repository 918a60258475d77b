/** Lists the tables that reference another one: by a foreign key, or by a column with a name such as `cart_id`. */
import type { Client } from 'pg';
import { pick, read } from '../../../postgres/catalog/query.ts';
import {
  allForeignKeys,
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  RELATION,
  relationAt,
  relations,
} from '../../../postgres/catalog/relations.ts';
import type { Table } from '../../core/tables.ts';

type Named = Pick<Table, 'schema' | 'name'>;

export interface Link extends Named {
  readonly columns: readonly string[];
  readonly referenced: Named;
}

const NAMED = pick(RELATION, 'schema', 'name');
const FOREIGN_KEYS = allForeignKeys(
  { ...NAMED, referenced: relationAt(CONSTRAINT.target, NAMED), columns: CONSTRAINT.columns },
  { where: 'k.confrelid <> k.conrelid' },
);
const IS_IN_FOREIGN_KEY = constraints(CONSTRAINT.oid, {
  where: `k.contype = 'f' AND a.attnum = ANY (k.conkey)`,
}).exists;
const TABLES = relations(
  {
    ...NAMED,
    columns: columns(COLUMN.name, { where: `${COLUMN.name} ~ '.(_id|Id)$' AND NOT ${IS_IN_FOREIGN_KEY}` }).all,
  },
  {
    where: `${RELATION.isTable} AND NOT ${RELATION.isPartition} AND n.nspname !~ '^pg_|^information_schema$'`,
    orderBy: 'c.oid',
  },
);

export async function readLinks(client: Client): Promise<Link[]> {
  const links: Link[] = await read(client, FOREIGN_KEYS);
  const tables = await read(client, TABLES);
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
