/** The Masking page: a project's masked branches, and the way to a new one. */
import { useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { branchOptions } from '../parts/branch-database.tsx';
import { useBranches } from '../parts/branches.ts';
import { Command } from '../parts/command.tsx';
import { Choice } from '../parts/field.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { MaskedAge, useMaskings } from '../parts/masking.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';

export function MaskingPage({ project }: { readonly project: Project }) {
  const { canOnBranch } = useAccess();
  const { data, error } = useBranches(project.id);
  const maskings = useMaskings(project.id, data?.branches ?? []);
  const [sourceId, setSourceId] = useState<string>();
  if (data === undefined || maskings === undefined) return error === null ? <Loading /> : <Failure error={error} />;
  const sources = data.branches.filter(
    (each) => each.init_source !== 'masked' && allows(each, 'mask') && canOnBranch('masks.manage', each),
  );
  const source = sources.find(({ id }) => id === sourceId) ?? sources.find((each) => each.default) ?? sources[0];
  return (
    <div class="page">
      <h1>Masked branches</h1>
      <p class="quiet">
        A masked branch is a copy in which rules replace the personal data. Developers create their branches from it.
      </p>
      {source !== undefined && (
        <div class="toolbar">
          <Choice label="Source" value={source.id} options={branchOptions(sources)} onChange={setSourceId} />
          <Link href={`/${project.id}/rules/${source.id}`} class="button primary">
            New masked branch…
          </Link>
        </div>
      )}
      <RunningJobs matches={(job) => job.project_id === project.id && job.kind!.startsWith('mask_')} />
      {maskings.length === 0 && (
        <Empty>No masked branches yet.{source === undefined && ' A maintainer can create one.'}</Empty>
      )}
      <ul class="cards">
        {maskings.map((each) => (
          <li key={each.branch_id}>
            <Link href={`/${project.id}/masks/${each.branch_id}`}>{each.branch_name}</Link>
            <span class="quiet">
              <MaskedAge masking={each} />
            </span>
          </li>
        ))}
      </ul>
      <Command words={['masks', 'status']} />
    </div>
  );
}
