/**
 * The drafted rules of a source, as the worker returns them and the API shows them. They can quote codes and keys that
 * consist of known words, constants of the schema, and a most common digit or boolean, but no other sampled value.
 */
import type { WrittenRule } from './rules-document.ts';

/**
 * What a wrong decision about a rule costs, with the most important first: personal data may be copied, the copy may
 * fail, or the application may not work.
 */
export const RISKS = ['exposure', 'copy', 'application'] as const;
export type Risk = (typeof RISKS)[number];

export interface SuggestedColumn {
  readonly name: string;
  readonly type: string;
  readonly rule: WrittenRule;
  /** Why a person must check the rule. It comes with a `risk`. */
  readonly doubt?: string;
  readonly risk?: Risk;
  readonly note?: string;
}

export interface SuggestedTable {
  readonly database: string;
  readonly schema: string;
  readonly name: string;
  /** The columns have rules even if the table can be left empty. */
  readonly columns: readonly SuggestedColumn[];
  readonly is_empty?: boolean;
  readonly note?: string;
}

/** Returns the columns that need a decision, by importance. */
export function byImportance<Column extends SuggestedColumn>(columns: readonly Column[]): Column[] {
  const rank = ({ risk = 'application' }: Column): number => RISKS.indexOf(risk);
  return columns.filter(({ doubt }) => doubt !== undefined).sort((a, b) => rank(a) - rank(b));
}
