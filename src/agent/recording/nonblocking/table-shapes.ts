/** Reads the facts about tables that decide whether a statement has an equivalent form that does not block. */
import type { Client } from 'pg';
import { pick, read, sql } from '../../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  INDEX,
  indexes,
  RELATION,
  relations,
} from '../../../postgres/catalog/relations.ts';

export interface TableShape {
  readonly oid: number;
  /** The quoted and qualified name, as a report lists it. */
  readonly name: string;
  readonly schemaname: string;
  readonly relname: string;
  readonly isPartitioned: boolean;
  /** For a partition, the tables above it. */
  readonly ancestors: readonly number[];
  readonly hasChildren: boolean;
  /** From the statistics, which a session reports at the latest when it ends. */
  readonly hasInserts: boolean;
  /** For each column, whether its type can be composite. */
  readonly columns: Readonly<Record<string, boolean>>;
  readonly constraints: readonly { readonly oid: number; readonly name: string }[];
  readonly indexes: readonly {
    readonly name: string;
    readonly isUnique: boolean;
    readonly isExclusion: boolean;
    readonly isValid: boolean;
  }[];
}

/** Takes no lock on a user's table, so a prepared transaction cannot block it. */
const SHAPES = relations(
  {
    ...pick(RELATION, 'oid', 'isPartitioned'),
    name: RELATION.qualifiedName,
    schemaname: RELATION.schema,
    relname: RELATION.name,
    hasChildren: sql<boolean>('c.relhassubclass'),
    hasInserts: sql<boolean>('pg_stat_get_tuples_inserted(c.oid) > 0'),
    ancestors: sql<number[]>('ARRAY(SELECT relid::int8 FROM pg_partition_ancestors(c.oid) WHERE relid <> c.oid)'),
    columns: columns({ name: COLUMN.name, isComposite: sql<boolean>(`t.typcategory = 'C'`) }).all,
    constraints: constraints(pick(CONSTRAINT, 'oid', 'name')).all,
    indexes: indexes(pick(INDEX, 'name', 'isUnique', 'isExclusion', 'isValid')).all,
  },
  {
    where: `NOT ${RELATION.isBuiltIn} AND c.relkind IN ('r', 'p', 'm') AND NOT ${RELATION.isTemporary}`,
    orderBy: 'c.oid',
  },
);

export async function readTableShapes(client: Client): Promise<TableShape[]> {
  return (await read(client, SHAPES)).map((table) => ({
    ...table,
    columns: Object.fromEntries(table.columns.map(({ name, isComposite }) => [name, isComposite])),
  }));
}
