/**
 * The API routes of merge requests. Only maintainers get anything that was read from the target: from a review or an
 * approval, or as the error of a script.
 */
import type { MergeRequest } from '../../../api/v2/merges.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { requireAllowed } from '../../core/branch-traits.ts';
import { formatTimestampMs } from '../../core/timestamps.ts';
import { acceptProposedRules, reviewProposedRules } from '../../masks/proposed-rules.ts';
import { isSameRequester, type Requester } from '../merge-requests.ts';
import { approveRequest, pairOf, reviewRequest } from '../merge-reviews.ts';
import type { MergeRequestRow } from '../request-records.ts';
import { approveScript, reviewScript } from '../scripts/script-reviews.ts';
import type { BranchRow, Metadata } from '../../metadata/metadata.ts';
import { whileConnected } from '../../routes/answers.ts';
import type { ApiRequest, ApiScope } from '../../routes/serve.ts';
import { mergeAnswer, resolverOf } from './merge-answer.ts';
import { previewRequest, STAND_IN_NOTES } from '../request-previews.ts';
import { previewScript } from '../scripts/script-previews.ts';
import { attachmentsOf, scriptAnswer } from './script-answers.ts';

const LISTED_BY_DEFAULT = 100;

type Asked = ApiRequest<'GET /projects/:project/merge_requests/:request'>;

export function registerMergeRequests(api: ApiScope): void {
  const { serve, control } = api;
  const { mergeRequests: requests, branches, context } = control;
  const find = ({ params: { request }, project: { id }, access }: Asked): MergeRequestRow => {
    const row = /^\d{1,9}$/.test(request) ? requests.find(id, Number(request)) : undefined;
    if (row !== undefined && isVisible(context.metadata, access, row)) return row;
    throw new StrataError('not-found', `merge request ${request} does not exist in project ${id}`);
  };
  const current = (asked: Asked) => ({ merge_request: shapeOf(context.metadata, find(asked), asked.access) });
  const findOwn = (asked: Asked): MergeRequestRow => {
    const row = find(asked);
    requests.requireOpen(row);
    if (!isSameRequester(row, requesterOf(asked.access))) {
      asked.access.requireOnBranch('branch.manage', row.project_id, row.source_branch_id);
    }
    return row;
  };

  serve('POST /projects/:project/merge_requests', async ({ project, body: { merge_request: asked }, access }) => {
    access.requireOnBranch('branch.manage', project.id, asked.source_branch_id);
    access.requireOnBranch('merge.request', project.id, asked.branch_id);
    const named = branches.ready(project.id, asked.branch_id);
    const branch = targetOf(control, named);
    const pair = { source: branches.ready(project.id, asked.source_branch_id), branch };
    if (asked.script) await control.endpoints.catalogSync.refreshOrWake(pair.source);
    else if (branch !== named)
      requireAllowed(context.metadata, branch, 'merge_into', `the branch that ${named.name} masks`);
    const created = requests.create(pair, asked.title, requesterOf(access), asked);
    return { merge_request: shapeOf(context.metadata, created, access) };
  });
  serve('PATCH /projects/:project/merge_requests/:request', async (asked) => {
    const row = findOwn(asked);
    const pair = pairOf(control, row);
    if (asked.body.merge_request.script) await control.endpoints.catalogSync.refreshOrWake(pair.source);
    requests.update(row, pair, asked.body.merge_request);
    return current(asked);
  });
  serve('GET /projects/:project/merge_requests', ({ project, query, access }) => {
    const { status, branch_id: branchId, before, limit = LISTED_BY_DEFAULT } = query;
    const rows = requests
      .list(project.id)
      .filter((row) => status === undefined || (status === 'open' ? row.closed_at === null : row.status === status))
      .filter((row) => branchId === undefined || [row.source_branch_id, row.branch_id].includes(branchId))
      .filter((row) => row.number < Number(before ?? Infinity) && isVisible(context.metadata, access, row));
    return { merge_requests: rows.slice(0, Number(limit)).map((row) => shapeOf(context.metadata, row)) };
  });
  serve('GET /projects/:project/merge_requests/:request', current);
  registerPreviews(api, find);
  serve('POST /projects/:project/merge_requests/:request/withdraw', (asked) => {
    requests.end(findOwn(asked), 'withdrawn', requesterOf(asked.access).requester_name);
    return current(asked);
  });
  serve('POST /projects/:project/merge_requests/:request/reject', (asked) => {
    requests.end(find(asked), 'rejected', requesterOf(asked.access).requester_name, asked.body?.reason);
    return current(asked);
  });
  serve('POST /projects/:project/merge_requests/:request/review', async (asked, reply) => {
    const [row, shown, options] = [find(asked), current(asked), asked.body?.merge ?? {}];
    const signal = whileConnected(reply);
    requests.requireOpen(row);
    const resolver = resolverOf(asked.access);
    const onRules = await reviewProposedRules(control, row);
    if (row.script !== null) {
      const result = await reviewScript(control, row, { ...options, resolver }, signal);
      const answer = { ...scriptAnswer(control, result), rehearsal: result.report };
      const { db_name } = shown.merge_request.script!;
      const warnings = [
        ...result.unverified.map((message) => ({ kind: 'unverified' as const, db_name, message })),
        ...result.unusable.map((message) => ({ kind: 'access' as const, db_name, message })),
      ];
      return { ...answer, ...shown, ...result.approvable, notes: [...result.notes, ...onRules], warnings };
    }
    const { merge, approvable } = await reviewRequest(control, row, options, resolver);
    const answer = mergeAnswer(control, merge, options);
    return { ...answer, ...shown, ...approvable, notes: [...answer.notes, ...onRules] };
  });
  serve('POST /projects/:project/merge_requests/:request/approve', async (asked) => {
    const [row, by] = [find(asked), requesterOf(asked.access).requester_name];
    await acceptProposedRules(control, row);
    if (row.script !== null) {
      return { ...scriptAnswer(control, await approveScript(control, row, asked.body, by)), ...current(asked) };
    }
    const merge = await approveRequest(control, row, asked.body, by);
    return { ...mergeAnswer(control, merge, {}), ...current(asked) };
  });
}

