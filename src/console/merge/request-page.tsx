/** One merge request. A maintainer reviews it here, and its author can preview and edit it. */
import { useEffect, useRef, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import type { MergeRequest } from '../../api/v2/merges.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { api, useApi } from '../api.ts';
import { formatMoment } from '../format.ts';
import { Dialog } from '../parts/dialog.tsx';
import { TextField } from '../parts/field.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { Attachments, attachmentsKey, EditAttachments } from './attachments.tsx';
import { MergeReview } from './merge-review.tsx';
import { forgetSeen } from './new-items.ts';
import { OwnChange } from './own-change.tsx';
import { describeRequest, STATUS_NAMES } from './requests-page.tsx';
import { ScriptReview } from './script-review.tsx';

interface RequestProps {
  readonly project: Project;
  readonly request: MergeRequest;
}

export function RequestPage({ project, number }: { readonly project: Project; readonly number: string }) {
  const found = useApi('GET /projects/:project/merge_requests/:request', { project: project.id, request: number });
  const list = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  if (found.data !== undefined && list.data !== undefined) {
    return <Request project={project} request={found.data.merge_request} branches={list.data.branches} />;
  }
  const error = found.error ?? list.error;
  return error === null ? <Loading /> : <Failure error={error} />;
}

function Request({ project, request, branches }: RequestProps & { readonly branches: readonly Branch[] }) {
  const { canOnBranch } = useAccess();
  const [ending, setEnding] = useState<'reject' | 'withdraw'>();
  const [isEditing, setIsEditing] = useState(false);
  const [readKey, setReadKey] = useState(attachmentsKey(request));
  const { number, status, closed_at: closedAt, closed_by: closedBy, reason } = request;
  const [source, target] = [request.source_branch_id, request.branch_id].map((id) =>
    branches.find((branch) => branch.id === id),
  );
  const isOpen = status === 'open';
  const mayApprove = target !== undefined && canOnBranch('merge.approve', target);
  const mayEdit = isOpen && source !== undefined && canOnBranch('branch.manage', source);
  const isEdited = isOpen && mayApprove && readKey !== attachmentsKey(request);
  // Keep showing the review if the merge request was open at any time on this page. The review then stays visible while
  // the approval runs, and shows its result.
  const wasOpen = useRef(false);
  wasOpen.current ||= isOpen;
  const isReviewed =
    mayApprove && !isEdited && wasOpen.current && ['open', 'merging', 'merged', 'approved'].includes(status);
  useEffect(() => void (closedAt !== undefined && forgetSeen(project.id, number)), [closedAt]);
  return (
    <div class="page review">
      <h1>
        #{number} {request.title}
      </h1>
      <div class="toolbar">
        <span class={`request-status ${status}`}>
          {STATUS_NAMES[status]}
          {closedBy !== undefined && ` by ${closedBy}`}
          {closedAt !== undefined && `, ${formatMoment(Date.parse(closedAt))}`}
        </span>
        <span class="quiet">{describeRequest(request)}</span>
        {mayEdit && (
          <button type="button" onClick={() => setIsEditing(true)}>
            Edit script and rules…
          </button>
        )}
        {isOpen && mayApprove && (
          <button type="button" onClick={() => setEnding('reject')}>
            Reject…
          </button>
        )}
        {mayEdit && !mayApprove && (
          <button type="button" onClick={() => setEnding('withdraw')}>
            Withdraw…
          </button>
        )}
      </div>
      {reason !== undefined && <p class="callout sentence">{reason}</p>}
      {isOpen && !mayApprove && (
        <p>
          A maintainer of the project must review this request. Each later change of{' '}
          <Link href={`/${project.id}/branches/${request.source_branch_id}`}>{request.source_branch_name}</Link> needs a
          new review.
        </p>
      )}
      {status === 'merging' && <RunningJobs matches={(job) => job.branch_id === request.branch_id} />}
      <Attachments request={request} />
      {mayEdit && !mayApprove && target !== undefined && (
        <OwnChange key={request.script?.sha256} {...{ source, target, number }} />
      )}
      {isEdited && (
        <div class="source-change" role="alert">
          <span>The script or the masking rules changed while this page was open. Read them again.</span>
          <button type="button" onClick={() => setReadKey(attachmentsKey(request))}>
            Continue the review
          </button>
        </div>
      )}
      {isReviewed && request.script !== undefined && <ScriptReview {...{ request, target }} />}
      {isReviewed && request.script === undefined && source !== undefined && (
        <MergeReview
          key={source.last_reset_at}
          review={{ projectId: project.id, source, target, isUndo: false, request }}
        />
      )}
      {isEditing && mayEdit && <EditAttachments {...{ request, source, target }} onClose={() => setIsEditing(false)} />}
      {ending !== undefined && <EndDialog {...{ project, request, ending }} onClose={() => setEnding(undefined)} />}
    </div>
  );
}

interface EndDialogProps extends RequestProps {
  readonly ending: 'reject' | 'withdraw';
  readonly onClose: () => void;
}

function EndDialog({ project, request, ending, onClose }: EndDialogProps) {
  const [reason, setReason] = useState('');
  const path = { project: project.id, request: String(request.number) };
  const verb = ending === 'reject' ? 'Reject' : 'Withdraw';
  const given = reason.trim() === '' ? undefined : reason;
  return (
    <Dialog
      title={`${verb} merge request #${request.number}?`}
      verb={verb}
      command={['merge-requests', ending, path.request, ...(given === undefined ? [] : ['--reason', given])]}
      onConfirm={() =>
        ending === 'reject'
          ? api.request('POST /projects/:project/merge_requests/:request/reject', { ...path, body: { reason: given } })
          : api.request('POST /projects/:project/merge_requests/:request/withdraw', path)
      }
      onClose={onClose}
    >
      <p>Both branches stay as they are.</p>
      {ending === 'reject' && (
        <TextField label="Reason" value={reason} onChange={setReason} hint="The requester sees this text." />
      )}
    </Dialog>
  );
}
