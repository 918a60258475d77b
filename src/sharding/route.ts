/** The verdict on a client's SQL text, as plain data that the router can cache. */
import { parseStatements, statementRanges } from './parse.ts';
import { type Plan, planStatement } from './plan/plan.ts';
import { Rejection, type RejectionCode } from './rejection.ts';
import { planScatter, type ScatterPlan } from './scatter/scatter.ts';
import { AmbiguousName, type ShardedSchema } from './schema/declaration.ts';

export interface Question {
  readonly sql: string;
  /** Needed only after the verdict `ambiguous`. */
  readonly searchPath?: readonly string[] | undefined;
  /** Plan it as a scatter read. */
  readonly isScatter?: boolean;
}

export type Verdict =
  | Plan
  | { readonly route: 'scatter'; readonly plan: ScatterPlan }
  /** The byte ranges of the statements. */
  | { readonly route: 'several'; readonly ranges: readonly (readonly [from: number, to: number])[] }
  | { readonly route: 'ambiguous' }
  | {
      readonly route: 'rejected';
      readonly code: RejectionCode;
      readonly message: string;
      readonly location: number | undefined;
    };

export function routeText(schema: ShardedSchema, { sql, searchPath, isScatter }: Question): Verdict {
  try {
    const statements = parseStatements(sql);
    if (statements.length > 1) return { route: 'several', ranges: statementRanges(sql) };
    const [statement] = statements;
    if (statement === undefined) return { route: 'any' };
    return schema.under(searchPath, () =>
      isScatter === true
        ? { route: 'scatter', plan: planScatter(statement, schema) }
        : planStatement(statement, schema),
    );
  } catch (error) {
    if (error instanceof AmbiguousName) return { route: 'ambiguous' };
    if (!(error instanceof Rejection)) throw error;
    return rejected(error);
  }
}

export function rejected({ code, message, location }: Rejection): Verdict {
  return { route: 'rejected', code, message, location };
}
