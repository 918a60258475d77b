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
   * session knows, and `scatter` plans the statement for several shards.
   */
  readonly attempt?: 'session' | 'scatter';
}

/**
 * The rejections after which the router plans the statement again for the session's role. Some of them can be caused by
 * a row security policy that does not apply to that role.
 */
export const RETRIED: ReadonlySet<RejectionCode> = new Set([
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

export function routeText(schema: ShardedSchema, { sql, searchPath, attempt }: Question): Verdict {
  try {
    const statements = parseStatements(sql);
    if (statements.length > 1) return { route: 'several', ranges: statementRanges(sql) };
    const [statement] = statements;
    if (statement === undefined) return { route: 'any' };
    return schema.under(searchPath, () => {
      const plan =
        attempt === 'scatter'
          ? planScatter(statement, schema)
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
