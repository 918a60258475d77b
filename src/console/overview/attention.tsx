/** The overview's list of what waits for the signed-in user. It has only what that user may act on. */
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { useFollow } from '../branches/follow-status.tsx';
import { formatMoment } from '../format.ts';
import { useBlockers } from '../parts/blockers.tsx';
import { ownBranches } from '../parts/branches.ts';
import { useMaskings } from '../parts/masking.tsx';

const DAY_MS = 86_400_000;
const LISTED_MAX = 8;

interface Task {
  /** The page, below the project's URL. */
  readonly path: string;
  readonly action: string;
  readonly reason: string;
}

export function Attention({ project, branches }: { readonly project: Project; readonly branches: readonly Branch[] }) {
  const tasks = useTasks(project, branches);
  return (
    <section aria-labelledby="overview-tasks">
      <h2 id="overview-tasks">Needs you</h2>
      {tasks.length === 0 && <p class="quiet">Nothing is waiting for you.</p>}
      <ul>
        {tasks.slice(0, LISTED_MAX).map(({ path, action, reason }) => (
          <li key={path + action}>
            <Link href={`/${project.id}/${path}`}>{action}</Link>
            <div class="quiet">{reason}</div>
          </li>
        ))}
      </ul>
      {tasks.length > LISTED_MAX && <p class="quiet">And {tasks.length - LISTED_MAX} more.</p>}
    </section>
  );
}

function useTasks({ id: project }: Project, branches: readonly Branch[]): Task[] {
  const { principal, can, canOnProject, canOnBranch } = useAccess();
  const mayApprove = canOnProject('merge.approve', project);
  const mayMask = canOnProject('masks.manage', project);
  const mayFollow = can('platform.manage') && branches.some((each) => each.follow_method !== undefined);
  const query = { status: 'open' } as const;
  const requests = useApi('GET /projects/:project/merge_requests', mayApprove ? { project, query } : undefined).data;
  const maskings = useMaskings(project, branches) ?? [];
  const follow = useFollow(project, mayFollow);
  const mayInvite = maskings.length > 0 && canOnProject('members.manage', project);
  const members = useApi('GET /projects/:project/members', mayInvite ? { project } : undefined).data?.users;
  const blockers = useBlockers().data ?? [];
  const tasks: Task[] = [];
  if (can('platform.read') && blockers.length > 0) {
    tasks.push({ path: 'platform', action: 'Repair the platform', reason: 'The report names the next steps.' });
  }
  if (mayFollow && follow?.error !== undefined) {
    const action = `Repair the following of ${follow.branch_name}`;
    tasks.push({ path: `branches/${follow.branch_id}`, action, reason: follow.error });
  }
  for (const { branch_id: id, branch_name: name, state } of maskings) {
    const reason = 'Its last refresh failed, so its data is getting old.';
    if (mayMask && state === 'stopped')
      tasks.push({ path: `masks/${id}`, action: `Repair the refresh of ${name}`, reason });
  }
  for (const { number, title, status, requester, branch_name: target } of requests?.merge_requests ?? []) {
    const reason = `${requester.name} asks for a merge into ${target}.`;
    if (status === 'open') tasks.push({ path: `requests/${number}`, action: `Review #${number} ${title}`, reason });
  }
  for (const { id, name, expires_at: expiresAt = '' } of ownBranches(branches, principal)) {
    const atMs = Date.parse(expiresAt);
    if (!(atMs < Date.now() + DAY_MS)) continue;
    const reason = `The branch is deleted on ${formatMoment(atMs)}.`;
    tasks.push({ path: `branches/${id}`, action: `Finish your work on ${name}`, reason });
  }
  const main = branches.find((each) => each.default);
  const isUnmasked = main?.restricted === true && !branches.some((each) => each.init_source === 'masked');
  const isCopied = main?.follow_method === undefined || !mayFollow || follow?.copied_at !== undefined;
  if (isUnmasked && isCopied && allows(main, 'mask') && canOnBranch('masks.manage', main)) {
    const reason = `${main.name} is restricted. A masked copy gives developers its rows without the personal data.`;
    tasks.push({ path: `rules/${main.id}`, action: `Mask ${main.name}`, reason });
  }
  if (mayInvite && members?.every(({ id }) => id === principal?.user_id)) {
    tasks.push({ path: 'members', action: 'Invite developers', reason: 'They can branch from the masked data.' });
  }
  return tasks;
}
