/** The API routes that revert commits, and that write a repair script for them. */
import { countRows } from '../../../api/v2/client-helpers.ts';
import type { RevertAnswer } from '../../../api/v2/merges.ts';
import { StrataError } from '../../../base/errors.ts';
import { formatCount } from '../../../base/format.ts';
import { formatCommitId } from '../../history/commit-ids.ts';
import type { Control } from '../../control.ts';
import { withHistoryGaps } from '../../follow/history-gaps.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { sendError, streamedText } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { revertCommits, type RevertTerms, subjectOf } from '../reverts.ts';
import { askerOf, mergeAnswer } from './merge-answer.ts';

const SIDES =
  'in these conflicts, theirs is the state before the reverted commits, base is the state after them, ' +
  'and ours is the current state';
const ONLY_ROWS =
  'only the selected tables are reverted: omit --table to revert cascaded changes and all schema changes too';
/** The words of a revert for those of a merge, whose messages name two branches. Earlier entries take precedence. */
const WORDING = [
  [
    /the table is new in the source branch, and a cherry-pick .*/,
    'the table was dropped: select it without --key or --where to bring it back',
  ],
  [/the column was dropped in the target branch, but .*/, 'the column was dropped, so its values cannot be restored'],
  [
    /the source branch added and filled this column, but .*/,
    'rows that are newer or have a new key get only the default',
  ],
  [/make the same change in the source first, or /, ''],
  [/, or revert it in the source branch/, ''],
  [
    /(invalid input value for enum .*?): change the type .*/s,
    '$1: update or delete the rows that have this value, then revert again',
  ],
  [
    /cannot drop type (\S+?)__pgdelta_replaced because .*/s,
    'cannot restore the earlier labels of type $1, because columns or other objects still use its current labels',
  ],
  [/ in their branch/, ''],
  [/\bmerge again/, 'revert again'],
  [/\bin the target(?: branch)?/g, 'in the current state'],
  [/the target branch/g, 'a later commit'],
  [/the source branch/g, 'the revert'],
  [/both branches/g, 'the revert and a later commit'],
] as const;

export function registerReverts({ serve, control }: ApiScope): void {
  serve('POST /projects/:project/branches/:branch/revert', async ({ params, body, access }, reply) => {
    access.requireOnBranch('rows.read', params.project, params.branch);
    const branch = control.branches.ready(params.project, params.branch);
    const answer = await revert(control, branch, { ...body.revert, ...askerOf(access) });
    if (answer.conflict_count === 0 || body.revert.preview === true) return answer;
    return sendError(reply, conflictOf(answer), answer);
  });

  serve('POST /projects/:project/branches/:branch/repair_script', async ({ params, body, access }, reply) => {
    access.requireOnBranch('rows.read', params.project, params.branch);
    const branch = control.branches.ready(params.project, params.branch);
    const { text, write } = streamedText();
    const begun = Promise.withResolvers<undefined>();
    let hasBegun = false;
    const writeScript = async (piece: string): Promise<void> => {
      if (!hasBegun) {
        access.requireAgain();
        const title = `Reverts ${subjectOf(body.revert)} of branch ${branch.name}. Run it with psql.`;
        text.write(comments([title]));
        hasBegun = true;
        begun.resolve(undefined);
      }
      await write(piece);
    };
    const ended = revert(control, branch, { ...body.revert, ...askerOf(access), preview: true, writeScript });
    ended.then(
      (answer) => text.end(comments(summaryOf(answer))),
      (error: Error) => text.destroy(error),
    );
    // The script begins only after the revert has succeeded on a copy of the branch.
    const refused = await Promise.race([begun.promise, ended]);
    if (refused === undefined) return reply.type('application/sql; charset=utf-8').send(text);
    if (refused.conflict_count > 0) return sendError(reply, conflictOf(refused), refused);
    throw new StrataError('conflict', `cannot write a repair script: ${refused.notes.join('; ')}`);
  });
}

/** The gaps of the history also matter after `until`, because a later commit can conflict with the revert. */
function revert(control: Control, branch: BranchRow, terms: RevertTerms): Promise<RevertAnswer> {
  return withHistoryGaps(control, branch, undefined, () => revertAnswer(control, branch, terms));
}

async function revertAnswer(control: Control, branch: BranchRow, terms: RevertTerms): Promise<RevertAnswer> {
  const merge = await revertCommits(control, branch, terms);
  const answer = mergeAnswer(control, merge, terms);
  return {
    ...answer,
    conflicts: answer.conflicts.map((each) => (each.message ? { ...each, message: reworded(each.message) } : each)),
    notes: [
      ...(answer.conflict_count > 0 ? [SIDES] : []),
      ...merge.otherCommits,
      ...(terms.tables ? [ONLY_ROWS] : []),
      ...answer.notes.map(reworded),
    ],
    commit_ids: merge.databases.flatMap(({ commit }) =>
      commit === undefined ? [] : formatCommitId(branch.timeline_id, commit.afterLsn),
    ),
  };
}

function reworded(message: string): string {
  return WORDING.reduce((text, [words, replacement]) => text.replace(words, replacement), message);
}

function conflictOf({ conflict_count: count }: RevertAnswer): StrataError {
  const next = 'resolve conflicts individually, with rules, or by preferring a side';
  return new StrataError('conflict', `${formatCount(count, 'conflict')}: nothing was reverted; ${next}`);
}

function summaryOf({ tables, schema_statements: statements, notes }: RevertAnswer): string[] {
  const counts = tables
    .filter((table) => countRows(table) > 0)
    .map(
      (each) =>
        `${each.schema_name}.${each.name}: ` +
        `inserts ${each.inserted_rows}, updates ${each.updated_rows} and deletes ${each.deleted_rows} rows`,
    );
  return [...(counts.length + statements.length === 0 ? ['nothing is left to revert'] : counts), ...notes];
}

function comments(lines: readonly string[]): string {
  return lines.map((line) => `-- ${line.replaceAll(/[\r\n]+/g, ' ')}\n`).join('');
}
