/** The API routes that merge branches and list past merges. */
import { StrataError } from '../../../base/errors.ts';
import { conflictMessage, FastForwardPossible, mergeBranch } from '../branch-merge.ts';
import { pastMerges } from '../past-merges.ts';
import { sendError } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { askerOf, mergeAnswer } from './merge-answer.ts';

export function registerMerges({ serve, control }: ApiScope): void {
  serve('GET /projects/:project/merges', ({ project, query, access }) => {
    if (query.branch_id) access.requireOnBranch('branch.read', project.id, query.branch_id);
    const branchId = query.branch_id && control.branches.get(project.id, query.branch_id).id;
    const merges = pastMerges(control.context, project).filter(
      (each) => access.sees(each.branch_id) && access.sees(each.source_branch_id ?? each.branch_id),
    );
    return { merges: merges.filter((each) => !branchId || [each.branch_id, each.source_branch_id].includes(branchId)) };
  });
  serve('POST /projects/:project/branches/:branch/merge', async ({ params, body, access }, reply) => {
    access.requireOnBranch('rows.read', params.project, body.merge.source_branch_id);
    const { branches } = control;
    if (body.merge.open === true) branches.restrictedRows.keepOpen(access, branches.get(params.project, params.branch));
    const options = body.merge;
    const ready = (id: string) => branches.ready(params.project, id);
    const pair = { source: ready(options.source_branch_id), branch: ready(params.branch) };
    try {
      const merge = await mergeBranch(control, pair, { ...options, ...askerOf(access) });
      const answer = mergeAnswer(control, merge, options);
      if (answer.conflict_count === 0 || options.preview === true) return answer;
      return sendError(reply, new StrataError('conflict', conflictMessage(merge)), answer);
    } catch (error) {
      if (error instanceof FastForwardPossible) return sendError(reply, error, { can_fast_forward: true });
      throw error;
    }
  });
}
