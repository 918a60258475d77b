/** The form that opens a merge request. For a person who may not change the target, it replaces the merge review. */
import { useState } from 'preact/hooks';
import { Link, useLocation } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { useAccess } from '../access.ts';
import { api, useApi } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { TextField } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { useAttachmentFields } from './attachment-fields.tsx';
import { OwnChange } from './own-change.tsx';
import { useBranchPairs } from '../branches/merge-link.tsx';

export function RequestForm({ source, target }: { readonly source: Branch; readonly target: Branch }) {
  const { project_id: project } = source;
  const { canOnBranch } = useAccess();
  const [, navigate] = useLocation();
  const [title, setTitle] = useState('');
  const attachments = useAttachmentFields(source, target);
  const pairs = useBranchPairs(project);
  const [failure, setFailure] = useState<unknown>();
  const { data, error } = useApi('GET /projects/:project/merge_requests', {
    project,
    query: { status: 'open', branch_id: source.id },
  });
  if (data === undefined) return error === null ? <Loading /> : <Failure error={error} />;
  const open = data.merge_requests.find((each) => each.source_branch_id === source.id && each.branch_id === target.id);
  if (open !== undefined) {
    return (
      <Empty>
        This merge is already requested:{' '}
        <Link href={`/${project}/requests/${open.number}`}>
          #{open.number} {open.title}
        </Link>
      </Empty>
    );
  }
  if (!canOnBranch('branch.manage', source) || !canOnBranch('merge.request', target)) {
    return <Empty>You cannot make or request this merge. Select a branch of your own as the source.</Empty>;
  }
  const create = async () => {
    const body = { merge_request: { title, source_branch_id: source.id, branch_id: target.id, ...attachments.read() } };
    const created = await api.request('POST /projects/:project/merge_requests', { project, body });
    navigate(`/${project}/requests/${created.merge_request.number}`);
  };
  const submit = (event: Event) => {
    event.preventDefault();
    create().catch(setFailure);
  };
  return (
    <form onSubmit={submit} onInput={() => setFailure(undefined)}>
      <p class="quiet">
        A maintainer reviews the changes of {source.name} and applies them. Nothing runs on {target.name} before that.
      </p>
      <TextField label="Title" value={title} onChange={setTitle} isRequired />
      {attachments.view}
      <Command
        words={['merge-requests', 'create', source.name, '--into', target.name, '--title', title, ...attachments.words]}
      />
      {failure !== undefined && <Failure error={failure} />}
      <div class="buttons">
        <button type="submit" class="primary">
          Request merge
        </button>
      </div>
      {!attachments.hasScript && pairs.canPreview(source, target) && (
        <OwnChange key={target.id} {...{ source, target }} />
      )}
    </form>
  );
}
