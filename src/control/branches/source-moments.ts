/** Keeps a copy from beginning where a followed branch was not one moment of its source (follow/deviations.ts). */
import type { Risk } from '../../api/access/risks.ts';
import type { BranchPoint } from '../../api/control.ts';
import { LARGE_OBJECT_DEVIATIONS } from '../../api/follow/source-state.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { requireAccepted } from '../core/consent.ts';
import type { ControlContext } from '../core/context.ts';
import { sourceRecordOf } from '../endpoints/adoption-notes.ts';
import { followOfTimeline } from '../metadata/follows.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export function requireOneMoment(context: ControlContext, point: { branch: BranchRow; lsn: Lsn }): void {
  const { branch } = point;
  // A snapshot is never written, so it has the state of its branch point.
  const [timelineId, lsn] =
    branch.kind === 'snapshot' ? [branch.ancestor_timeline_id, branch.ancestor_lsn] : [branch.timeline_id, point.lsn];
  const found = deviationsAt(context, timelineId, lsn);
  if (found.length === 0) return;
  let earlier = lsn;
  for (let open = found; open.length > 0; open = deviationsAt(context, timelineId, earlier)) {
    earlier = Math.min(...open.map(({ afterLsn }) => afterLsn));
  }
  const isCopied = earlier >= followOfTimeline(context.metadata, timelineId)!.copied_lsn!;
  const advice = `${isCopied ? `begin at the LSN ${formatLsn(earlier)}, or ` : ''}see "strata follow status"`;
  const riskOf = ({ message }: { message: string }): Risk => ({
    name: 'accept_mixed_moments',
    subject: message,
    message: `at this point, branch ${branch.name} is not one moment of its source, because ${message}: ${advice}`,
  });
  requireAccepted(found.map(riskOf));
}

/** Like `requireOneMoment`, for a masked copy that keeps large objects. It computes materialized views itself. */
export function largeObjectRisks(context: ControlContext, name: string, { timelineId, lsn }: BranchPoint): Risk[] {
  return deviationsAt(context, timelineId, lsn)
    .filter(({ message }) => Object.values(LARGE_OBJECT_DEVIATIONS).includes(message))
    .map(({ message }) => ({
      name: 'accept_mixed_moments',
      subject: message,
      message: `branch ${name} is not one moment of its source, because ${message}: the rules keep large objects`,
    }));
}

/** Returns the field of an API response for a branch that was just created or restored. */
export function sourceWarnings(context: ControlContext, branch: BranchRow): { source_warnings?: string[] } {
  const found = deviationsAt(context, branch.ancestor_timeline_id, branch.ancestor_lsn);
  return found.length === 0 ? {} : { source_warnings: found.map(({ message }) => message) };
}

function deviationsAt(context: ControlContext, timelineId: string, lsn: Lsn) {
  const { deviations = [] } = sourceRecordOf(context, followOfTimeline(context.metadata, timelineId));
  return deviations.filter(({ afterLsn, endLsn = Infinity }) => afterLsn < lsn && lsn < endLsn);
}
