/** The frame of the signed-in console: the header, the sidebar, and the page for the current URL. */
import { Suspense } from 'preact/compat';
import { useEffect, useRef, useState } from 'preact/hooks';
import { Link, Redirect } from 'wouter-preact';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess, useProjects } from '../access.ts';
import { followChanges, useApi } from '../api.ts';
import { Account } from '../members/account.tsx';
import { usePlace } from '../navigation.ts';
import { BlockerBanner } from '../parts/blockers.tsx';
import { LateFailures } from '../parts/late-failures.tsx';
import { type ProjectArgument, ProjectOfCommands } from '../parts/command.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { Denied, PageGate } from '../parts/page-gate.tsx';
import { formatPlace } from '../place.ts';
import { ReplacedBanner } from '../snapshots/replaced-banner.tsx';
import { actionOf, platformPage, projectPage } from './pages.tsx';
import { BranchSelector, ProjectSelector } from './selectors.tsx';
import { Sidebar } from './sidebar.tsx';

const FIRST_PAGE = 'overview';

export function Shell() {
  const [isConnected, setIsConnected] = useState(true);
  const [isMenuOpen, setIsMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  useEffect(() => void followChanges(setIsConnected), []);
  const { data, error: projectsError } = useProjects();
  const error = useApi('GET /users/me/access', {}).error ?? projectsError;
  const { principal } = useAccess();
  const isLoaded = data !== undefined && principal !== undefined;
  const version = useApi('GET /version', {}).data?.version;
  const { projectId, branchId } = usePlace();
  const projects = data?.projects ?? [];
  const project = projects.find(({ id }) => id === projectId);
  const enterPage = () => {
    setIsMenuOpen(false);
    focusOnce(main.current!);
  };
  return (
    <>
      <header>
        <button type="button" class="skip" onClick={enterPage}>
          Skip to the page
        </button>
        <button
          type="button"
          class="menu"
          aria-expanded={isMenuOpen}
          aria-controls="sidebar"
          onClick={() => setIsMenuOpen(!isMenuOpen)}
        >
          Menu
        </button>
        <Link href="/projects" class="brand">
          Strata
        </Link>
        <div class="selectors">
          {project !== undefined && <ProjectSelector project={project} />}
          {project !== undefined && branchId !== undefined && <BranchSelector {...{ project, branchId }} />}
        </div>
        {version !== undefined && <span class="release quiet">Version {version}</span>}
        <Account />
      </header>
      {!isConnected && (
        <p class="banner" role="status">
          Strata is unreachable. Reconnecting…
        </p>
      )}
      <BlockerBanner project={project} />
      <ReplacedBanner projectId={project?.id} />
      <LateFailures />
      <div class="workspace">
        <Sidebar project={project} isOpen={isMenuOpen} onNavigate={enterPage} />
        <main ref={main}>
          {error !== null && <Failure error={error} />}
          {!isLoaded && error === null && <Loading />}
          {isLoaded && (
            <ProjectOfCommands.Provider value={argumentFor(projects, project)}>
              <Suspense fallback={<Loading />}>
                <CurrentPage {...{ projects, project }} />
              </Suspense>
            </ProjectOfCommands.Provider>
          )}
        </main>
      </div>
    </>
  );
}

interface CurrentPageProps {
  readonly projects: readonly Project[];
  readonly project: Project | undefined;
}

function CurrentPage({ projects, project }: CurrentPageProps) {
  const place = usePlace();
  const { can } = useAccess();
  const notFound = (
    <Empty>
      Page not found. <Link href="/projects">All projects</Link>
    </Empty>
  );
  if (place.projectId === undefined) {
    return <Redirect to={projects.length === 1 ? `/${projects[0]!.id}/${FIRST_PAGE}` : '/projects'} replace />;
  }
  if (project === undefined) {
    const page = platformPage(place);
    if (page === undefined) return place.page === undefined ? notFound : <MissingProject id={place.projectId} />;
    return page.action === undefined || can(page.action) ? <>{page.render()}</> : <Denied action={page.action} />;
  }
  if (place.page === undefined) return <Redirect to={formatPlace({ ...place, page: FIRST_PAGE })} replace />;
  const page = projectPage(place.page);
  if (page === undefined) return notFound;
  return (
    <PageGate key={project.id} project={project} action={actionOf(page)} place={place}>
      {page.render(project, place)}
    </PageGate>
  );
}

function MissingProject({ id }: { readonly id: string }) {
  return (
    <Empty>
      Project {id} does not exist, or you have no access to it. Cancelling the first copy of a database deletes its new
      project. <Link href="/projects">All projects</Link>
    </Empty>
  );
}

/** Moves the keyboard's focus to an element, which does not stay focusable. */
function focusOnce(element: HTMLElement): void {
  element.tabIndex = -1;
  element.focus();
  element.addEventListener('blur', () => element.removeAttribute('tabindex'), { once: true });
}

function argumentFor(projects: readonly Project[], project: Project | undefined): ProjectArgument | undefined {
  if (project === undefined || projects.length < 2) return undefined;
  const { id, name } = project;
  return { name, word: projects.some((each) => each.name === name && each.id !== id) ? id : name };
}
