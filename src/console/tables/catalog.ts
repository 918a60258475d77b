/** Reads table metadata from the system catalogs. */
import { not, pick, sql } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, INDEX, indexes, related, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { readCatalog } from '../sql/run-sql.ts';
import { qualified, type TableName } from './rows-query.ts';

export interface TableSummary extends TableName {
  readonly kind: string;
  /** The planner's row estimate. Undefined until the table has been vacuumed or analyzed. */
  readonly estimatedRows: number | undefined;
  readonly sizeBytes: number;
}

export interface TableDetails {
  readonly columns: readonly {
    readonly name: string;
    readonly type: string;
    readonly isRequired: boolean;
    readonly default: string | null;
    readonly hasDefault: boolean;
    /** True for a generated column, and for an identity column that is GENERATED ALWAYS. */
    readonly isGenerated: boolean;
  }[];
  /** Index definitions, as CREATE INDEX statements. */
  readonly indexes: readonly string[];
  /** The primary key's columns, in key order. */
  readonly key: readonly string[];
  /** The tables that inherit from this table, other than partitions. */
  readonly children: readonly string[];
}

const TABLES = relations(
  {
    ...pick(RELATION, 'schema', 'name', 'kind'),
    estimatedRows: sql<number | null>('nullif(c.reltuples, -1)::bigint'),
    sizeBytes: sql<number>('coalesce(pg_total_relation_size(c.oid), 0)'),
  },
  {
    where: `c.relkind IN ('r', 'p', 'v', 'm', 'f')
      AND n.nspname !~ '^pg_|^(information_schema|neon_local_pg|strata_shards)$'`,
    orderBy: `n.nspname = 'public' DESC, n.nspname, c.relname`,
    limit: 5000,
  },
);
const DETAILS = relations(
  {
    columns: columns({
      ...pick(COLUMN, 'name', 'type'),
      isRequired: COLUMN.isNotNull,
      default: COLUMN.expression,
      hasDefault: sql<boolean>(`${COLUMN.hasExpression} OR ${COLUMN.isIdentity} OR ${COLUMN.typeDefault} IS NOT NULL`),
      isGenerated: sql<boolean>(`${COLUMN.isGenerated} OR ${COLUMN.isAlwaysIdentity}`),
    }).all,
    indexes: indexes(INDEX.definition, { orderBy: `${INDEX.isPrimary} DESC, ${INDEX.definition}` }).all,
    key: RELATION.primaryKey,
    children: related(RELATION.children, RELATION.name, { where: not(RELATION.isPartition), orderBy: RELATION.name })
      .all,
  },
  { where: 'c.oid = $1::regclass' },
);
const KINDS: Readonly<Record<string, string>> = {
  r: 'table',
  p: 'partitioned table',
  v: 'view',
  m: 'materialized view',
  f: 'foreign table',
};

export async function readTables(connectionString: string, signal: AbortSignal): Promise<TableSummary[]> {
  return (await readCatalog(connectionString, TABLES, signal)).map((table) => ({
    ...table,
    kind: KINDS[table.kind]!,
    estimatedRows: table.estimatedRows ?? undefined,
  }));
}

export async function readDetails(
  connectionString: string,
  table: TableName,
  signal: AbortSignal,
): Promise<TableDetails> {
  return (await readCatalog(connectionString, DETAILS, signal, [qualified(table)]))[0]!;
}
