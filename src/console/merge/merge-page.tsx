/** The page that reviews a merge or its undo. The URL names the two branches. */
import { useState } from 'preact/hooks';
import { Link, Redirect, useLocation } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { defaultTarget, useBranchPairs } from '../branches/merge-link.tsx';
import { branchOptions } from '../parts/branch-database.tsx';
import { Choice } from '../parts/field.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { MergeReview } from './merge-review.tsx';
import { RequestForm } from './request-form.tsx';
import { isSharded } from '../branches/branch-pairs.ts';

interface MergePageProps {
  readonly project: Project;
  readonly sourceId: string | undefined;
  readonly targetId: string | undefined;
  readonly isUndo: boolean;
}

export function MergePage({ project, sourceId, targetId, isUndo }: MergePageProps) {
  const [, navigate] = useLocation();
  const [wantsRequest, setWantsRequest] = useState(false);
  const { canOnBranch } = useAccess();
  const pairs = useBranchPairs(project.id);
  const { data, error } = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  if (data === undefined) return error === null ? <Loading /> : <Failure error={error} />;
  const { branches } = data;
  const source = branches.find(({ id }) => id === sourceId);
  const others = branches.filter((each) => source !== undefined && pairs.canRequest(source, each));
  const target = targetId === undefined ? defaultTarget(others, source) : others.find(({ id }) => id === targetId);
  if (source === undefined || (target === undefined && isUndo)) {
    return (
      <Empty>
        Branch not found. <Link href={`/${project.id}/branches`}>All branches</Link>
      </Empty>
    );
  }
  if (targetId === undefined && target !== undefined) {
    // Put the target in the URL, so that it stays when the default branch or the source's parent changes.
    return <Redirect to={`/${project.id}/${isUndo ? 'undo' : 'merge'}/${source.id}/${target.id}`} replace />;
  }
  const mayMerge =
    target === undefined ||
    (pairs.canMerge(source, target) && canOnBranch('branch.manage', target) && canOnBranch('rows.read', source));
  const goTo = (from: string, into: string | undefined) =>
    navigate(`/${project.id}/merge/${from}${into === undefined || into === from ? '' : `/${into}`}`, { replace: true });
  return (
    <div class="page review">
      <h1>
        {isUndo ? 'Undo the last merge of' : 'Merge'} {source.name} into {target?.name ?? 'another branch'}
      </h1>
      {!isUndo && (
        <div class="toolbar">
          <Choice
            label="Source"
            value={source.id}
            options={branchOptions(branches)}
            onChange={(id) => goTo(id, target?.id)}
          />
          <Choice
            label="Target"
            value={target?.id ?? ''}
            options={[...(target === undefined ? [['', 'Select a branch'] as const] : []), ...branchOptions(others)]}
            onChange={(id) => goTo(source.id, id)}
          />
          {target !== undefined && mayMerge && (
            <label class="check">
              <input type="checkbox" checked={wantsRequest} onChange={() => setWantsRequest(!wantsRequest)} /> As a
              merge request{pairs.acceptsScript(source, target) && ', which can carry a script'}
            </label>
          )}
        </div>
      )}
      <RunningJobs matches={(job) => target !== undefined && job.branch_id === target.id} />
      {target === undefined ? (
        <Empty>
          {others.length === 0
            ? 'This project has no other branch to merge into.'
            : `Select the branch that receives the changes of ${source.name}.`}
        </Empty>
      ) : !mayMerge || (wantsRequest && !isUndo) ? (
        isUndo ? (
          <Empty>Only someone who can change {target.name} can undo this merge.</Empty>
        ) : (
          <RequestForm key={source.id} {...{ source, target }} />
        )
      ) : (
        // Reset the merge review when the source branch is restored, by including the time of its last restore in
        // `key`. The review holds LSNs of the source, which refer to other data after a restore.
        <MergeReview
          key={`${source.id}/${source.last_reset_at}/${target.id}/${isUndo}`}
          review={{ projectId: project.id, source, target, isUndo, ...(isSharded(target) && { isSchemaOnly: true }) }}
        />
      )}
    </div>
  );
}
