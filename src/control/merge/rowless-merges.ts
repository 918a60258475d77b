/** Gathers what a merge without rows needs to know about its source, and cannot read from its three databases. */
import { ON_SHARDS } from '../../api/access/branch-rules.ts';
import type { ReviewedTable } from '../../api/masker/masker.ts';
import { RowCounter } from '../../api/merge/row-counter.ts';
import type { RowlessTerms, RowTally } from '../../api/merge/rowless.ts';
import type { MergeOutcome } from '../../api/row-comparison.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { originalsOf } from '../access/restriction.ts';
import { type Consent, requireAccepted } from '../core/consent.ts';
import { beginningOf, withComparedRows } from '../diff/branch-rows.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import { lineOf } from '../diff/replaced-timelines.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { requireClusterVersion } from '../metadata/settings.ts';
import { currentLayout } from '../metadata/shard-layouts.ts';
import type { MergeParts, MergeTerms } from './merge-parts.ts';
import { readRowWriters } from './row-writers.ts';
import { rejectsScripts } from './scripts/attachments.ts';

export async function rowlessTerms(
  parts: MergeParts,
  pair: MergedPair,
  { database, base }: { readonly database: string; readonly base: PointOfBranch },
  { standIn = pair.branch, script }: MergeTerms,
): Promise<RowlessTerms> {
  const { metadata } = parts.context;
  const { source, branch } = pair;
  requireClusterVersion(metadata, 'merge a schema without its rows');
  const isStandIn = standIn.id !== branch.id;
  const copy = parts.branches.points.schemaCopyOf(source);
  return {
    ...{ isStandIn, script, rejectsScripts: rejectsScripts(metadata, pair) },
    // Without a script, a followed target has no review.
    predictsReview: isStandIn && branch.follow_method === null,
    hasUnseenRows: isStandIn || branch.follow_method !== null || currentLayout(metadata, branch) !== undefined,
    masked: copy !== undefined && hasMaskedTimeline(copy) ? maskedColumns(metadata, copy, database) : undefined,
    shardTallies: await tallyShards(parts, pair, database),
    readWriters: (histories) => readRowWriters(parts, { source, base, database }, histories),
  };
}

export function unverifiedIn(outcomes: readonly MergeOutcome[]): string[] {
  const all = outcomes.flatMap(({ warnings = [] }) => warnings);
  return all.flatMap(({ kind, message }) => (kind === 'unverified' ? message : []));
}

/** Throws if a merge that has no review would apply unverified changes, and its request does not accept that. */
export function requireConfirmed(
  metadata: Metadata,
  pair: MergedPair,
  outcomes: readonly MergeOutcome[],
  consent: Consent | undefined,
): void {
  const unverified = unverifiedIn(outcomes);
  if (unverified.length === 0 || outcomes.some(({ conflicts }) => conflicts.length > 0)) return;
  const other = rejectsScripts(metadata, pair) ? ON_SHARDS : 'attach the migration to a merge request (--script)';
  const problem = `Strata cannot verify these changes of ${pair.source.name}:`;
  const message = [problem, ...unverified, `check that they lack no data step, or ${other}`].join('\n');
  requireAccepted([{ name: 'confirm_unverified', message }], consent);
}

/** After a full copy, the former timeline of a masked branch belongs to a backup branch, which has no rules. */
function maskedColumns(metadata: Metadata, copy: BranchRow, database: string): RowlessTerms['masked'] {
  const [review = '{}'] = originalsOf(metadata, copy).flatMap(
    ({ id }) => metadata.byId('masking_rules', id)?.review ?? [],
  );
  const { tables = [] } = JSON.parse(review) as { tables?: readonly ReviewedTable[] };
  return tables
    .filter((table) => table.database === database)
    .map(({ schema, name, columns }) => ({
      schema,
      name,
      columns: columns.flatMap((c) => (c.isHidden ? c.name : [])),
    }));
}

/**
 * Counts the changed rows of a sharded source, of which the merge reads only the home shard. The count starts where the
 * two branches diverged, because a later merge base is not a state of all shards.
 */
async function tallyShards(parts: MergeParts, pair: MergedPair, database: string): Promise<RowTally[] | undefined> {
  const { metadata } = parts.context;
  const { source, branch } = pair;
  const layout = currentLayout(metadata, source);
  if (layout?.database.name !== database || layout.shards.length === 1) return undefined;
  const [theirs, ours] = [lineOf(metadata, source), lineOf(metadata, branch)];
  const first = theirs.find(({ id }, at) => id !== ours[at]?.id) ?? ours[theirs.length]!;
  const base =
    first.parent_id === null ? { branchId: first.id, lsn: formatLsn(startLsnOf(first)) } : beginningOf(first);
  const counters: RowCounter[] = [];
  await withComparedRows(parts, source.project_id, { base, changed: { branchId: source.id } }, (compared) =>
    compared.read(
      { databases: [database], withNewColumns: true },
      {
        ...{ database: () => {}, sequence: () => {} },
        table: (table) => void counters.push(new RowCounter(table)),
        change: (change) => counters.at(-1)!.add(change),
      },
    ),
  );
  return counters.map((counter) => counter.tally());
}
