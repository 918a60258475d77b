/** A database that was restored from the dump of a sharded one has IDs from the blocks of those shards. */
import type { Client } from 'pg';
import { SEQUENCE_BLOCK } from './global-transactions.ts';

const HIGHEST_ID = `
  SELECT greatest(
    (SELECT max(last_value) FROM pg_sequences WHERE last_value <= ${Number.MAX_SAFE_INTEGER}),
    max(strata_shards.as_owner(relation,
      format('SELECT max(%1$I) FROM ONLY %2$s WHERE %1$I <= ${Number.MAX_SAFE_INTEGER}', attname, relation))::bigint),
    0)::float8 AS id
  FROM strata_shards.user_tables()
  JOIN pg_attribute ON attrelid = coalesce(pg_partition_root(relation), relation) AND atttypid = 'int8'::regtype
  LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
  WHERE class = 'sharded' AND (attidentity <> '' OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%')`;

/** The lowest shard number from which all blocks of sequence values are unused. May scan the sharded tables. */
export async function firstFreeNumber(client: Client): Promise<number> {
  await client.query('SET search_path = pg_catalog, pg_temp');
  const { rows } = await client.query<{ id: number }>(HIGHEST_ID);
  return Math.floor(rows[0]!.id / SEQUENCE_BLOCK) + 2;
}
