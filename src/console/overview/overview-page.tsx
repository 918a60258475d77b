/** The first page of a project: whether it is healthy, what needs the user, their branches, and how to connect. */
import { useState } from 'preact/hooks';
import { Link, useLocation } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { useApi } from '../api.ts';
import { NewBranch } from '../branches/create-branch.tsx';
import { MergeLink } from '../branches/merge-link.tsx';
import { ConnectPanel } from '../connect/connect-panel.tsx';
import { formatAgo } from '../format.ts';
import { newestFirst, ownBranches, useBranches } from '../parts/branches.ts';
import { Command } from '../parts/command.tsx';
import { Failure, Loading, MissingBranch } from '../parts/notice.tsx';
import { Attention } from './attention.tsx';
import { Health } from './health.tsx';
import './overview.css';

const LISTED_MAX = 6;

interface OverviewPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
}

export function OverviewPage({ project, branchId }: OverviewPageProps) {
  const [isCreating, setIsCreating] = useState(false);
  const { canOnProject } = useAccess();
  const { data, error } = useBranches(project.id);
  if (data === undefined) return error === null ? <Loading /> : <Failure error={error} />;
  const { branches } = data;
  const mayCreate = canOnProject('branch.create', project.id);
  const isDeveloper = mayCreate && !canOnProject('project.manage', project.id);
  const state = [
    <Health key="health" {...{ project, branches }} />,
    <Attention key="you" {...{ project, branches }} />,
  ];
  const work = [
    <BranchLists key="branches" {...{ project, branches, branchId, isDeveloper }} />,
    <Connection key="connection" {...{ project, branches, branchId }} />,
  ];
  return (
    <div class="page wide">
      <div class="toolbar">
        <h1>Overview of {project.name}</h1>
        {mayCreate && (
          <button type="button" class="primary" onClick={() => setIsCreating(true)}>
            New branch
          </button>
        )}
      </div>
      <div class="overview">{isDeveloper ? [...work, ...state] : [...state, ...work]}</div>
      {isCreating && <NewBranch {...{ project, branches }} onClose={() => setIsCreating(false)} />}
    </div>
  );
}

interface PartProps extends OverviewPageProps {
  readonly branches: readonly Branch[];
}

function BranchLists({ project, branches, branchId, isDeveloper }: PartProps & { readonly isDeveloper: boolean }) {
  const [, navigate] = useLocation();
  const own = new Set(ownBranches(branches, useAccess().principal));
  const baseId = project.settings.development_base_id;
  const isBase = (each: Branch) => each.default || each.id === baseId || each.init_source === 'masked';
  const rest = newestFirst(branches.filter((each) => !own.has(each)));
  const others = [...rest.filter(isBase).reverse(), ...(isDeveloper ? [] : rest.filter((each) => !isBase(each)))];
  const list = (listed: readonly Branch[]) => (
    <ul>
      {listed.slice(0, LISTED_MAX).map((each) => (
        <li key={each.id} class="name">
          <button
            type="button"
            class="link"
            aria-pressed={each.id === branchId}
            onClick={() => navigate(`/${project.id}/overview?branch=${each.id}`)}
          >
            {each.name}
          </button>
          {each.default && <span class="tag">default</span>}
          {each.id === baseId && <span class="tag">development base</span>}
          {each.init_source === 'masked' && <span class="tag">masked</span>}
          {each.restricted && <span class="tag">restricted</span>}
          <small>{formatAgo(Date.parse(each.created_at))}</small>
        </li>
      ))}
    </ul>
  );
  const hasOwn = isDeveloper || own.size > 0;
  return (
    <section aria-labelledby="overview-branches">
      <h2 id="overview-branches">{hasOwn ? 'Your branches' : 'Branches'}</h2>
      {own.size > 0 && list([...own])}
      {isDeveloper && own.size === 0 && <p class="quiet">You have no branch yet.</p>}
      {hasOwn && others.length > 0 && <h3>{isDeveloper ? 'Shared branches' : 'Other branches'}</h3>}
      {list(others)}
      <p>
        <Link href={`/${project.id}/branches`}>Timeline of all branches ({branches.length.toLocaleString()})</Link>
      </p>
    </section>
  );
}

function Connection({ project, branches, branchId }: PartProps) {
  const { canOnBranch } = useAccess();
  const { data, error } = useApi('GET /projects/:project/endpoints', { project: project.id });
  const branch = branches.find(({ id }) => id === branchId);
  const endpoints = data?.endpoints.filter((each) => each.branch_id === branchId && each.shard === undefined);
  if (branch === undefined) {
    return (
      <section>
        <MissingBranch id={branchId} />
      </section>
    );
  }
  const obstacle = (): string | undefined => {
    if (!canOnBranch('branch.create', branch)) return 'Your role cannot connect to branches.';
    if (!canOnBranch('branch.connect', branch)) return 'You can connect to your own branches. Select or create one.';
    if (!allows(branch, 'connect')) return 'No Postgres runs on this branch. Create a branch from it.';
    if (branch.current_state !== 'ready') return 'You can connect when the branch is complete.';
    return endpoints?.length === 0 ? 'This branch has no endpoint. Add one in its details.' : undefined;
  };
  const connects = obstacle() === undefined;
  return (
    <section>
      <h2>Connect to {branch.name}</h2>
      {error !== null && <Failure error={error} />}
      {!connects && <p class="quiet">{obstacle()}</p>}
      {connects && endpoints !== undefined && (
        <>
          <ConnectPanel key={branch.id} project={project} branchId={branch.id} endpoints={endpoints} />
          <Command words={['psql', branch.name]} />
        </>
      )}
      <div class="buttons">
        {connects && (
          <Link href={`/${project.id}/sql/${branch.id}`} class="button">
            Run SQL
          </Link>
        )}
        <MergeLink {...{ branch, branches }} />
        <Link href={`/${project.id}/branches/${branch.id}`} class="button">
          Details
        </Link>
      </div>
    </section>
  );
}
