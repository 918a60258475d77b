/** The MCP tools that describe a database, with fixed queries of its catalogs and statistics. */
import * as z from 'zod';
import { literal } from '../postgres/sql-text.ts';
import { withCatalog, withOwnQueries } from './databases.ts';
import { Refusal, type Reply } from './replies.ts';
import { sqlReply } from './sql-replies.ts';
import type { SqlSession } from './sql-session.ts';
import { count, inDatabase, text, tool, type Tools } from './tool.ts';

const ROWS_MAX = 1000;
/** Keeps users' functions and operators out of the queries, and makes Postgres qualify the names that it prints. */
const BEGIN = 'BEGIN READ ONLY; SET LOCAL search_path = pg_catalog, pg_temp';
const KIND = `CASE c.relkind WHEN 'r' THEN 'table' WHEN 'p' THEN 'partitioned table' WHEN 'v' THEN 'view'
  WHEN 'm' THEN 'materialized view' WHEN 'f' THEN 'foreign table' END`;
const IS_TABLE = `c.relkind IN ('r', 'p', 'v', 'm', 'f')`;

const NO_STATISTICS =
  'This needs pg_stat_statements. Ask the user to run "strata projects update PROJECT --preload pg_stat_statements".';

export const catalogTools: Tools = {
  get_database_tables: tool({
    title: 'List tables',
    description: 'List the tables and views of a database, without partitions and the tables of extensions.',
    effect: 'reads',
    input: { ...inDatabase, search: text('Part of the schema-qualified name').optional() },
    async run({ search = '', ...input }, caller) {
      return withCatalog(caller, await caller.target(input), { ...input, maxRows: ROWS_MAX }, async (session) => {
        await session.runQuietly(BEGIN);
        await session.run(`SELECT c.oid::regclass AS name, ${KIND} AS kind
          FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
          WHERE ${IS_TABLE} AND NOT c.relispartition AND n.nspname !~ '^(pg_|information_schema$)'
            AND NOT EXISTS (SELECT FROM pg_depend d
              WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')
            AND strpos(lower(n.nspname || '.' || c.relname), lower(${literal(search)})) > 0
          ORDER BY n.nspname, c.relname`);
        return named(session, ['tables'], 'Pass a name as tableName to describe_table_schema. Narrow with search.');
      });
    },
  }),

  describe_table_schema: tool({
    title: 'Describe a table',
    description: 'Show the columns, constraints, indexes, triggers and policies of a table or view.',
    effect: 'reads',
    input: { tableName: text('Name of the table, optionally with its schema, such as crm.contacts'), ...inDatabase },
    async run({ tableName, ...input }, caller) {
      return withCatalog(caller, await caller.target(input), { ...input, maxRows: ROWS_MAX }, async (session) => {
        const name = literal(tableName);
        // First look up the table name literally, so that User matches "User", and only then parse it as an SQL
        // identifier. The lookup uses the role's search_path.
        await session.run(`SELECT c.oid FROM pg_catalog.pg_class c
          JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
          WHERE ${IS_TABLE} AND (c.relname::text = ${name} AND pg_catalog.pg_table_is_visible(c.oid)
            OR pg_catalog.concat(n.nspname, '.', c.relname) = ${name})`);
        const takeOid = () => session.output.results.pop()?.rows?.[0]?.[0];
        let oid = takeOid();
        if (oid === undefined && (await session.run(`SELECT ${name}::pg_catalog.regclass::pg_catalog.oid`))) {
          oid = takeOid();
        }
        if (typeof oid !== 'string') {
          const advice = 'Pass a name from get_database_tables.';
          return sqlReply(session, { '42P01': advice, '3F000': advice, '42602': advice, '42601': advice });
        }
        const queries = describing(Number(oid));
        await session.runQuietly(BEGIN);
        await session.run(Object.values(queries).join(';'));
        return named(session, Object.keys(queries), 'This is the definition of the table.');
      });
    },
  }),

  list_slow_queries: tool({
    title: 'List slow queries',
    description: 'List the statements with the highest mean execution time on a branch, from pg_stat_statements.',
    effect: 'reads',
    input: {
      ...inDatabase,
      limit: count(100, 'Default: 10.'),
      minExecutionTime: z.number().min(0).describe('Lowest mean time in milliseconds. Default: 1000.').optional(),
    },
    async run({ limit = 10, minExecutionTime = 1000, ...input }, caller) {
      // Postgres does not replace the constants of every statement, so its text can contain values of rows.
      const target = await caller.rowsTarget(input);
      if (!caller.may('branch.connect', target.branch)) {
        throw new Refusal('Your key cannot read the statistics of this branch: pass a branch of your own as branchId.');
      }
      return withOwnQueries(caller, target, input, async (session) => {
        await session.runQuietly(BEGIN);
        await session.run(`SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'pg_stat_statements'`);
        const schema = session.output.results.pop()?.rows?.[0]?.[0];
        if (session.output.error !== undefined) return sqlReply(session);
        if (typeof schema !== 'string') throw new Refusal(NO_STATISTICS);
        await session.run(`SELECT query, calls, round(mean_exec_time::numeric, 3) AS mean_ms,
            round(total_exec_time::numeric, 3) AS total_ms, rows
          FROM ${schema}.pg_stat_statements
          WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
            AND mean_exec_time >= ${minExecutionTime}
          ORDER BY mean_exec_time DESC LIMIT ${limit}`);
        if (session.output.error !== undefined) return sqlReply(session, { '55000': NO_STATISTICS });
        return named(session, ['queries'], 'explain_sql_statement shows the plan of a query.');
      });
    },
  }),
};

