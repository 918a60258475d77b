/**
 * Records new rules before a refresh writes with them. An aborted transaction leaves its rows in the branch's pages and
 * WAL, so the rules of a failed refresh count for a purge, and correcting them needs a full copy.
 */
import type { CopyNeeded, MaskOutcome, MaskProgress, ReviewedTable } from '../../api/masker/masker.ts';
import type { MaskRules } from '../../api/masks/rules.ts';
import { toStrataError } from '../../base/errors.ts';
import { recordAhead } from '../core/record-ahead.ts';
import type { Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { applyChanges, type IncrementalRefresh } from './incremental-refresh.ts';
import { type MaskParts, storedReview } from './mask-records.ts';
import { correctedRules, recordRuleVersion, ruleVersions } from './rule-versions.ts';

/** Returns true if a refresh that did not finish may have written values that `rules` hide. */
export function correctsAttempt(metadata: Metadata, id: string, rules: MaskRules, tables: readonly ReviewedTable[]) {
  const attempted = storedReview(metadata, id)?.attemptedRules;
  return attempted !== undefined && correctedRules({ rules: attempted }, rules, tables).length > 0;
}

/** Like `applyChanges`, for a refresh whose rules differ from the stored ones. */
export async function applyNewRules(parts: MaskParts, refresh: IncrementalRefresh): Promise<MaskOutcome | CopyNeeded> {
  const { metadata, storage } = parts.context;
  const forget = recordAttempt(metadata, refresh, (await storage.headLsn(refresh.branch.timeline_id)) + 1);
  await recordAhead(storage);
  // The worker checks all rules before it reports any progress, and reports before it writes.
  const worker = { hasStarted: false };
  const onProgress = (progress: MaskProgress): void => {
    worker.hasStarted = true;
    refresh.watcher.onProgress?.(progress);
  };
  const onWritten = (outcome: MaskOutcome, firstLsn: number): void => {
    forget();
    refresh.onWritten(outcome, firstLsn);
  };
  try {
    const outcome = await applyChanges(parts, { ...refresh, watcher: { ...refresh.watcher, onProgress }, onWritten });
    if ('needsCopy' in outcome && !worker.hasStarted) metadata.transaction(forget);
    return outcome;
  } catch (error) {
    if (toStrataError(error).code === 'conflict' && !worker.hasStarted) metadata.transaction(forget);
    throw error;
  }
}

/** Returns a function that removes the record again. Call that in a transaction. */
function recordAttempt(metadata: Metadata, { branch, state, job }: IncrementalRefresh, lsn: number): () => void {
  const { id } = branch;
  const { review } = metadata.byId('masking_rules', id)!;
  const last = ruleVersions(metadata, branch.project_id).at(-1)?.sequence ?? -1;
  const added = metadata.transaction(() => {
    const attemptedRules = recordRuleVersion(metadata, branch, lsn, state, job.rules, []);
    metadata.update('masking_rules', id, { review: JSON.stringify({ ...storedReview(metadata, id), attemptedRules }) });
    return ruleVersions(metadata, branch.project_id).find((each) => each.branch_id === id && each.sequence > last);
  });
  return () => {
    if (added !== undefined) metadata.run(db.deleteFrom('rule_versions').where('sequence', '=', added.sequence));
    metadata.update('masking_rules', id, { review });
  };
}
