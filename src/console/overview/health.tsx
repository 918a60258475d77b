/** The overview's summary of the platform's health, and of how current the followed and masked data is. */
import { useQuery } from '@tanstack/preact-query';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatCount } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { CutoverWatch } from '../branches/cutover-watch.tsx';
import { describeFollowState, useFollow } from '../branches/follow-status.tsx';
import { formatDuration, formatMoment } from '../format.ts';
import { useBlockers } from '../parts/blockers.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { MaskedAge, useMaskings } from '../parts/masking.tsx';
import { Failure } from '../parts/notice.tsx';

/** `doctor` examines the whole platform, so it does not run for every visit of the overview. */
const DOCTOR_STALE_MS = 60_000;

export function Health({ project, branches }: { readonly project: Project; readonly branches: readonly Branch[] }) {
  const isFollowed = branches.some((each) => each.follow_method !== undefined);
  const follow = useFollow(project.id, isFollowed);
  const maskings = useMaskings(project.id, branches) ?? [];
  return (
    <section aria-labelledby="overview-health">
      <h2 id="overview-health">Health</h2>
      <Verdict project={project} />
      <ul>
        {isFollowed && follow !== undefined && (
          <li class={follow.error === undefined ? '' : 'bad'}>
            <b>{follow.branch_name}:</b> {describeFollowState(follow)}
            {follow.lag_seconds !== undefined && `, ${formatDuration(follow.lag_seconds * 1000)} behind its source`}.
          </li>
        )}
        {maskings.map((each) => (
          <li key={each.branch_id} class={each.state === 'stopped' ? 'bad' : ''}>
            <b>{each.branch_name}:</b> <MaskedAge masking={each} />
          </li>
        ))}
      </ul>
      <CutoverWatch projectId={project.id} />
      <RunningJobs matches={(job) => job.project_id === project.id} />
    </section>
  );
}

function Verdict({ project }: { readonly project: Project }) {
  const mayExamine = useAccess().can('platform.read');
  const blockers = useBlockers();
  const doctor = useQuery({
    queryKey: ['doctor'],
    queryFn: ({ signal }) => api.request('GET /doctor', { signal }),
    staleTime: DOCTOR_STALE_MS,
    enabled: mayExamine && blockers.data?.length === 0,
  });
  const error = blockers.error ?? doctor.error;
  if (error !== null) return <Failure error={`Could not check the platform: ${error.message}`} />;
  if (blockers.data?.length)
    return <p class="verdict bad">{formatCount(blockers.data.length, 'problem stops', 'problems stop')} work.</p>;
  if (blockers.data === undefined || (mayExamine && doctor.data === undefined))
    return <p class="verdict quiet">Checking…</p>;
  if (doctor.data === undefined) return <p class="verdict good">The platform is working.</p>;
  const openCount = doctor.data.findings.filter((each) => !each.is_mended).length;
  return (
    <>
      <p class={openCount === 0 ? 'verdict good' : 'verdict bad'}>
        {openCount === 0 ? 'No problems found.' : `${formatCount(openCount, 'problem')} found.`}
      </p>
      <p class="quiet">
        Checked {formatMoment(doctor.dataUpdatedAt)}. <Link href={`/${project.id}/platform`}>See the report</Link>
      </p>
    </>
  );
}
