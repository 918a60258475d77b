/** The state of a masked branch, for its page and for the branch panel. */
import type { Branch } from '../../api/v2/branches.ts';
import type { Masking } from '../../api/v2/masks/masks.ts';
import { useApi } from '../api.ts';
import { formatAgo, formatMoment } from '../format.ts';

const STATES: Readonly<Record<Masking['state'], string>> = {
  waiting: 'The first copy has not started.',
  copying: 'The first copy is running.',
  refreshing: 'A refresh is running.',
  stopped: 'The last refresh failed.',
  ready: '',
};

/** Returns the states of a project's masked branches. Sends no request unless one of `branches` is masked. */
export function useMaskings(project: string, branches: readonly Branch[]): readonly Masking[] | undefined {
  const hasMasks = branches.some((each) => each.init_source === 'masked');
  const { data } = useApi('GET /projects/:project/masked_branches', hasMasks ? { project } : undefined);
  return hasMasks ? data?.masked_branches : [];
}

/** Returns undefined while the state is loading, and for a branch that is not masked. */
export function useMasking(branch: Branch | undefined): Masking | undefined {
  const maskings = useMaskings(branch?.project_id ?? '', branch === undefined ? [] : [branch]);
  return maskings?.find((each) => each.branch_id === branch?.id);
}

/** Returns the branch if it is masked, or else its nearest masked ancestor. */
export function maskedAncestor(branch: Branch | undefined, branches: readonly Branch[]): Branch | undefined {
  if (branch === undefined || branch.init_source === 'masked') return branch;
  return maskedAncestor(
    branches.find(({ id }) => id === branch.parent_id),
    branches,
  );
}

export function MaskedAge({ masking }: { readonly masking: Masking }) {
  const { data_as_of: asOf, source_branch_name: source = 'its source', state } = masking;
  const asOfMs = Date.parse(asOf ?? '');
  return (
    <>
      {asOf !== undefined && `Masked data of ${source} from ${formatMoment(asOfMs)} (${formatAgo(asOfMs)}). `}
      {state === 'stopped' ? <b>{STATES[state]}</b> : STATES[state]}
      {masking.stale_reasons?.map(({ message }) => ` ${message[0]!.toUpperCase()}${message.slice(1)}.`)}
    </>
  );
}
