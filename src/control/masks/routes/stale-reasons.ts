/**
 * Explains why a masked branch lacks recent data, to callers who may not see the error of a refresh. A reason has only
 * fixed texts and counts. Names of columns are added for a caller who may read the source's schema.
 */
import { missingRulesIn } from '../../../api/v2/masks/problems.ts';
import type { Masking, StaleReason } from '../../../api/v2/masks/masks.ts';
import { formatCount, formatDuration } from '../../../base/format.ts';
import type { Access } from '../../access/access.ts';
import { describeFollow, type StatusParts } from '../../follow/follow-status.ts';
import { followOf } from '../../metadata/follows.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { type Masked, storedReview } from '../mask-records.ts';
import { maskingOf } from '../mask-status.ts';

const LAG_SECONDS_MAX = 60;
const NAMES_SHOWN = 20;

export function explainedMasking(parts: StatusParts, access: Access, masked: Masked): Masking {
  return { ...maskingOf(parts.context.metadata, access, masked), stale_reasons: staleReasons(parts, access, masked) };
}

function staleReasons(parts: StatusParts, access: Access, { branch, mask }: Masked): StaleReason[] {
  const { metadata } = parts.context;
  const source = metadata.byId('branches', mask.source_branch_id);
  if (source?.deleted_at !== null) {
    return [{ kind: 'source_deleted', message: 'the source was deleted, so the branch cannot be refreshed' }];
  }
  const seesNames = access.sees(source.id) && access.may('schema.read', source);
  const naming = (kind: StaleReason['kind'], text: string, names: readonly string[], count: number): StaleReason => {
    const columns = names.slice(0, NAMES_SHOWN);
    const listed = `${columns.join(', ')}${count > columns.length ? ` and ${count - columns.length} more` : ''}`;
    return seesNames ? { kind, message: `${text}: ${listed}`, columns } : { kind, message: text };
  };
  const reasons: StaleReason[] = [];
  const missing = missingRulesIn(mask.error ?? '');
  if (missing !== undefined) {
    const waiting = `refreshes wait until a maintainer adds rules for ${formatCount(missing.count, 'column')}`;
    reasons.push(naming('waiting_for_rules', waiting, missing.names, missing.count));
  } else if (mask.error !== null) {
    const message = 'the last refresh failed: ask a maintainer to run "strata masks status"';
    reasons.push({ kind: 'refresh_failed', message });
  }
  const blanks = (storedReview(metadata, branch.id)?.tables ?? []).flatMap(({ database, schema, name, ...table }) => {
    const prefix = `${database}.${schema}.${name}`;
    return table.columns.filter(({ isBlank }) => isBlank).map((column) => `${prefix}.${column.name}`);
  });
  if (blanks.length > 0) {
    const text = `the branch has no data for ${formatCount(blanks.length, 'new column')} without a rule`;
    reasons.push(naming('blank_columns', text, blanks, blanks.length));
  }
  const lag = lagOf(parts, source);
  if (lag !== undefined) reasons.push({ kind: 'source_behind', message: lag });
  if (mask.refresh_seconds === null) {
    reasons.push({ kind: 'no_schedule', message: 'there is no schedule, so only a maintainer starts a refresh' });
  }
  return reasons;
}

function lagOf(parts: StatusParts, source: BranchRow): string | undefined {
  const row = followOf(parts.context.metadata, source.id);
  if (row === undefined) return undefined;
  const { state, lag_seconds: seconds = 0 } = describeFollow(parts, row);
  if (state === 'stopped') return 'the source has stopped following production';
  if (state === 'copying') return 'the source is being copied from production';
  return seconds > LAG_SECONDS_MAX ? `the source is ${formatDuration(seconds * 1000)} behind production` : undefined;
}
