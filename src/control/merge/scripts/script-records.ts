/**
 * The script of a merge request, and the journal of its run. A step is written to the journal before it can take
 * effect, and again afterwards. If only the first entry exists, the target knows whether a transaction committed. It
 * does not know how far a standalone statement got, so a maintainer must decide whether to repeat that.
 */
import { hash } from 'node:crypto';
import type { ScriptJob, ScriptStatement, ScriptStep } from '../../../api/scripts/script-runner.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { recordMerge } from '../../branches/merge-records.ts';
import type { BranchRow, Metadata } from '../../metadata/metadata.ts';
import { db } from '../../metadata/query.ts';
import type { MergeParts } from '../merge-parts.ts';
import { changeStatus, type MergeRequestRow, voidReviews } from '../request-records.ts';
import { splitScript } from './script-text.ts';

/** Stored as JSON in `merge_requests.script`. The text is in `merge_attachments`. */
export interface ScriptSummary {
  readonly sha256: string;
  readonly database: string;
  readonly role: string;
  readonly statementCount: number;
  /** The steps and settings of the rehearsal, once the script is approved for an outside server. */
  readonly steps?: readonly ScriptStep[];
  readonly settings?: Readonly<Record<string, string>> | undefined;
  readonly lockTimeoutMs?: number | undefined;
}

/** Stored as JSON in `merge_requests.script_run`. */
export interface ScriptRun {
  readonly startedAtMs: number;
  /** The state of the target before the first statement. */
  readonly timelineId: string;
  readonly beforeLsn: Lsn;
  /** The reviewed state of the source. */
  readonly sourceTimelineId: string;
  readonly sourceLsn: Lsn;
  /** The revision of the request that was approved last. */
  readonly revision: number;
  readonly appliedCount: number;
  /** The step that may have taken effect: its last statement, and its transaction unless it is standalone. */
  readonly pending?: { readonly last: number; readonly xid: string | undefined } | undefined;
  /** `message` can quote rows of the target. */
  readonly failure?: { readonly number: number; readonly message: string } | undefined;
}

export function scriptOf({ script }: MergeRequestRow): ScriptSummary | undefined {
  return script === null ? undefined : (JSON.parse(script) as ScriptSummary);
}

export function runOf({ script_run: run }: MergeRequestRow): ScriptRun | undefined {
  return run === null ? undefined : (JSON.parse(run) as ScriptRun);
}

/** Returns the request's run if it may have changed the target. */
export function partialRunOf(request: MergeRequestRow): ScriptRun | undefined {
  const run = runOf(request);
  return run !== undefined && (run.appliedCount > 0 || run.pending !== undefined) ? run : undefined;
}

export function statementsOf(metadata: Metadata, { id }: MergeRequestRow): ScriptStatement[] {
  return splitScript(metadata.byId('merge_attachments', id)!.script_sql!, true);
}

export function jobOf(metadata: Metadata, request: MergeRequestRow): Omit<ScriptJob, 'steps' | 'lockTimeoutMs'> {
  const { database, role } = scriptOf(request)!;
  const statements = splitScript(metadata.byId('merge_attachments', request.id)!.script_sql!);
  return { id: jobIdOf(request), database, role, statements };
}

/** Updates the journal. Once a statement may have taken effect, no earlier review describes what is left to run. */
export function updateRun(metadata: Metadata, id: string, change: Partial<ScriptRun>): void {
  metadata.transaction(() => {
    const run = { ...runOf(metadata.byId('merge_requests', id)!), ...change };
    const update = db.updateTable('merge_requests').set({ script_run: JSON.stringify(run) });
    metadata.run(update.where('id', '=', id), id);
    if (run.pending !== undefined) voidReviews(metadata, id);
  });
}

export function markApproved(
  metadata: Metadata,
  request: MergeRequestRow,
  approved: Pick<ScriptSummary, 'steps' | 'settings' | 'lockTimeoutMs'>,
  nowMs: number,
) {
  const [{ id }, script] = [request, JSON.stringify({ ...scriptOf(request), ...approved })];
  metadata.transaction(() => {
    if (!changeStatus(metadata, id, 'merging', { status: 'approved', closed_at: nowMs })) return;
    metadata.run(db.updateTable('merge_requests').set({ script }).where('id', '=', id), id);
  });
}

/** Records the merge if the whole script has run. Later merges of the same two branches then start from there. */
export function finishIfApplied({ context: { metadata, now } }: MergeParts, id: string): void {
  const request = metadata.byId('merge_requests', id)!;
  const [{ database, statementCount }, run] = [scriptOf(request)!, runOf(request)!];
  if (run.appliedCount < statementCount || run.revision !== request.revision) return;
  metadata.transaction(() => {
    if (!changeStatus(metadata, id, 'merging', { status: 'merged', closed_at: now() })) return;
    updateRun(metadata, id, { failure: undefined });
    const timelines = [run.sourceTimelineId, run.timelineId];
    if (metadata.all(db.selectFrom('branches').select('id').where('timeline_id', 'in', timelines)).length < 2) return;
    const from = { from_timeline_id: run.sourceTimelineId, from_lsn: run.sourceLsn };
    const into = { into_timeline_id: run.timelineId, into_lsn: run.beforeLsn };
    // A merge whose commit is unknown cannot be undone. The error then names the point before it.
    const merge = { ...from, ...into, merged_at: now(), databases: [database], xids: ['script'], isPartial: false };
    recordMerge(metadata, merge, new Map());
  });
}

/** Ends the session of a script that has failed or was interrupted, and completes its journal. */
export async function settleScript(parts: MergeParts, id: string, branch: BranchRow): Promise<void> {
  const { metadata, computeAdmin, merger } = parts.context;
  const request = metadata.byId('merge_requests', id)!;
  const run = runOf(request);
  if (run?.timelineId !== branch.timeline_id) return;
  await parts.endpoints.lifecycle.withCompute(branch, async ({ id: endpointId }) => {
    await computeAdmin.endScript(endpointId, jobIdOf(request));
    if (run.pending?.xid === undefined) return;
    const isCommitted = await merger.isCommitted(endpointId, run.pending.xid);
    updateRun(metadata, id, { pending: undefined, ...(isCommitted && { appliedCount: run.pending.last }) });
  });
  finishIfApplied(parts, id);
}

function jobIdOf({ id }: MergeRequestRow): string {
  return hash('sha256', id).slice(0, 16);
}
