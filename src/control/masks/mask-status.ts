/** Reports the age of masked data and the state of refreshes to the API, the metrics and `strata doctor`. */
import type { Masking } from '../../api/v2/masks/masks.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import { formatDuration, quoteForShell } from '../../base/format.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { type Access, HIDDEN_ERROR } from '../access/access.ts';
import type { ControlContext } from '../core/context.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import type { Metadata } from '../metadata/metadata.ts';
import { type Masked, maskedBranches } from './mask-records.ts';

export function maskingOf(metadata: Metadata, access: Access, masked: Masked): Masking {
  const { branch, mask } = masked;
  const source = metadata.byId('branches', mask.source_branch_id);
  return {
    branch_id: branch.id,
    branch_name: branch.name,
    state: stateOf(masked),
    refresh_interval_seconds: mask.refresh_seconds,
    ...(source?.deleted_at === null &&
      access.sees(source.id) && {
        source_branch_id: source.id,
        source_branch_name: source.name,
        ...(mask.source_lsn !== null && { source_lsn: formatLsn(mask.source_lsn) }),
      }),
    ...(mask.source_at !== null && { data_as_of: formatTimestampMs(mask.source_at) }),
    ...(mask.error !== null && {
      error: access.seesErrorsOf(branch.project_id, branch.id) ? mask.error : HIDDEN_ERROR,
    }),
  };
}

export function maskMetrics({ metadata, now }: ControlContext): Metric[] {
  const all = maskedBranches(metadata).map(({ branch, mask }) => ({
    labels: { project: branch.project_id, branch: branch.id },
    mask,
  }));
  return [
    gauge(
      'strata_masked_data_age_seconds',
      'Time since the source of a masked branch had the state that the branch shows',
      all.flatMap(({ labels, mask }) =>
        mask.source_at === null ? [] : { labels, value: (now() - mask.source_at) / 1000 },
      ),
    ),
    gauge(
      'strata_masked_refresh_stopped',
      '1 if the last refresh of a masked branch failed',
      all.map(({ labels, mask }) => ({ labels, value: mask.error === null ? 0 : 1 })),
    ),
  ];
}

/** The findings omit the error, because read-only keys can run `doctor`, and an error can quote the rules. */
export function examineMasks({ metadata, now }: ControlContext): Finding[] {
  return maskedBranches(metadata).flatMap(({ branch, mask }) => {
    if (mask.error === null) return [];
    const project = metadata.byId('projects', branch.project_id)!;
    const age =
      mask.source_at === null ? 'it has no data' : `its data is ${formatDuration(now() - mask.source_at)} old`;
    return {
      about: `masked branch ${branch.name} of project ${project.name}`,
      problem: `its last refresh failed, and ${age}`,
      next_step: `"strata masks status ${quoteForShell(branch.name)} --project ${project.id}" shows the reason`,
      is_mended: false,
    };
  });
}

function stateOf({ branch, mask }: Masked): Masking['state'] {
  if (mask.operation_id !== null) return branch.state === 'init' ? 'copying' : 'refreshing';
  if (mask.error !== null) return 'stopped';
  return branch.state === 'init' ? 'waiting' : 'ready';
}
