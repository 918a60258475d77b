/**
 * The console's URLs, which are in the fragment. Each URL of a project names the selected branch by its ID, so that a
 * reload, the Back button and a second browser tab stay on that branch.
 *
 *   /PROJECT/PAGE/BRANCH[/DETAIL][?database=NAME]          a page about one branch
 *   /PROJECT/PAGE[/DETAIL]?branch=BRANCH[&database=NAME]   a page about the whole project
 *   /PAGE                                                  a page about the platform, without a selected project
 */
export interface Place {
  readonly projectId: string | undefined;
  readonly page: string | undefined;
  readonly branchId: string | undefined;
  /** The page's own argument, such as a time, a second branch or the number of a merge request. */
  readonly detail: string | undefined;
  readonly database: string | undefined;
}

const BRANCH_PAGES = new Set([
  ...['branches', 'sql', 'tables', 'history', 'databases', 'activity', 'monitoring'],
  ...['compare', 'merge', 'undo', 'shards', 'masks', 'rules'],
]);

export function isBranchPage(page: string | undefined): boolean {
  return BRANCH_PAGES.has(page ?? '');
}

export function parsePlace(url: string): Place {
  const [path = '', search] = url.split('?');
  const query = new URLSearchParams(search);
  const [, projectId, page, first, second] = path.split('/').map((part) => part || undefined);
  const [branchId, detail] = isBranchPage(page) ? [first, second] : [query.get('branch') || undefined, first];
  return { projectId, page, branchId, detail, database: query.get('database') || undefined };
}

export function formatPlace({ projectId, page, branchId, detail, database }: Place): string {
  const parts = [projectId, page, isBranchPage(page) ? branchId : undefined, detail];
  const query = new URLSearchParams();
  if (branchId !== undefined && !isBranchPage(page)) query.set('branch', branchId);
  if (database !== undefined) query.set('database', database);
  return `/${parts.filter((part) => part !== undefined).join('/')}${query.size > 0 ? `?${query.toString()}` : ''}`;
}

/** Completes a link with the branch and database of the page that it is on, unless it leads to another branch. */
export function keepSelection(link: string, from: Place): string {
  const to = parsePlace(link);
  if (to.projectId !== from.projectId || (to.branchId ?? from.branchId) !== from.branchId) return link;
  return formatPlace({ ...to, branchId: from.branchId, database: to.database ?? from.database });
}
