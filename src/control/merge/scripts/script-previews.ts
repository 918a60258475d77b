/**
 * Previews a merge request that has a script. Only a maintainer may start a script, so nothing runs. The result lists
 * the statements that an approval would run, and its conflicts are the masked values in them.
 */
import { quoteForShell } from '../../../base/format.ts';
import type { Access } from '../../access/access.ts';
import type { MergedPair } from '../../branches/merge-records.ts';
import { startLsnOf } from '../../metadata/branch-versions.ts';
import { type Previewed, type PreviewOptions, type PreviewParts, previewRequest } from '../request-previews.ts';
import type { MergeRequestRow } from '../request-records.ts';
import { checkScriptTarget } from './attachments.ts';
import { leavesMaskedCopy, searchedText } from './masked-values.ts';
import { jobOf, runOf } from './script-records.ts';

export async function previewScript(
  parts: PreviewParts,
  access: Access,
  pair: MergedPair,
  {
    request,
    ...options
  }: { readonly request: MergeRequestRow } & Pick<PreviewOptions, 'resolver' | 'avoidsRestricted'>,
): Promise<Previewed> {
  const { metadata, storage } = parts.context;
  const { source, branch } = pair;
  checkScriptTarget(metadata, pair);
  const { database, role, statements } = jobOf(metadata, request);
  const { appliedCount = 0 } = runOf(request) ?? {};
  const searched = leavesMaskedCopy(parts, pair)
    ? await previewRequest(parts, access, pair, { ...options, db_name: database, script: searchedText(statements) })
    : undefined;
  const { conflicts = [], baseLsn = startLsnOf(source) } = searched?.merge.databases[0] ?? {};
  const name = quoteForShell(source.name);
  const notes = [
    `merge request ${request.number} runs only these statements of its script, as role ${role} in database ${database}`,
    ...(appliedCount > 0 ? [`the script has already run up to statement ${appliedCount}`] : []),
    'this preview did not run the script: only the review can tell whether it succeeds and matches your changes',
    `"strata branches schema-diff ${name}" and "strata branches diff ${name}" show those changes`,
  ];
  const pending = statements.slice(appliedCount).map(({ sql }) => sql);
  return {
    merge: {
      databases: [{ database, baseLsn, statements: pending, tables: [], conflicts, notes }],
      sourceLsn: await storage.headLsn(source.timeline_id),
      lsn: searched?.merge.lsn ?? (await storage.headLsn(branch.timeline_id)),
    },
    triedOn: searched?.triedOn ?? 'schema',
  };
}
