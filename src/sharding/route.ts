/** Decides which shards run a client's SQL text. The decision is plain data that the router can cache. */
import { binarySource } from './copy/binary-source.ts';
import { parseStatements, statementRanges } from './parse.ts';
import { type Plan, planStatement } from './plan/plan.ts';
import { SessionUsage } from './plan/usage.ts';
import { Rejection, type RejectionCode } from './rejection.ts';
import { planScatter, type ScatterRoute } from './scatter/scatter.ts';
import { AmbiguousName, type ShardedSchema } from './schema/declaration.ts';

/**
 * A request to route a statement. The search path can be omitted at first. If the result is `ambiguous`, the caller
 * repeats the request with the search path.
 */
export interface Question {
  readonly sql: string;
  readonly searchPath?: readonly string[] | undefined;
  /**
   * A further attempt after a rejection, which needs a catalog with a role. `session` looks for a key that only the
   * session knows, and `scatter` plans the statement for several shards. `lazy` makes the plan for several shards
   * that evaluates as little as possible on them (scatter/scatter.ts).
   */
  readonly attempt?: 'session' | 'scatter' | 'lazy';
}

/**
 * The rejections after which the router plans the statement again for the session's role. Some of them can be caused by
 * a row security policy that does not apply to that role.
 */
const RETRIED: ReadonlySet<RejectionCode> = new Set([
  'ST-S001',
  'ST-S002',
  'ST-S003',
  'ST-S004',
  'ST-S006',
  'ST-S008',
  'ST-S009',
  'ST-S014',
]);

export type Verdict =
  | Plan
  | ScatterRoute
  /** The SQL text has several statements. `ranges` has their byte ranges. */
  | { readonly route: 'several'; readonly ranges: readonly (readonly [from: number, to: number])[] }
  | { readonly route: 'ambiguous' }
  | {
      readonly route: 'rejected';
      readonly code: RejectionCode;
      readonly message: string;
      readonly location: number | undefined;
    };

export type Route = Exclude<Verdict, { route: 'ambiguous' | 'rejected' }>;

/** What `findRoute` needs to know about one statement and its session. */
export interface Attempts {
  verdict(attempt?: 'session' | 'scatter'): Verdict | Promise<Verdict>;
  /** Throws a Rejection if the route does not suit the statement's values, for example if they are several keys. */
  accept(route: Route): void | Promise<void>;
  settings(): Promise<{ readonly scatter: boolean; readonly multiShard: boolean }>;
}

/**
 * Returns the first route that a statement may take, or throws a Rejection. It looks for one shard key in the text,
 * then for a key that the session knows, and then plans the statement for several shards.
 */
export async function findRoute(attempts: Attempts): Promise<Route> {
  const take = async (verdict: Verdict): Promise<Route> => {
    if (verdict.route === 'rejected') throw new Rejection(verdict.code, verdict.message, verdict.location);
    await attempts.accept(verdict as Route);
    return verdict as Route;
  };
  const rejection = await take(await attempts.verdict()).catch(onlyRejection);
  if (!(rejection instanceof Rejection)) return rejection;
  if (!RETRIED.has(rejection.code)) throw rejection;

  const keyed = await attempts.verdict('session');
  const route = keyed.route === 'shard' ? await take(keyed).catch(onlyRejection) : rejection;
  if (!(route instanceof Rejection)) return route;

  // An INSERT of one row needs no setting, even if its key is not in the statement.
  const { scatter, multiShard } = await attempts.settings();
  if (!scatter && rejection.code !== 'ST-S003') throw rejection;
  const verdict = await attempts.verdict('scatter');
  if (verdict.route === 'scatter' && verdict.plan.isOneRow === true) return take(verdict);
  if (!scatter) throw rejection;
  if (verdict.route === 'scatter' && verdict.plan.writes && !multiShard)
    throw new Rejection('ST-S016', 'the statement can write or lock rows of several keys');
  const isHomeRead = verdict.route === 'home' && !verdict.writes;
  if (!isHomeRead && !['scatter', 'rejected', 'any'].includes(verdict.route)) throw rejection;
  return take(verdict);
}

/** Returns a caught error if it is a Rejection, and otherwise throws it again. */
export function onlyRejection(error: unknown): Rejection {
  if (error instanceof Rejection) return error;
  throw error;
}

export function routeText(schema: ShardedSchema, { sql, searchPath, attempt }: Question): Verdict {
  try {
    const statements = parseStatements(sql);
    if (statements.length > 1) return { route: 'several', ranges: statementRanges(sql) };
    const [statement] = statements;
    if (statement === undefined) return { route: 'any' };
    return schema.under(searchPath, () => {
      const plan =
        attempt === 'scatter' || attempt === 'lazy'
          ? planScatter(statement, schema, attempt === 'lazy')
          : planStatement(statement, schema, attempt && SessionUsage);
      const source = plan.route === 'scatter' ? undefined : binarySource(statement, sql, schema);
      return source === undefined ? plan : { ...plan, binarySource: source };
    });
  } catch (error) {
    if (error instanceof AmbiguousName) return { route: 'ambiguous' };
    if (!(error instanceof Rejection)) throw error;
    return rejected(error);
  }
}

export function rejected({ code, message, location }: Rejection): Verdict {
  return { route: 'rejected', code, message, location };
}
