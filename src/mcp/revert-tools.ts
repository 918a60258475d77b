/** The MCP tool that undoes one commit on the caller's own branch. */
import * as z from 'zod';
import { branchParams } from '../api/v2/client-helpers.ts';
import { shorten } from './replies.ts';
import { branchId, projectId, text, tool, type Tools } from './tool.ts';

const LISTED_ROWS = 10;
const LISTED_CONFLICTS = 20;
const VALUE_LENGTH_MAX = 999;

export const revertTools: Tools = {
  revert_commit: tool({
    title: 'Revert a commit',
    description:
      'Undo one commit of your branch, and keep all later changes. It also brings back a dropped table or column.',
    effect: 'destroys',
    input: {
      projectId,
      branchId,
      commitId: text('An ID from list_commits'),
      tableNames: z.array(text('A table')).min(1).describe('Revert only these tables').optional(),
      onConflict: z
        .enum(['keep_later', 'restore_earlier'])
        .describe('What to do with a value that a later commit changed too. Default: change nothing.')
        .optional(),
      preview: z.boolean().describe('Only show what would change').optional(),
    },
    async run({ commitId, tableNames, onConflict, preview = false, ...input }, caller) {
      const { branch } = await caller.ownTarget(input, 'revert_commit');
      const revert = {
        ...{ commit_id: commitId, tables: tableNames?.map((table) => ({ table })) },
        prefer: onConflict && ({ keep_later: 'ours', restore_earlier: 'theirs' } as const)[onConflict],
        rows: LISTED_ROWS,
      };
      const send = (isPreview: boolean) =>
        caller.api.request('POST /projects/:project/branches/:branch/revert', {
          ...branchParams(branch),
          body: { revert: { ...revert, preview: isPreview } },
        });
      // Preview first, because the client library's error for a rejected revert does not list the conflicts.
      const tried = await send(true);
      const isApplied = !preview && tried.conflict_count === 0;
      const answer = isApplied ? await send(false) : tried;
      const { commit_ids, conflict_count, warnings, schema_statements, tables, notes } = answer;
      const conflicts = answer.conflicts.slice(0, LISTED_CONFLICTS);
      const { data: rows, isCut } = shorten({ tables, conflicts }, VALUE_LENGTH_MAX);
      const message =
        conflict_count > 0
          ? 'The revert has conflicts, so nothing was changed. Pass onConflict, or correct the rows with run_sql.'
          : !isApplied
            ? 'The revert has no conflicts. Nothing was changed.'
            : commit_ids.length === 0
              ? 'Nothing was left to revert.'
              : 'The commit was reverted. To undo that, revert data.commit_ids.';
      const data = { commit_ids, conflict_count, warnings, schema_statements, notes, ...(rows as object) };
      return { message, data, isCut };
    },
  }),
};
