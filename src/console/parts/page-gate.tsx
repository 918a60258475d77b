/**
 * Shows a page only once its URL names a branch, and the caller can use both. Otherwise it shows an explanation. It
 * never substitutes another branch for the one in the URL.
 */
import type { ComponentChildren } from 'preact';
import { useLayoutEffect } from 'preact/hooks';
import { Link, Redirect } from 'wouter-preact';
import { ACTIVITIES, leastRoleFor } from '../../api/access/activities.ts';
import type { Action } from '../../api/access/policy.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { type ConsoleAccess, useAccess } from '../access.ts';
import { formatPlace, isBranchPage, type Place } from '../place.ts';
import { ownBranches, useBranches } from './branches.ts';
import { Empty, Failure, Loading, MissingBranch } from './notice.tsx';

interface PageGateProps {
  readonly project: Project;
  /** The action that the caller must be allowed in order to see the page. */
  readonly action: Action;
  readonly place: Place;
  readonly children: ComponentChildren;
}

export function PageGate({ project, action, place, children }: PageGateProps) {
  const access = useAccess();
  const { data, error } = useBranches(project.id);
  const { branchId, page } = place;
  // Each browser tab remembers its branch, for when it returns from another project.
  const memory = `strata-branch-${project.id}`;
  useLayoutEffect(() => {
    if (branchId !== undefined) sessionStorage.setItem(memory, branchId);
  }, [memory, branchId]);
  if (data === undefined) return error === null ? <Loading /> : <Failure error={error} />;
  const usable = data.branches.filter((each) => worksOn(each, action, place, access));
  if (branchId === undefined && page !== undefined) {
    const firstId = sessionStorage.getItem(memory) ?? (firstOf(usable, access) ?? firstOf(data.branches, access))?.id;
    const to = formatPlace({ ...place, branchId: firstId });
    if (firstId !== undefined) return <Redirect key={to} to={to} replace />;
  }
  if (!access.canOnProject(action, project.id)) return <Denied action={action} />;
  const named = data.branches.find(({ id }) => id === branchId);
  if (!isBranchPage(page) || page === 'branches' || (named && usable.includes(named))) return <>{children}</>;
  return (
    <Empty>
      {named === undefined ? (
        <MissingBranch id={branchId} />
      ) : (
        <p>
          {action === 'rows.read'
            ? `You cannot read the rows of ${named.name}, because it is restricted.`
            : runsFor(named, action, place)
              ? `You can connect only to your own branches, and not to ${named.name}.`
              : `No Postgres runs on ${named.name}.`}{' '}
          <Link href={`/${project.id}/overview`}>Create a branch</Link>
          {usable.length > 0 && ', or select another one above.'}
        </p>
      )}
    </Empty>
  );
}

export function Denied({ action }: { readonly action: Action }) {
  const role = leastRoleFor(action);
  return (
    <Empty>
      You cannot open this page, because {ACTIVITIES[action]} requires{' '}
      {role === 'admin' ? 'an admin' : `the role ${role}. Ask a maintainer of the project`}.
    </Empty>
  );
}

/** Returns true if the page at `place`, which needs `action`, works on the branch. */
export function worksOn(branch: Branch, action: Action, place: Place, { canOnBranch }: ConsoleAccess): boolean {
  const dependsOnBranch = action === 'branch.connect' || action === 'schema.read' || action === 'rows.read';
  return runsFor(branch, action, place) && (!dependsOnBranch || canOnBranch(action, branch));
}

/** Returns false if the page needs a Postgres that the branch cannot have. */
function runsFor(branch: Branch, action: Action, { page, detail }: Place): boolean {
  // The SQL editor reads a past state on a child branch.
  const needsPostgres = action === 'branch.connect' && (page !== 'sql' || detail === undefined);
  return !needsPostgres || allows(branch, 'connect');
}

/** A caller who cannot connect to the default branch starts on their newest own branch. */
function firstOf(branches: readonly Branch[], { principal, canOnBranch }: ConsoleAccess): Branch | undefined {
  const main = branches.find((each) => each.default);
  if (main !== undefined && canOnBranch('branch.connect', main)) return main;
  return ownBranches(branches, principal)[0] ?? main ?? branches[0];
}
