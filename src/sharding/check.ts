/** Reports which statements of an application could run on shards, and why the others could not. */
import type { Client } from 'pg';
import type { Declaration } from '../api/shards/layout.ts';
import { StrataError } from '../base/errors.ts';
import { type KeySource, resolveKey } from './keys.ts';
import { loadParser } from './parse.ts';
import type { Plan } from './plan/plan.ts';
import { Rejection, type RejectionCode } from './rejection.ts';
import { findRoute, onlyRejection, type Route, routeText } from './route.ts';
import { OWN_QUERY, readCatalog, type RoleCatalog } from './schema/catalog.ts';
import { isUserTable, qualifiedName, ShardedSchema, type TableClass } from './schema/declaration.ts';
import { roleCatalogQuery, withRole } from './schema/role-catalog.ts';
import { type SchemaProblem, schemaProblems } from './schema/problems.ts';

/** The result of a shard check, as `strata shards check --output json` prints it. */
export interface ShardCheck {
  readonly tables: readonly { readonly name: string; readonly class: TableClass['kind']; readonly key?: string }[];
  readonly problems: readonly SchemaProblem[];
  /** The checked statements, most frequent first. */
  readonly statements: readonly CheckedStatement[];
  /**
   * The total number of executions of the checked statements. Statements that only control transactions or change
   * settings are excluded, both here and from `routable_calls`.
   */
  readonly calls: number;
  readonly routable_calls: number;
  /** Also counts the statements that the router accepts once their `settings` are on. */
  readonly routable_calls_with_settings: number;
}

interface CountedStatement {
  readonly query: string;
  readonly calls: number;
}

export type CheckedStatement = CountedStatement & Verdict;

interface Verdict {
  /**
   * Which shards would run the statement. `shard_if_equal` means that the statement gives several values for the shard
   * key. It runs on one shard if they turn out to be equal, and is rejected otherwise.
   */
  readonly route: Plan['route'] | 'shard_if_equal' | 'rejected';
  /** The settings with which the router accepts the statement in any case, on several shards. */
  readonly settings?: readonly string[];
  readonly rejection?: {
    readonly code: RejectionCode;
    readonly message: string;
    readonly hint: string;
    /** The 1-based character position of the rejection in the statement. */
    readonly position?: number;
  };
}

/** Checks `queries`, or by default the statements in pg_stat_statements. */
export async function checkShards(
  client: Client,
  declaration: Declaration,
  queries: readonly string[],
): Promise<ShardCheck> {
  const declared = new ShardedSchema(await readCatalog(client), declaration);
  const { rows } = await client.query<[RoleCatalog]>({ text: roleCatalogQuery(declared), rowMode: 'array' });
  const schema = withRole(declared, rows[0]![0], declared.catalog.searchPath!);
  const counted = queries.length > 0 ? queries.map((query) => ({ query, calls: 1 })) : await liveStatements(client);
  await loadParser();
  const statements: CheckedStatement[] = [];
  for (const each of counted) statements.push({ ...each, ...(await verdictOf(each.query, schema)) });
  const callsExcept = (...routes: Verdict['route'][]): number =>
    statements.reduce((sum, { route, calls }) => (routes.includes(route) ? sum : sum + calls), 0);
  const routable = callsExcept('session', 'rejected', 'shard_if_equal');
  return {
    tables: schema.catalog.relations
      .filter((table) => isUserTable(table) && table.parents.length === 0)
      .map((table) => {
        const { kind, ...key } = schema.classOf(table);
        return { name: qualifiedName(table), class: kind, ...key };
      }),
    problems: schemaProblems(schema),
    statements,
    calls: callsExcept('session'),
    routable_calls: routable,
    routable_calls_with_settings: statements.reduce(
      (sum, { settings, calls }) => (settings ? sum + calls : sum),
      routable,
    ),
  };
}

/** Routes a statement as the router does, first with the default settings and then with those for several shards. */
async function verdictOf(query: string, schema: ShardedSchema): Promise<Verdict> {
  const sql = parsable(query);
  const state = { needsEqualKeys: false };
  const routeWith = (isOn: boolean): Promise<Route | Rejection> =>
    findRoute({
      verdict: (attempt) => routeText(schema, { sql, ...(attempt && { attempt }) }),
      accept: (route) => {
        if (route.route === 'several')
          throw new Rejection('ST-S013', `expected one statement, found ${route.ranges.length}`);
        if (route.route !== 'shard' || keyCount(route.key, schema) <= 1) return;
        state.needsEqualKeys = true;
        throw new Rejection('ST-S002', 'the statement can have several keys');
      },
      settings: async () => ({ scatter: isOn, multiShard: isOn }),
    }).catch(onlyRejection);

  const plain = await routeWith(false);
  // Without settings, the only plan with steps is that of an INSERT of one row, which runs on one shard.
  if (!(plain instanceof Rejection))
    return { route: plain.route === 'scatter' ? 'shard' : (plain.route as Plan['route']) };
  const scattered = await routeWith(true);
  if (scattered instanceof Rejection) {
    if (state.needsEqualKeys) return { route: 'shard_if_equal' };
    // If the settings would not help, also report the reason for that, which the user must fix.
    const hint = scattered.code === plain.code ? undefined : `Also with strata.scatter, ${scattered.message}.`;
    return rejected(query, plain, hint);
  }
  const writes = scattered.route === 'scatter' && scattered.plan.writes;
  const settings = writes ? ['strata.scatter', 'strata.multi_shard'] : ['strata.scatter'];
  if (state.needsEqualKeys) return { route: 'shard_if_equal', settings };
  const hint = `It runs on several shards with ${settings.map((name) => `${name} = on`).join(' and ')}.`;
  return { ...rejected(query, plain, hint), settings };
}