/** The routes with which an author previews a request. */
function registerPreviews({ serve, control }: ApiScope, find: (asked: Asked) => MergeRequestRow): void {
  const { branches, context } = control;
  const preview = async (
    access: Access,
    sourceId: string,
    branch: BranchRow,
    rows?: number,
    avoidsRestricted?: boolean,
  ) => {
    access.requireOnBranch('rows.read', branch.project_id, sourceId);
    const pair = { source: branches.ready(branch.project_id, sourceId), branch };
    const resolver = resolverOf(access);
    const request = control.mergeRequests
      .list(branch.project_id)
      .find((each) => each.closed_at === null && each.source_branch_id === sourceId && each.branch_id === branch.id);
    const hasScript = request !== undefined && request.script !== null && isVisible(context.metadata, access, request);
    const { merge, triedOn } = await (hasScript
      ? previewScript(control, access, pair, { request, resolver, avoidsRestricted })
      : previewRequest(control, access, pair, { rows, resolver, avoidsRestricted }));
    const answer = mergeAnswer(control, merge, {});
    const notes = [...answer.notes, ...(hasScript ? [] : STAND_IN_NOTES[triedOn])];
    return { ...answer, notes, tried_on: triedOn, is_followed: branch.follow_method !== null };
  };

  serve('POST /projects/:project/merge_request_previews', ({ project: { id }, body, access }) => {
    access.requireOnBranch('merge.request', id, body.branch_id);
    const target = targetOf(control, branches.ready(id, body.branch_id));
    return preview(access, body.source_branch_id, target, body.rows, body.avoid_restricted_rows);
  });
  serve('POST /projects/:project/merge_requests/:request/preview', (asked) => {
    const request = find(asked);
    control.mergeRequests.requireOpen(request);
    const target = branches.ready(request.project_id, request.branch_id);
    return preview(asked.access, request.source_branch_id, target, asked.body?.rows);
  });
}

/** As the target of a request, a masked branch stands for its source, which a sandbox key cannot see or name. */
function targetOf({ branches, context }: Control, named: BranchRow): BranchRow {
  const masked = named.init_source === 'masked' ? context.metadata.byId('masked_branches', named.id) : undefined;
  return masked === undefined ? named : branches.ready(named.project_id, masked.source_branch_id);
}

/**
 * Returns true if the caller may see the merge request. Only sandbox keys are limited. Such a key sees the requests
 * that it created, even after their source branch is deleted. It also sees requests from a branch that it owns into a
 * branch that it can see.
 */
function isVisible(metadata: Metadata, access: Access, row: MergeRequestRow): boolean {
  const { id: keyId, sandbox_branch_id: baseId } = access.key;
  if (baseId === null || row.requester_key_id === keyId) return true;
  return metadata.byId('branches', row.source_branch_id)?.owner_key_id === keyId && access.sees(row.branch_id);
}

function requesterOf({ key, user }: Access): Requester {
  return user === undefined || key.sandbox_branch_id !== null
    ? { requester_user_id: null, requester_key_id: key.id, requester_name: key.name }
    : { requester_user_id: user.id, requester_key_id: null, requester_name: user.name };
}

function shapeOf(metadata: Metadata, row: MergeRequestRow, reader?: Access): MergeRequest {
  const { number, title, status, source_branch_id, branch_id, closed_at: closedAt, closed_by: by, reason } = row;
  const { requester_user_id: userId, requester_key_id: keyId } = row;
  return {
    ...{ number, title, status, source_branch_id, branch_id },
    source_branch_name: metadata.byId('branches', source_branch_id)?.name ?? row.source_branch_name,
    branch_name: metadata.byId('branches', branch_id)?.name ?? row.branch_name,
    requester: { name: row.requester_name, ...(userId === null ? { api_key_id: keyId! } : { user_id: userId }) },
    created_at: formatTimestampMs(row.created_at),
    ...(closedAt !== null && { closed_at: formatTimestampMs(closedAt) }),
    ...(closedAt !== null && by !== null && { closed_by: by }),
    ...(reason !== null && { reason }),
    ...attachmentsOf(metadata, row, reader),
  };
}
