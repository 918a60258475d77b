/** The findings of a merge without rows, and the conflicts that they become. */
import { ON_SHARDS } from '../../api/access/branch-rules.ts';
import type { RowlessTerms } from '../../api/merge/rowless.ts';
import type { MergeConflict } from '../../api/row-comparison.ts';
import type { Conflicts } from '../core/conflicts.ts';

/** A change of the source that the merge cannot prove that it would repeat. */
export interface Unproven {
  readonly schema: string;
  readonly table: string;
  readonly column?: string;
  readonly problem: string;
  /** The next step, if it is not a script. */
  readonly advice?: string;
  /** The condition under which the user may merge nevertheless. Absent if the result is known to be wrong. */
  readonly unless?: string | undefined;
}

const ATTACH = 'attach the migration to a merge request as a script (--script)';
/** A merge request into a sharded branch cannot have a script. */
/** The kinds of conflict that the target's rows cause if a data step is missing. */
const OF_OLD_ROWS: ReadonlySet<string> = new Set([
  ...['cast', 'check', 'column_missing', 'exclusion', 'foreign_key', 'not_null', 'unique'],
]);

/** Adds a conflict, unless the user has resolved this very one. Preferring a side does not resolve it. */
export function report(conflicts: Conflicts, { problem, advice, unless, ...subject }: Unproven): void {
  const next = advice ?? `${ATTACH}, or run it on the target first`;
  const otherwise = unless === undefined ? '' : `; resolve with theirs only if ${unless}`;
  const conflict = {
    kind: 'unproven',
    ...subject,
    message: `${problem}: ${next}${otherwise}`,
    idText: problem,
  } as const;
  if (unless !== undefined && conflicts.isResolvedIndividually(conflict) && conflicts.sideOf(conflict) === 'theirs') {
    return;
  }
  conflicts.addOnce(conflict, unless === undefined ? [] : ['theirs']);
}

export function withDataStepAdvice(conflict: MergeConflict, terms: RowlessTerms | undefined): MergeConflict {
  if (terms === undefined || !OF_OLD_ROWS.has(conflict.kind) || conflict.message === undefined) return conflict;
  const next = terms.rejectsScripts ? ON_SHARDS : ATTACH;
  return { ...conflict, message: `${conflict.message}; if a data step prepares this change, ${next}` };
}
