/** The console's pages, by scope and in the order of the sidebar. The key of a page is its name in URLs (place.ts). */
import type { ComponentChildren } from 'preact';
import type { Action } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { isSharded } from '../branches/branch-pairs.ts';
import { BranchesPage } from '../branches/branches-page.tsx';
import {
  ActivityPage,
  AuditPage,
  BackupsPage,
  ComparePage,
  DatabasesPage,
  HistoryPage,
  MaskingPage,
  MasksPage,
  MembersPage,
  MergePage,
  MergesPage,
  MonitoringPage,
  PlatformPage,
  RequestPage,
  RequestsPage,
  RulesPage,
  ShardsPage,
  SnapshotsPage,
} from '../lazy-pages.tsx';
import { OperationsPage } from '../operations/operations-page.tsx';
import { OverviewPage } from '../overview/overview-page.tsx';
import type { Place } from '../place.ts';
import { ProjectsPage } from '../projects/projects-page.tsx';
import { KeysPage } from '../settings/api-keys.tsx';
import { SettingsPage } from '../settings/settings-page.tsx';
import { SqlPage } from '../sql/sql-page.tsx';
import { TablesPage } from '../tables/tables-page.tsx';

export interface Page<Arguments extends unknown[] = [project: Project, place: Place]> {
  /** The text of the page's link. A page without a title is not in the sidebar. */
  readonly title?: string;
  /** The page whose link is marked while this page is shown. */
  readonly parent?: string;
  /** The action that the page needs, if not every member can use it. */
  readonly action?: Action;
  readonly isListed?: (context: { readonly isTeam: boolean; readonly branch: Branch | undefined }) => boolean;
  readonly render: (...given: Arguments) => ComponentChildren;
}

export const PROJECT_PAGES: Readonly<Record<string, Page>> = {
  overview: { title: 'Overview', render: (project, { branchId }) => <OverviewPage {...{ project, branchId }} /> },
  branches: { title: 'Branches', render: (project, { branchId }) => <BranchesPage {...{ project, branchId }} /> },
  requests: {
    title: 'Requests',
    render: (project, { detail }) =>
      detail === undefined ? (
        <RequestsPage project={project} />
      ) : (
        <RequestPage key={detail} project={project} number={detail} />
      ),
  },
  merges: { title: 'Merges', render: (project, { detail }) => <MergesPage project={project} branchId={detail} /> },
  merge: { parent: 'merges', action: 'merge.request', render: review },
  undo: { parent: 'merges', action: 'branch.manage', render: review },
  masking: { title: 'Masking', render: (project) => <MaskingPage project={project} /> },
  rules: {
    parent: 'masking',
    action: 'masks.manage',
    render: (project, { branchId }) => <RulesPage key={branchId} {...{ project, branchId }} />,
  },
  masks: {
    parent: 'masking',
    render: (project, { branchId }) => <MasksPage key={branchId} {...{ project, branchId }} />,
  },
  snapshots: {
    title: 'Snapshots',
    action: 'usage.read',
    render: (project, { branchId }) => <SnapshotsPage {...{ project, branchId }} />,
  },
  operations: { title: 'Operations', render: (project) => <OperationsPage project={project} /> },
  members: { title: 'Members', action: 'members.manage', render: (project) => <MembersPage project={project} /> },
  // Until the platform has users, the next two pages are reached from the Settings page.
  keys: {
    title: 'Keys',
    action: 'keys.read',
    isListed: ({ isTeam }) => isTeam,
    render: (project) => <KeysPage project={project} />,
  },
  audit: {
    title: 'Audit',
    action: 'audit.read',
    isListed: ({ isTeam }) => isTeam,
    render: (project) => <AuditPage project={project} />,
  },
  settings: { title: 'Settings', action: 'project.manage', render: (project) => <SettingsPage project={project} /> },
};

/** The pages about the selected branch. `isBranchPage` in place.ts must know their names too. */
export const BRANCH_PAGES: Readonly<Record<string, Page>> = {
  sql: {
    title: 'SQL',
    action: 'branch.connect',
    render: (project, { branchId, detail }) => (
      <SqlPage {...{ project, branchId }} momentMs={detail === undefined ? undefined : Number(detail)} />
    ),
  },
  tables: {
    title: 'Tables',
    action: 'branch.connect',
    render: (project, { branchId }) => <TablesPage {...{ project, branchId }} />,
  },
  databases: { title: 'Databases', render: (project, { branchId }) => <DatabasesPage {...{ project, branchId }} /> },
  history: {
    title: 'History',
    action: 'rows.read',
    render: (project, { branchId, detail }) => (
      <HistoryPage key={branchId} {...{ project, branchId }} commitId={detail} />
    ),
  },
  compare: {
    title: 'Compare',
    action: 'schema.read',
    render: (project, { branchId, detail }) => <ComparePage {...{ project, branchId }} baseText={detail} />,
  },
  activity: {
    title: 'Activity',
    action: 'branch.connect',
    render: (project, { branchId }) => <ActivityPage {...{ project, branchId }} />,
  },
  monitoring: { title: 'Monitoring', render: (project, { branchId }) => <MonitoringPage {...{ project, branchId }} /> },
  shards: {
    title: 'Shards',
    isListed: ({ branch }) => branch !== undefined && isSharded(branch),
    render: (project, { branchId }) => <ShardsPage {...{ project, branchId }} />,
  },
};

/** These pages need no project. Below a project's URL, they keep the selected project and branch. */
export const PLATFORM_PAGES: Readonly<Record<string, Page<[]>>> = {
  projects: { title: 'Projects', render: () => <ProjectsPage /> },
  keys: { parent: 'projects', render: () => <KeysPage project={undefined} /> },
  platform: { title: 'Health', action: 'platform.read', render: () => <PlatformPage /> },
  backups: { title: 'Backups', action: 'platform.read', render: () => <BackupsPage /> },
};

const BELOW_PROJECT = new Map<string | undefined, Page>(
  Object.entries({ ...PLATFORM_PAGES, ...PROJECT_PAGES, ...BRANCH_PAGES }),
);
const OUTSIDE_PROJECT = new Map<string | undefined, Page<[]>>(Object.entries(PLATFORM_PAGES));

export function projectPage(name: string | undefined): Page | undefined {
  return BELOW_PROJECT.get(name);
}

/** Returns the page of a URL that has only a page's name, such as `/projects`. */
export function platformPage({ projectId: name, page }: Place): Page<[]> | undefined {
  return page === undefined ? OUTSIDE_PROJECT.get(name) : undefined;
}

export function actionOf(page: Page | undefined): Action {
  return page?.action ?? 'project.read';
}

function review(project: Project, { page, branchId, detail }: Place) {
  return <MergePage project={project} sourceId={branchId} targetId={detail} isUndo={page === 'undo'} />;
}
