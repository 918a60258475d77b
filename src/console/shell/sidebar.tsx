/** The sidebar: links to the pages of the project, of the selected branch and of the platform. */
import { Link } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess, useIsTeam } from '../access.ts';
import { usePlace } from '../navigation.ts';
import { useBranches } from '../parts/branches.ts';
import {
  actionOf,
  BRANCH_PAGES,
  type Page,
  PLATFORM_PAGES,
  PROJECT_PAGES,
  platformPage,
  projectPage,
} from './pages.tsx';

interface SidebarProps {
  readonly project: Project | undefined;
  /** A narrow window shows the sidebar only while it is open. */
  readonly isOpen: boolean;
  readonly onNavigate: () => void;
}

export function Sidebar({ project, isOpen, onNavigate }: SidebarProps) {
  const place = usePlace();
  const { can, canOnProject } = useAccess();
  const isTeam = useIsTeam();
  const branch = useBranches(project?.id).data?.branches.find(({ id }) => id === place.branchId);
  const current =
    project === undefined
      ? (platformPage(place)?.parent ?? place.projectId)
      : (projectPage(place.page)?.parent ?? place.page);
  const isListed = (page: Page) =>
    page.title !== undefined &&
    (project === undefined ? can(actionOf(page)) : canOnProject(actionOf(page), project.id)) &&
    page.isListed?.({ isTeam, branch }) !== false;
  const scopes: Readonly<Record<string, Readonly<Record<string, Page>>>> = {
    ...(project !== undefined && { Project: PROJECT_PAGES, Branch: BRANCH_PAGES }),
    Platform: PLATFORM_PAGES,
  };
  return (
    <nav id="sidebar" aria-label="Pages" class={isOpen ? 'open' : ''}>
      {Object.entries(scopes).map(([scope, pages]) => (
        <div key={scope} role="group" aria-labelledby={`scope-${scope}`}>
          <b id={`scope-${scope}`}>{scope}</b>
          {Object.entries(pages)
            .filter(([, page]) => isListed(page))
            .map(([name, { title }]) => (
              <Link
                key={name}
                href={project === undefined ? `/${name}` : `/${project.id}/${name}`}
                aria-current={current === name ? 'page' : undefined}
                onClick={onNavigate}
              >
                {title}
              </Link>
            ))}
        </div>
      ))}
    </nav>
  );
}
