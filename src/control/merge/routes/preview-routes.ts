/** The API routes with which an author previews a merge request. */
import type { FastifyInstance } from 'fastify';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { previewRequest, STAND_IN_NOTES } from '../request-previews.ts';
import type { MergeRequestRow } from '../request-records.ts';
import { previewScript } from '../scripts/script-previews.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { serve } from '../../routes/serve.ts';
import { mergeAnswer, resolverOf } from './merge-answer.ts';

interface RequestLookup {
  readonly find: (asked: { params: { project: string; request: string }; access: Access }) => MergeRequestRow;
  readonly sees: (access: Access, request: MergeRequestRow) => boolean;
}

export function registerPreviews(api: FastifyInstance, control: Control, { find, sees }: RequestLookup): void {
  const { branches, context } = control;
  const preview = async (access: Access, sourceId: string, branch: BranchRow, rows: number | undefined) => {
    access.requireOnBranch('rows.read', branch.project_id, sourceId);
    const pair = { source: branches.ready(branch.project_id, sourceId), branch };
    const resolver = resolverOf(access);
    const request = control.mergeRequests
      .list(branch.project_id)
      .find((each) => each.closed_at === null && each.source_branch_id === sourceId && each.branch_id === branch.id);
    const hasScript = request !== undefined && request.script !== null && sees(access, request);
    const { merge, triedOn } = await (hasScript
      ? previewScript(control, access, pair, { request, resolver })
      : previewRequest(control, access, pair, { rows, resolver }));
    const answer = mergeAnswer(control, merge, {});
    const notes = [...answer.notes, ...(hasScript ? [] : STAND_IN_NOTES[triedOn])];
    return { ...answer, notes, tried_on: triedOn, is_followed: branch.follow_method !== null };
  };

  serve(api, 'POST /projects/:project/merge_request_previews', ({ params, body, access }) => {
    const { id } = control.projects.get(params.project);
    access.requireOnBranch('merge.request', id, body.branch_id);
    // As in a merge request, a masked branch stands for its source.
    const named = branches.ready(id, body.branch_id);
    const masked = named.init_source === 'masked' ? context.metadata.byId('masked_branches', named.id) : undefined;
    return preview(access, body.source_branch_id, branches.ready(id, masked?.source_branch_id ?? named.id), body.rows);
  });
  serve(api, 'POST /projects/:project/merge_requests/:request/preview', (asked) => {
    const request = find(asked);
    control.mergeRequests.requireOpen(request);
    const target = branches.ready(request.project_id, request.branch_id);
    return preview(asked.access, request.source_branch_id, target, asked.body?.rows);
  });
}
