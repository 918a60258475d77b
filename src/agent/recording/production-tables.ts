/** Describes the tables of a hidden copy of production, for comparison with those of a recording. */
import type { Client } from 'pg';
import type { ProductionTables } from '../../api/agent.ts';
import { isUndersized } from '../../api/v2/rehearsal/worst-lock.ts';
import { withAdminSession } from '../../compute/admin/admin-sessions.ts';
import type { Compute } from '../../compute/compute.ts';
import { not, pick, read } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, CONSTRAINT, constraints, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { readRelations } from './recording.ts';

const ESTIMATED_MAX = 20;
/** ANALYZE then reads 300 pages, and the query of the TOAST table reads as many. */
const SAMPLING = "SET default_statistics_target = 1; SET statement_timeout = '20s'; SET jit = off";
const SAMPLED_PAGES = 300;

const SHAPES = relations(
  {
    ...pick(RELATION, 'oid', 'schema'),
    table: RELATION.name,
    columns: columns(COLUMN.name, { where: not(COLUMN.isGenerated) }).all,
    referenced: constraints(CONSTRAINT.target, { where: `k.contype = 'f'`, orderBy: 'k.oid' }).all,
  },
  { where: `NOT ${RELATION.isBuiltIn} AND c.relkind IN ('r', 'p', 'm') AND ${RELATION.isLogged}`, orderBy: 'c.oid' },
);

/** A row takes 28 bytes besides its values. The estimate is NULL if a column has no statistics. */
const LIVE_ROWS = `SELECT nullif(reltoastrelid, 0)::regclass::text AS toast,
    (pg_relation_size(reltoastrelid) / 8192)::float8 AS "toastPages",
    (SELECT CASE WHEN count(*) = count(starelid) THEN reltuples * (28 + sum(stawidth * (1 - stanullfrac))) END
      FROM pg_attribute LEFT JOIN pg_statistic ON (starelid, staattnum, stainherit) = (attrelid, attnum, false)
      WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v')::float8 AS bytes
  FROM pg_class AS c WHERE oid = $1`;

/** `rehearsed` has the sizes of the tables that the recorded statements have read. */
export async function readProductionTables(
  compute: Compute,
  database: string,
  rehearsed: Readonly<Record<string, number>>,
): Promise<ProductionTables> {
  const sizes = await readRelations(compute, database);
  return withAdminSession(compute.adminAddress, database, async (client) => {
    const shapes = await read(client, SHAPES);
    await client.query(SAMPLING);
    const tables: Record<string, ProductionTables[string]> = {};
    let estimates = 0;
    for (const { oid, referenced, ...shape } of shapes) {
      if (sizes[oid] === undefined) continue;
      const [{ name, bytes }, here = 0] = [sizes[oid], rehearsed[sizes[oid].name]];
      const isNeeded = here > 0 && isUndersized(here, bytes) && estimates++ < ESTIMATED_MAX;
      // Without an estimate, the size of the files counts, which is the safe side.
      const live = isNeeded ? await estimateLiveBytes(client, oid, name).catch(() => undefined) : undefined;
      const references = referenced.map((each) => sizes[each]?.name ?? '');
      const liveBytes = live === undefined ? {} : { liveBytes: Math.min(bytes, Math.round(live)) };
      tables[name] = { names: [shape.schema, shape.table], columns: shape.columns, references, bytes, ...liveBytes };
    }
    return tables;
  });
}

/** A query of the table could run its owner's functions as a superuser. ANALYZE runs them as that owner. */
async function estimateLiveBytes(client: Client, oid: number, name: string): Promise<number | undefined> {
  await client.query(`ANALYZE ${name}`);
  const { rows } = await client.query<{ toast: string | null; toastPages: number; bytes: number | null }>(LIVE_ROWS, [
    oid,
  ]);
  const { toast, toastPages, bytes } = rows[0]!;
  if (bytes === null || toast === null || toastPages === 0) return bytes ?? undefined;
  const count = Math.min(toastPages, SAMPLED_PAGES);
  const sample = await client.query<{ bytes: number }>(
    `SELECT coalesce(sum(size), 0)::float8 AS bytes
     FROM (SELECT n * $1::int8 / $2::int AS page FROM generate_series(0, $2::int - 1) AS n) AS pages, LATERAL (
       SELECT octet_length(chunk_data) AS size FROM ${toast}
       WHERE ctid > format('(%s,0)', page)::tid AND ctid < format('(%s,0)', page + 1)::tid OFFSET 0) AS chunks`,
    [toastPages, count],
  );
  return bytes + (sample.rows[0]!.bytes * toastPages) / count;
}