/** Returns how many different values the sources of a shard key can have. Throws a Rejection if constants differ. */
function keyCount(sources: readonly KeySource[], { keyType }: ShardedSchema): number {
  const constants = sources.filter((source) => 'constant' in source);
  return sources.length - constants.length + (resolveKey(keyType, constants, []) === undefined ? 0 : 1);
}

function rejected(query: string, rejection: Rejection, hint = rejection.hint): Verdict {
  const { code, message, location } = rejection;
  const before = location === undefined || location < 0 ? undefined : Buffer.from(query).subarray(0, location);
  const position = before && { position: Array.from(before.toString()).length + 1 };
  return { route: 'rejected', rejection: { code, message, hint, ...position } };
}

/**
 * Makes a query from pg_stat_statements parsable, by replacing the placeholders that are not valid SQL. Each
 * replacement has the length of the original, so that error positions stay correct.
 */
function parsable(query: string): string {
  return query
    // Postgres 17 and later record the names of savepoints and prepared statements as `$1`. Turn that into an
    // identifier.
    .replaceAll(/\b((?:savepoint|release|deallocate|prepare|rollback(?:\s+\w+)?\s+to)\s+)\$1\b/gi, '$1_1')
    // Postgres 18 and later also abbreviate lists of constants, and record the values of settings as `$1`. Turn both
    // back into valid SQL.
    .replaceAll('/*, ... */', ', NULL    ')
    .replaceAll(/\b(strata\.\w+\s*(?:=|to)\s*)\$1\b/gi, '$1on')
    // In Postgres 19 and later, pg_stat_statements also replaces the counts of FETCH and MOVE.
    .replaceAll(/\b((?:fetch|move)\s+(?:(?:absolute|relative|forward|backward)\s+)?)\$1\b/gi, '$1 1');
}

/**
 * Matches the internal query with which Postgres checks a deferred foreign key. pg_stat_statements records it as a
 * top-level statement at the commit, although no client sent it.
 */
const FOREIGN_KEY_CHECK = /^SELECT \$\d+ FROM (?:ONLY )?".+" x WHERE .+ FOR KEY SHARE OF x$/;

/** Reads pg_stat_statements, excluding Strata's own statements, which run as a superuser or have a marker comment. */
async function liveStatements(client: Client): Promise<CountedStatement[]> {
  const { rows: installed } = await client.query<{ schema: string }>(
    `SELECT ${OWN_QUERY} extnamespace::regnamespace::text AS schema
     FROM pg_extension WHERE extname = 'pg_stat_statements'`,
  );
  if (installed.length === 0) throw noStatistics();
  try {
    const { rows } = await client.query<CountedStatement>(
      `SELECT ${OWN_QUERY} query, sum(calls)::float8 AS calls
       FROM ${installed[0]!.schema}.pg_stat_statements JOIN pg_database d ON d.oid = dbid
       WHERE datname = current_database() AND toplevel AND calls > 0 AND strpos(query, '${OWN_QUERY}') = 0
         AND userid NOT IN (SELECT oid FROM pg_roles WHERE rolsuper)
       GROUP BY query ORDER BY 2 DESC, 1`,
    );
    const isHidden = rows.some(({ query }) => query === '<insufficient privilege>');
    if (!isHidden) return rows.filter(({ query }) => !FOREIGN_KEY_CHECK.test(query));
    throw new StrataError(
      'forbidden',
      'this role cannot read the statements of other roles: use the owner with --role',
    );
  } catch (error) {
    // SQLSTATE 55000 (object_not_in_prerequisite_state) means that pg_stat_statements exists, but its library is not
    // loaded.
    throw (error as { code?: string }).code === '55000' ? noStatistics() : error;
  }
}

function noStatistics(): StrataError {
  return new StrataError(
    'bad-request',
    'the project does not record statements: run "strata projects update PROJECT --preload pg_stat_statements" ' +
      'and then your application, or give statements with --statement',
  );
}
