/** Searches a script for values that masking invented or redacted (merge/rowless/masked-literals.ts). */
import type { ScriptJob } from '../../../api/scripts/script-runner.ts';
import { literal } from '../../../postgres/sql-text.ts';
import type { MergedPair } from '../../branches/merge-records.ts';
import { hasMaskedTimeline } from '../../metadata/managed-branches.ts';
import { mergeBranch } from '../branch-merge.ts';
import type { MergeParts, MergeTerms } from '../merge-parts.ts';

/** Returns true if the source has masked data that the target does not share. */
export function leavesMaskedCopy({ branches }: MergeParts, { source, branch }: MergedPair): boolean {
  const [from, into] = [source, branch].map((each) => branches.points.schemaCopyOf(each));
  return from !== undefined && from.id !== into?.id && hasMaskedTimeline(from);
}

/** Returns a problem for each value that the reviewer has not accepted. */
export async function findMaskedValues(
  parts: MergeParts,
  pair: MergedPair,
  { database, statements }: Pick<ScriptJob, 'database' | 'statements'>,
  resolutions: Pick<MergeTerms, 'resolve' | 'resolver'>,
): Promise<string[]> {
  const terms = { ...resolutions, db_name: database, preview: true, isReviewed: true, standIn: pair.branch };
  const { databases } = await mergeBranch(parts, pair, { ...terms, script: searchedText(statements) });
  const found = databases.flatMap(({ conflicts }) => conflicts).filter(({ kind }) => kind === 'unproven');
  return found.map(({ id, message }) => `${message} (--resolve ${id}=theirs)`);
}

export function searchedText(statements: ScriptJob['statements']): string {
  return statements.flatMap(({ sql, copyData }) => [sql, ...fieldsOf(copyData)]).join('\n');
}

/** Returns the values of COPY data as literals. It splits the data both as text and as CSV. */
function fieldsOf(data = ''): string[] {
  const fields = [/[\t\r\n]/, /["\r\n]/, /[,;|"\r\n]/].flatMap((separator) => data.split(separator));
  return [...new Set(fields)].flatMap((field) => (field === '' ? [] : `${literal(field)},`));
}
