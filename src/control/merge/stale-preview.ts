/**
 * Checks that a branch has not changed since a merge preview. Comparing LSNs is not enough, because a suspend, a vacuum
 * or a checkpoint also advances the LSN.
 */
import type { UncomparedRows } from '../../api/agent.ts';
import { type ComparisonReader, fileKey, type RowComparison } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { compareObjects } from '../diff/branch-objects.ts';
import { type ComparedPoints, type DiffParts, withComparedBranches } from '../diff/branch-rows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { MergeTerms } from './merge-parts.ts';

export class BranchChangedError extends StrataError {}

/** Throws if a branch has changed since the preview LSN that the request gives for it. */
export async function rejectStalePreview(
  parts: DiffParts,
  { source, branch }: MergedPair,
  { source_lsn: seenSource, lsn: seen, db_name: database, undo, isReviewed }: MergeTerms,
  { sourceLsn, lsn }: { readonly sourceLsn: Lsn; readonly lsn: Lsn },
): Promise<void> {
  const rejectIfChanged = async (side: BranchRow, since: Since): Promise<void> => {
    const change = await findChangeSince(parts, side, since, database);
    if (change === undefined) return;
    throw new BranchChangedError('conflict', `${change}, so nothing was merged: run the preview again`);
  };
  if (seenSource !== undefined && undo !== true) {
    await rejectIfChanged(source, { seen: seenSource, lsn: sourceLsn, withSequences: isReviewed });
  } else if (seenSource !== undefined && seenSource.toUpperCase() !== formatLsn(sourceLsn)) {
    const message = `the last merge is at ${formatLsn(sourceLsn)}, not at ${seenSource}, so nothing was undone`;
    throw new BranchChangedError('conflict', `${message}: run the preview again`);
  }
  if (seen !== undefined) await rejectIfChanged(branch, { seen, lsn });
}

interface Since {
  readonly seen: string;
  readonly lsn: Lsn;
  /** If true, a sequence that has advanced is a change too. */
  readonly withSequences?: boolean | undefined;
}

/**
 * Describes one difference of the branch's rows or schemas between `seen` and `lsn`, or returns undefined if there is
 * none. Checks all databases if `database` is undefined.
 */
export async function findChangeSince(
  parts: DiffParts,
  { id: branchId, project_id: projectId, name }: BranchRow,
  { seen, lsn, withSequences }: Since,
  database: string | undefined,
): Promise<string | undefined> {
  const seenLsn = (await parts.branches.points.find(parts.branches.ready(projectId, branchId), { lsn: seen })).lsn;
  if (seenLsn === lsn) return undefined;
  const points = { base: { branchId, lsn: seen }, changed: { branchId, lsn: formatLsn(lsn) } };
  const change = await findChange(parts, projectId, points, database, [], withSequences);
  return change && `branch ${name} has changed between ${seen} and ${formatLsn(lsn)} (${change})`;
}

/**
 * Compares the rows and schemas of two branch states. Returns a description of one difference, or undefined if there is
 * none. `uncompared` lists the data that cannot be compared row by row. Any write to the files of such data counts as a
 * difference.
 */
export async function findChange(
  parts: DiffParts,
  projectId: string,
  points: ComparedPoints,
  database: string | undefined,
  uncompared: readonly UncomparedRows[] = [],
  withSequences = false,
): Promise<string | undefined> {
  let change: string | undefined;
  let table = '';
  const found = new AbortController();
  const reader: ComparisonReader = {
    ...{ signal: found.signal, database: () => {} },
    // Count a sequence as changed only if it has advanced. A sequence can move back without any user's change: a
    // suspend releases the values that Postgres had preallocated.
    sequence: ({ schema, name, before, after, isFalling }) => {
      const distance = (BigInt(after.lastValue) - BigInt(before.lastValue)) * (isFalling ? -1n : 1n);
      if (withSequences && distance > 0n) change ??= `the sequence ${schema}.${name}`;
    },
    table: ({ schema, name }) => void (table = `${schema}.${name}`),
    change: () => {
      change ??= `rows of ${table}`;
      found.abort();
    },
  };
  const databases = database === undefined ? undefined : [database];
  await withComparedBranches(parts, projectId, points, async (compared) => {
    change = uncompared.find((each) => isWritten(each, compared.sides.comparison.changed))?.description;
    if (change !== undefined) return;
    await compared.read({ databases }, reader).catch((error: unknown) => {
      if (change === undefined) throw error;
    });
  });
  if (change !== undefined) return change;
  const { databases: compared } = await compareObjects(parts, projectId, points, database);
  const other = compared.find(({ objects, notes }) => objects.length + notes.length > 0);
  return other && `the schema of ${other.name}`;
}

function isWritten({ databaseOid, relfilenode }: UncomparedRows, changed: RowComparison['changed']): boolean {
  if (typeof changed === 'string') return true;
  if (relfilenode !== undefined) return changed.files.has(fileKey(databaseOid, relfilenode));
  const prefix = fileKey(databaseOid, '');
  return [...changed.files].some(
    (file) => file.startsWith(prefix) && Number(file.slice(prefix.length)) >= FIRST_NORMAL_OID,
  );
}