function describing(oid: number): Readonly<Record<string, string>> {
  return {
    table: `SELECT c.oid::regclass AS name, ${KIND} AS kind, obj_description(c.oid, 'pg_class') AS comment,
        pg_get_partkeydef(c.oid) AS partition_key, pg_get_viewdef(c.oid) AS view, c.relrowsecurity AS row_security
      FROM pg_class c WHERE c.oid = ${oid}`,
    columns: `SELECT attname AS name, format_type(atttypid, atttypmod) AS type, attnotnull AS not_null,
        CASE WHEN attidentity = 'a' THEN 'GENERATED ALWAYS AS IDENTITY'
          WHEN attidentity = 'd' THEN 'GENERATED BY DEFAULT AS IDENTITY'
          WHEN attgenerated <> '' THEN 'GENERATED ALWAYS AS ' || pg_get_expr(adbin, adrelid)
          ELSE pg_get_expr(adbin, adrelid) END AS "default",
        col_description(attrelid, attnum) AS comment
      FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
      WHERE attrelid = ${oid} AND attnum > 0 AND NOT attisdropped ORDER BY attnum`,
    constraints: `SELECT conrelid::regclass AS "table", conname AS name, pg_get_constraintdef(oid) AS definition
      FROM pg_constraint WHERE (conrelid = ${oid} OR confrelid = ${oid} AND conparentid = 0) AND contype <> 'n'
      ORDER BY conrelid <> ${oid}, conname`,
    indexes: `SELECT pg_get_indexdef(indexrelid) AS definition, indisvalid AS valid
      FROM pg_index WHERE indrelid = ${oid} ORDER BY 1`,
    triggers: `SELECT pg_get_triggerdef(oid) AS definition FROM pg_trigger
      WHERE tgrelid = ${oid} AND NOT tgisinternal ORDER BY tgname`,
    policies: `SELECT policyname AS name, permissive, roles, cmd, qual, with_check FROM pg_policies
      WHERE (schemaname, tablename) = (SELECT nspname, relname FROM pg_class c
        JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = ${oid}) ORDER BY 1`,
  };
}

/** Builds a reply in which each statement's result is labelled by the matching entry of `names`, or an error reply. */
function named(session: SqlSession, names: readonly string[], message: string): Reply {
  const { results, error, isCut } = session.output;
  if (error !== undefined) return sqlReply(session);
  const data = Object.fromEntries(results.map((result, at) => [names[at], { ...result, command: undefined }]));
  return { message, data, isCut };
}
