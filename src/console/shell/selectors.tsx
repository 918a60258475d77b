/** The header's selectors for the project and the branch. The title of the browser tab names both too. */
import { useEffect, useMemo } from 'preact/hooks';
import { useLocation } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess, useProjects } from '../access.ts';
import { usePlace } from '../navigation.ts';
import { branchOptions } from '../parts/branch-database.tsx';
import { useBranches } from '../parts/branches.ts';
import { Choice } from '../parts/field.tsx';
import { worksOn } from '../parts/page-gate.tsx';
import { formatPlace, isBranchPage } from '../place.ts';
import { actionOf, projectPage } from './pages.tsx';

export function ProjectSelector({ project }: { readonly project: Project }) {
  const [, navigate] = useLocation();
  const { page } = usePlace();
  const { canOnProject } = useAccess();
  const projects = useProjects().data?.projects ?? [];
  const section = projectPage(page)?.parent ?? page;
  return (
    <Choice
      label="Project"
      value={project.id}
      options={projects.map(({ id, name }) => [id, name] as const)}
      onChange={(id) => navigate(`/${id}/${(canOnProject(actionOf(projectPage(section)), id) && section) || ''}`)}
    />
  );
}

/** Offers the branches on which the current page works. */
export function BranchSelector({ project, branchId }: { readonly project: Project; readonly branchId: string }) {
  const [location, navigate] = useLocation();
  const place = usePlace();
  const access = useAccess();
  const branches = useBranches(project.id).data?.branches;
  const branch = branches?.find(({ id }) => id === branchId);
  const name = branch?.name ?? branchId;
  useEffect(() => {
    document.title = `${name} · ${project.name} · Strata`;
    return () => void (document.title = 'Strata');
  }, [name, project.name]);
  // A project can have thousands of branches.
  const choice = useMemo(() => {
    const action = actionOf(projectPage(place.page));
    const offered = (branches ?? []).filter((each) => each === branch || worksOn(each, action, place, access));
    const detail = isBranchPage(place.page) ? undefined : place.detail;
    return (
      <Choice
        label="Branch"
        value={branchId}
        options={[...(branch === undefined ? [[branchId, 'Select a branch'] as const] : []), ...branchOptions(offered)]}
        onChange={(id) => navigate(formatPlace({ ...place, branchId: id, detail }))}
      />
    );
  }, [branches, location, access.principal, project]);
  if (branches === undefined) return null;
  const state = branch === undefined ? 'not found' : branch.restricted ? 'restricted' : branch.protected && 'protected';
  return (
    <span class={state ? 'selected-branch warned' : 'selected-branch'}>
      {choice}
      {state && <b>{state}</b>}
    </span>
  );
}
