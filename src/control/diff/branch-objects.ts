/**
 * Compares the schema of a branch, object by object, with that of another branch or of an earlier point. As in
 * branch-rows.ts, each side is read from an internal branch at a fixed point.
 */
import { lazyPages } from '../../api/row-comparison.ts';
import type { SchemaDifference } from '../../api/v2/diffs.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { branchPointOf } from '../metadata/branch-versions.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { type ComparedPoints, type DiffParts, withComputes, withPoints } from './branch-rows.ts';
import { changedPages } from './changed-pages.ts';

/** Compares the schema objects of two branch states, in one database or, if `database` is undefined, in all. */
export function compareObjects(
  parts: DiffParts,
  projectId: string,
  points: ComparedPoints,
  database: string | undefined,
): Promise<SchemaDifference> {
  const base = points.base && ({ ...points.base, crossesRestriction: true } as const);
  return withPoints(
    parts,
    projectId,
    { base, changed: { ...points.changed, crossesRestriction: true } },
    ([before, after]) =>
      withOrigin(parts, before, after, (origin) =>
        withComputes(parts, [before, after, ...(isBranch(origin) ? [origin] : [])], async ([baseId, id, originId]) => ({
          base_lsn: formatLsn(before.ancestor_lsn),
          lsn: formatLsn(after.ancestor_lsn),
          knows_renames: origin !== undefined,
          databases: await parts.context.merger.compareObjects(baseId!, id!, {
            database,
            origin: isBranch(origin) ? { endpointId: originId! } : origin,
            pages: origin && lazyPages(async () => (await changedPages(parts.context.storage, before, after)).changed),
          }),
        })),
      ),
  );
}

type Origin = BranchRow | 'either' | undefined;

function isBranch(origin: Origin): origin is BranchRow {
  return typeof origin === 'object';
}

/**
 * Calls `use` with the state at which `before` and `after` diverged. The argument is one of:
 * - an internal branch that shows that state;
 * - the string 'either', if `before` or `after` is itself that state;
 * - undefined, if the two have no common history.
 */
async function withOrigin<T>(
  { branches, pastBranches, context: { storage } }: DiffParts,
  before: BranchRow,
  after: BranchRow,
  use: (origin: Origin) => Promise<T>,
): Promise<T> {
  const { points } = branches;
  if (before.pg_version !== after.pg_version) {
    points.rejectAcrossUpgrade(
      before,
      after,
      'compare objects',
      'compare the schemas as SQL with "strata branches schema-diff"',
    );
  }
  const isUpgradeBetween = points.lastUpgrade(before)?.id !== points.lastUpgrade(after)?.id;
  if (isUpgradeBetween || !points.areRelated(before, after)) return use(undefined);
  const [first, second] = [before, after].map(branchPointOf);
  const lsn = await storage.commonLsn(first!, second!);
  if (lsn === first!.lsn || lsn === second!.lsn) return use('either');
  return pastBranches.use(after.project_id, { branchId: after.id, lsn: formatLsn(lsn), crossesRestriction: true }, use);
}
