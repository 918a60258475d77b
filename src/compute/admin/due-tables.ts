/**
 * Finds the tables of one database that autovacuum would process now.
 *
 * The conditions are those of "The Autovacuum Daemon" in the Postgres manual, in float4 as Postgres computes them. They
 * only decide whether a suspend waits. Autovacuum itself decides what to process.
 */
import type { Client } from 'pg';
import type { PgVersion } from '../../postgres/version.ts';

/**
 * Returns the OIDs of the tables that autovacuum should vacuum or analyze now. Work that autovacuum has already done on
 * a table after the time `since` is not counted again, even if the table still exceeds its autovacuum threshold.
 */
export async function findDueTables(client: Client, pgVersion: PgVersion, since: Date): Promise<number[]> {
  const { rows } = await client.query<{ oid: number }>(dueTablesQuery(pgVersion), [since]);
  return rows.map(({ oid }) => oid);
}

function dueTablesQuery(pgVersion: PgVersion): string {
  const deadMax = pgVersion >= 18 ? `nullif(${parameter('vacuum_max_threshold')}, -1)` : 'NULL';
  const unfrozenShare =
    pgVersion >= 18 ? '(1 - least(c.relallfrozen, c.relpages)::float4 / greatest(c.relpages, 1))' : '1';
  // The query joins each TOAST table to its main table, whose storage parameters apply if the TOAST table has none.
  return `
    SELECT c.oid
      FROM pg_class AS c
           LEFT JOIN pg_class AS main ON main.reltoastrelid = c.oid AND main.reloptions IS NOT NULL,
           LATERAL (SELECT jsonb_object_agg(option_name, option_value) AS options, greatest(c.reltuples, 0) AS tuples
                      FROM pg_options_to_table(coalesce(c.reloptions, main.reloptions))) AS own,
           LATERAL (SELECT coalesce((options ->> 'autovacuum_enabled')::bool, true) AS is_enabled,
                           ${isOlder('age(c.relfrozenxid)', 'c.relfrozenxid', 'freeze_max_age')}
                             OR ${isOlder('mxid_age(c.relminmxid)', 'c.relminmxid', 'multixact_freeze_max_age')}
                             AS is_forced,
                           pg_stat_get_dead_tuples(c.oid) > least(${threshold('vacuum')}, ${deadMax})
                             OR ${parameter('vacuum_insert_threshold')} >= 0
                               AND pg_stat_get_ins_since_vacuum(c.oid)
                                 > ${threshold('vacuum_insert')} * ${unfrozenShare}::float4
                             AS needs_vacuum,
                           c.relkind <> 't' AND c.oid <> 'pg_statistic'::regclass
                             AND pg_stat_get_mod_since_analyze(c.oid) > ${threshold('analyze')}
                             AS needs_analyze) AS state
     WHERE c.relkind IN ('r', 'm', 't') AND c.relpersistence <> 't'
       AND ((is_forced OR is_enabled AND needs_vacuum) AND (pg_stat_get_last_autovacuum_time(c.oid) >= $1) IS NOT TRUE
            OR is_enabled AND needs_analyze AND (pg_stat_get_last_autoanalyze_time(c.oid) >= $1) IS NOT TRUE)`;
}

/** Returns SQL for the table's storage parameter, with the server's setting as the default. */
function parameter(name: string): string {
  return `coalesce(options ->> 'autovacuum_${name}', current_setting('autovacuum_${name}'))::float4`;
}

/**
 * Returns SQL for the row count at which one kind of autovacuum work is due: `threshold + scale_factor * tuples`. The
 * expression has no parentheses, so that a caller can append a factor that multiplies only the second term.
 */
function threshold(kind: string): string {
  return `${parameter(`${kind}_threshold`)} + ${parameter(`${kind}_scale_factor`)} * tuples`;
}

/**
 * Returns SQL that tests whether an ID's age exceeds a freeze limit. A table's storage parameter can lower the server's
 * limit, but not raise it.
 */
function isOlder(age: string, id: string, limit: string): string {
  return `${id} <> '0' AND ${age} > least(${parameter(limit)}, current_setting('autovacuum_${limit}')::float4)`;
}
