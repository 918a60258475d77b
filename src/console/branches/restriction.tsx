/** The dialogs that restrict a branch or remove its restriction, and the suggestion to restrict the default branch. */
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { allows, branchParams } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess, useIsTeam } from '../access.ts';
import { api, useApi } from '../api.ts';
import { useBranches } from '../parts/branches.ts';
import { Dialog } from '../parts/dialog.tsx';

/** Offers to restrict a branch or to remove its restriction. Returns a button, and a view for the rest of the page. */
export function useRestriction(project: Project, branch: Branch) {
  const [isAsking, setIsAsking] = useState(false);
  const [warnings, setWarnings] = useState<readonly string[]>([]);
  const { canOnBranch } = useAccess();
  const isTeam = useIsTeam();
  const { restricted: isRestricted = false } = branch;
  const isMasking = useBranches(project.id).data?.branches.some((each) => each.init_source === 'masked') ?? false;
  const isUseful = (isTeam || isMasking) && allows(branch, 'protect');
  const isOffered = canOnBranch('branch.restrict', branch) && (isRestricted || isUseful);
  const isSuggested = useIsShared(isOffered && branch.default && !isRestricted ? branch.project_id : undefined);
  const change = async (restricted: boolean, isStrict: boolean) => {
    if (isStrict) {
      const body = { project: { strict_restriction: true, restricted_branching: 'maintainers' as const } };
      await api.request('PATCH /projects/:project', { project: project.id, body });
    }
    const { restriction, restriction_warnings: others = [] } = await api.request(
      'PATCH /projects/:project/branches/:branch',
      {
        ...branchParams(branch),
        body: { branch: { restricted } },
      },
    );
    setWarnings([...(restriction?.warnings ?? []), ...others]);
  };
  const button = isOffered && (
    <button type="button" onClick={() => setIsAsking(true)}>
      {isRestricted ? 'Unrestrict…' : 'Restrict…'}
    </button>
  );
  const view = (
    <>
      {isSuggested && (
        <p class="banner" role="note">
          This project has several members, and developers can read all rows of {branch.name}. If it holds production
          data, restrict it.
        </p>
      )}
      {warnings.map((warning) => (
        <p key={warning} class="banner" role="status">
          {warning}
        </p>
      ))}
      {isAsking && <RestrictionDialog {...{ project, branch }} onConfirm={change} onClose={() => setIsAsking(false)} />}
    </>
  );
  return { button, view };
}

/** Returns true if the project has a member besides the caller. Sends no request without `projectId`. */
function useIsShared(projectId: string | undefined): boolean {
  const ownId = useAccess().principal?.user_id;
  const { data } = useApi(
    'GET /projects/:project/members',
    projectId === undefined ? undefined : { project: projectId },
  );
  return data?.users.some(({ id }) => id !== ownId) ?? false;
}

interface RestrictionDialogProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly onConfirm: (restricted: boolean, isStrict: boolean) => Promise<void>;
  readonly onClose: () => void;
}

function RestrictionDialog({ project, branch, onConfirm, onClose }: RestrictionDialogProps) {
  // Remember whether the branch was restricted when the dialog opened. `branch` is updated before the request returns,
  // which would otherwise switch the dialog's text to the opposite action.
  const [isRestricted] = useState(branch.restricted === true);
  const [offersStrict] = useState(!isRestricted && project.strict_restriction !== true);
  const developersBranch = project.restricted_branching === 'developers';
  const [isStrict, setIsStrict] = useState(offersStrict && !developersBranch);
  const verb = isRestricted ? 'Unrestrict' : 'Restrict';
  const change = ['branches', verb.toLowerCase(), branch.name, ...(isStrict ? ['--strict'] : [])];
  const preparation = ['projects', 'update', project.name, '--restricted-branching', 'maintainers'];
  return (
    <Dialog
      title={`${verb} ${branch.name}`}
      isDangerous={isRestricted}
      {...(isStrict && developersBranch ? { command: preparation, nextCommand: change } : { command: change })}
      onConfirm={() => onConfirm(!isRestricted, isStrict)}
      {...{ verb, onClose }}
    >
      {isRestricted ? (
        <p>
          Developers can then read and copy the rows of {branch.name}, and project keys can connect to it.
          {branch.protected && ' The branch stays protected.'}
        </p>
      ) : (
        <p>
          Only maintainers can then connect to {branch.name}, read its rows or change it. The branch also becomes
          protected. Branches that share its passwords get new ones, so their connection strings change.
        </p>
      )}
      {offersStrict && (
        <label class="check">
          <input type="checkbox" checked={isStrict} onChange={() => setIsStrict(!isStrict)} /> Strict mode: in this
          project, a branch that receives restricted rows becomes restricted, unless a maintainer opens it.
          {developersBranch && ' Developers can then no longer branch with these rows.'}
        </label>
      )}
    </Dialog>
  );
}
