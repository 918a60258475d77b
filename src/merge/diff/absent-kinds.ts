/**
 * Finds the queries of pg-delta that can be skipped, because the database has no object of their kind. Postgres needs
 * some milliseconds to plan each of them, which is most of the time that reading a small schema takes.
 */
import type { Client } from 'pg';
import { inScope } from '../core/scope.ts';

/** One of pg-delta's queries. Both texts are copied from it. A query that matches no entry always runs. */
interface KindQuery {
  /** The first catalog in the outermost FROM clause, with its alias. */
  readonly from: string;
  /** The first condition of the outermost WHERE clause, if the catalog also has other kinds of objects. */
  readonly where?: string;
  /** The column that has the object's OID. */
  readonly oid?: string;
}

const QUERIES: readonly KindQuery[] = [
  { from: 'pg_class c', where: `c.relkind IN ('v', 'm')` },
  { from: 'pg_collation c' },
  { from: 'pg_constraint con', where: 'con.contypid <> 0' },
  { from: 'pg_event_trigger e' },
  { from: 'pg_foreign_data_wrapper f' },
  { from: 'pg_foreign_server s' },
  { from: 'pg_foreign_table ft', oid: 'ftrelid' },
  { from: 'pg_policy pol' },
  { from: 'pg_proc p', where: `p.prokind IN ('f', 'p', 'w')` },
  { from: 'pg_proc p', where: `p.prokind = 'a'` },
  { from: 'pg_publication p' },
  { from: 'pg_range rng', oid: 'rngtypid' },
  { from: 'pg_rewrite rw', where: `rw.rulename <> '_RETURN'` },
  { from: 'pg_sequence s', oid: 'seqrelid' },
  { from: 'pg_trigger t', where: 'NOT t.tgisinternal' },
  { from: 'pg_type t', where: `t.typtype = 'd'` },
  { from: 'pg_type t', where: `t.typtype = 'e'` },
];

const HAS_OBJECTS = `SELECT ${QUERIES.map(
  ({ from, where = 'true', oid = 'oid' }) => `EXISTS (SELECT FROM ${from} WHERE ${oid} >= 16384 AND ${where})`,
).join()}`;

/** Returns a function that says whether a query of pg-delta would return no rows. Use it for one extraction only. */
export function emptyQueryTest(client: Client): (sql: string) => Promise<boolean> {
  let hasObjects: readonly boolean[] | undefined;
  return async (sql) => {
    // In pg-delta's queries, only the outermost clauses are indented by four spaces.
    const at = QUERIES.findIndex(
      ({ from, where }) =>
        sql.includes(`\n    FROM ${from}\n`) && (where === undefined || sql.includes(`\n    WHERE ${where} AND `)),
    );
    if (at < 0) return false;
    hasObjects ??= (await client.query<boolean[]>({ text: inScope(client, HAS_OBJECTS), rowMode: 'array' })).rows[0]!;
    return !hasObjects[at];
  };
}
