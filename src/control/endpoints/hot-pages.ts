/**
 * Makes a cold compute prefetch the hottest pages of a running related compute, such as the upper levels of indexes.
 * The page list passes through the control plane because the two computes may run on different hosts.
 */
import type { ControlContext } from '../core/context.ts';
import type { EndpointRow } from '../metadata/metadata.ts';
import type { EndpointRecords } from './endpoint-records.ts';

/**
 * Copies the hot page list from the primary of the parent branch or, for a read replica, of the same branch. Wakes no
 * endpoint, and never rejects.
 */
export async function inheritHotPages(
  { metadata, computes, computeAdmin, log }: Pick<ControlContext, 'metadata' | 'computes' | 'computeAdmin' | 'log'>,
  records: Pick<EndpointRecords, 'writerOf'>,
  { id, type, branch_id: branchId, suspended_at: suspendedAt }: EndpointRow,
): Promise<void> {
  // A primary that has been suspended before needs no list of hot pages from another compute, because it saved its own
  // list at the suspend.
  if (type === 'read_write' && suspendedAt !== null) return;
  try {
    const sourceBranchId = type === 'read_only' ? branchId : metadata.byId('branches', branchId)?.parent_id;
    const source = sourceBranchId ? records.writerOf(sourceBranchId) : undefined;
    if (source === undefined || computes.running(source.id) === undefined) return;
    if (metadata.byId('branches', source.branch_id)?.pg_version !== metadata.byId('branches', branchId)?.pg_version)
      return;
    const hotPages = await computeAdmin.hotPages(source.id);
    if (hotPages !== undefined) await computeAdmin.prefetch(id, hotPages);
  } catch (error) {
    log.debug({ endpointId: id, err: error }, 'could not prefetch the hot pages of another compute');
  }
}
