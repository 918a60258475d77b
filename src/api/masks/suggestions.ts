/** Ranks the drafted rules of a source that a person must check. */

/**
 * What a wrong decision about a rule costs, with the most important first: personal data may be copied, the copy may
 * fail, or the application may not work.
 */
export const RISKS = ['exposure', 'copy', 'application'] as const;
export type Risk = (typeof RISKS)[number];

/** Returns the columns that need a decision, by importance. */
export function byImportance<Column extends { doubt?: string; risk?: Risk }>(columns: readonly Column[]): Column[] {
  const rank = ({ risk = 'application' }: Column): number => RISKS.indexOf(risk);
  return columns.filter(({ doubt }) => doubt !== undefined).sort((a, b) => rank(a) - rank(b));
}
