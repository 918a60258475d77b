/** A snapshot restore gives the selected branch's name to another branch. Without a notice, work goes to the backup. */
import { Link } from 'wouter-preact';
import { usePlace } from '../navigation.ts';
import { useBranches } from '../parts/branches.ts';
import { formatPlace } from '../place.ts';

export function ReplacedBanner({ projectId }: { readonly projectId: string | undefined }) {
  const place = usePlace();
  const branches = useBranches(projectId).data?.branches ?? [];
  const backup = branches.find(({ id }) => id === place.branchId);
  const successor = branches.find((each) => each.restore_status === 'finalized' && each.restored_as === backup?.id);
  if (backup === undefined || successor === undefined) return null;
  return (
    <p class="banner" role="status">
      A snapshot restore has replaced the selected branch. It is now the backup {backup.name}.{' '}
      <Link href={formatPlace({ ...place, branchId: successor.id, detail: undefined })}>Go to {successor.name}</Link>
    </p>
  );
}
