/** The past merges of a project or of one branch, newest first. */
import { useState } from 'preact/hooks';
import { Link, useLocation } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { describeMerge } from '../branches/merge-layout.ts';
import { formatMoment } from '../format.ts';
import { branchOptions } from '../parts/branch-database.tsx';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';

const SHOWN_AT_ONCE = 100;

interface MergesPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
}

export function MergesPage({ project, branchId }: MergesPageProps) {
  const [, navigate] = useLocation();
  const { canOnBranch } = useAccess();
  const [shown, setShown] = useState(SHOWN_AT_ONCE);
  const list = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  const past = useApi('GET /projects/:project/merges', { project: project.id });
  const error = list.error ?? past.error;
  if (error !== null) return <Failure error={error} />;
  if (list.data === undefined || past.data === undefined) return <Loading />;
  const branches = new Map(list.data.branches.map((each) => [each.id, each]));
  const branch = branches.get(branchId ?? '');
  const merges = past.data.merges.filter(
    (merge) => branch === undefined || [merge.branch_id, merge.source_branch_id].includes(branch.id),
  );
  return (
    <div class="page">
      <div class="toolbar">
        <h1>Merges</h1>
        <Choice
          label="From or into"
          value={branch?.id ?? ''}
          options={[['', 'All branches'], ...branchOptions(list.data.branches)]}
          onChange={(id) => navigate(`/${project.id}/merges${id === '' ? '' : `/${id}`}`, { replace: true })}
        />
      </div>
      {merges.length === 0 ? (
        <Empty>
          No merges yet. To start one, select a branch on the <Link href={`/${project.id}/branches`}>timeline</Link> and
          choose Merge.
        </Empty>
      ) : (
        <ul class="cards past-merges" aria-label="Past merges">
          {merges.slice(0, shown).map((merge) => {
            const title = describeMerge(merge, branches);
            const [source, target] = [merge.source_branch_id, merge.branch_id].map((id) => branches.get(id ?? ''));
            const mayUndo =
              source && target && canOnBranch('rows.read', source) && canOnBranch('branch.manage', target);
            return (
              <li key={merge.id}>
                <div>
                  <b>{title}</b>
                  <small>
                    {[formatMoment(Date.parse(merge.merged_at)), ...merge.db_names, `LSN ${merge.lsn}`].join(' · ')}
                  </small>
                </div>
                {merge.undone_at !== undefined && (
                  <span class="quiet">Undone {formatMoment(Date.parse(merge.undone_at))}</span>
                )}
                {merge.can_undo && mayUndo && (
                  <Link href={`/${project.id}/undo/${merge.source_branch_id}/${merge.branch_id}`} class="button">
                    Undo…<span class="unseen"> {title}</span>
                  </Link>
                )}
              </li>
            );
          })}
        </ul>
      )}
      {merges.length > shown && (
        <button type="button" onClick={() => setShown(shown + SHOWN_AT_ONCE)}>
          Show more ({merges.length.toLocaleString()} total)
        </button>
      )}
      {merges.length > 0 && (
        <p class="quiet">
          You can undo the last merge between two branches while it is within the retention period, unless one of them
          was restored or fast-forwarded since.
        </p>
      )}
      <Command words={['branches', 'merges', ...(branch === undefined ? [] : [branch.name])]} />
    </div>
  );
}
