/**
 * Lists the changes of a branch, with pagination: between two points of its history, since its branch point, or since
 * it diverged from another branch. The pageserver finds the changes in its layer indexes (pageserver/serve/changes.ts).
 *
 * A cursor includes the LSNs of the change window, so that all pages of a result cover the same window.
 */
import type { BlockPosition } from '../../api/pageserver.ts';
import type { BlockChanges, BranchChangesOptions } from '../../api/v2/diffs.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { decodeCursor, encodeCursor } from '../core/pagination.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';

const FORK_NAMES = ['main', 'fsm', 'vm', 'init'];

/** Returns the changed pages of a branch. Sizes and counts are in blocks of 8 KiB. */
export async function branchChanges(
  parts: BranchParts,
  branch: BranchRow,
  options: BranchChangesOptions,
): Promise<BlockChanges> {
  const { context, branches } = parts;
  const place = options.cursor === undefined ? undefined : decodePlace(options.cursor);
  const { fromLsn, toLsn } = place ?? (await windowOf(parts, branch, options));
  const upgradedLsn = branches.points.lastUpgrade(branch)?.upgraded_lsn ?? 0;
  if (fromLsn < upgradedLsn) {
    throw new StrataError(
      'conflict',
      `cannot list the changes of ${branch.name} across a major upgrade: start at ${formatLsn(upgradedLsn)} ` +
        'or later, or use the branch that has the previous version',
    );
  }
  const page = await context.storage.changes({
    timelineId: branch.timeline_id,
    fromLsn,
    toLsn,
    withRanges: options.ranges === 'true',
    ...(place === undefined ? {} : { after: place.after }),
  });
  return {
    branch_id: branch.id,
    from_lsn: formatLsn(fromLsn),
    to_lsn: formatLsn(toLsn),
    forks: page.forks.map(({ fork, blockCount, ranges, size }) => ({
      tablespace_oid: fork.spc,
      database_oid: fork.db,
      relfilenode: fork.rel,
      fork: FORK_NAMES[fork.fork] ?? String(fork.fork),
      changed_blocks: blockCount,
      ...(ranges === undefined ? {} : { ranges }),
      ...(size === undefined ? {} : { blocks_before: size.before ?? null, blocks_after: size.after ?? null }),
    })),
    ...(page.slruPageCount === undefined ? {} : { transaction_status_pages: page.slruPageCount }),
    index_blocks_read: page.keyBlocksRead,
    ...(page.next === undefined ? {} : { pagination: { next: encodePlace(fromLsn, toLsn, page.next) } }),
  };
}

async function windowOf(
  { context, branches }: BranchParts,
  branch: BranchRow,
  options: BranchChangesOptions,
): Promise<{ fromLsn: Lsn; toLsn: Lsn }> {
  const { storage } = context;
  const head = await storage.headLsn(branch.timeline_id);
  if (options.compare_to !== undefined) {
    const given = (['from_lsn', 'from_timestamp', 'to_lsn', 'to_timestamp'] as const).find((name) => options[name]);
    if (given !== undefined) {
      throw new StrataError('bad-request', `${given} and compare_to are mutually exclusive: specify only one`);
    }
    const other = branches.ready(branch.project_id, options.compare_to);
    requireAllowed(context.metadata, other, 'list_pages');
    branches.points.rejectAcrossUpgrade(
      branch,
      other,
      `compare ${branch.name} with ${other.name}`,
      'compare the results of queries instead',
    );
    const otherHead = await storage.headLsn(other.timeline_id);
    const fromLsn = await storage.commonLsn(
      { timelineId: branch.timeline_id, lsn: head },
      { timelineId: other.timeline_id, lsn: otherHead },
    );
    return { fromLsn, toLsn: head };
  }
  const pointOf = async (lsn: string | undefined, timestamp: string | undefined, otherwise: Lsn): Promise<Lsn> => {
    if (lsn === undefined && timestamp === undefined) return otherwise;
    if (timestamp === undefined) {
      // Use the requested LSN as given, without rounding it to the end of a WAL record. Any LSN in the retained history
      // is a valid bound for the list of changes.
      const point = await branches.points.readLsn(branch, lsn!, head);
      const status = await storage.status(branch.timeline_id);
      if (point.lsn >= status.oldestLsn && point.lsn <= point.head) return point.lsn;
      throw branches.points.outside(branch, point.lsn, { ...status, newestLsn: point.head });
    }
    // Round a timestamp down to the last commit at or before it, so that writes are listed in the same window as their
    // commit. Writes between that commit and the timestamp can belong to transactions that commit after the timestamp.
    const point = await branches.points.findAnywhere(branch, { lsn, timestamp });
    if (point.keeper.id !== branch.id) {
      throw new StrataError(
        'bad-request',
        `branch ${branch.name} was restored after ${timestamp}: its earlier state and its changes up ` +
          `to the restore are in branch ${point.keeper.name}; compare the two branches to see the changes since ` +
          'they diverged',
      );
    }
    return storage.lastCommitLsn(branch.timeline_id, point.lsn);
  };
  const fromLsn = await pointOf(options.from_lsn, options.from_timestamp, startLsnOf(branch));
  const toLsn = await pointOf(options.to_lsn, options.to_timestamp, head);
  if (fromLsn <= toLsn) return { fromLsn, toLsn };
  const window = `from ${formatLsn(fromLsn)} to ${formatLsn(toLsn)}`;
  throw new StrataError('bad-request', `the range ${window} ends before it starts: specify the earlier point first`);
}

function encodePlace(fromLsn: Lsn, toLsn: Lsn, { fork, blk }: BlockPosition): string {
  return encodeCursor([fromLsn, toLsn, fork.spc, fork.db, fork.rel, fork.fork, ...(blk === undefined ? [] : [blk])]);
}

function decodePlace(cursor: string): { fromLsn: Lsn; toLsn: Lsn; after: BlockPosition } {
  const parts = decodeCursor(cursor);
  const isOurs = (parts.length === 6 || parts.length === 7) && parts.every((part) => typeof part === 'number');
  if (!isOurs) throw new StrataError('bad-request', `invalid cursor for a list of changes: ${JSON.stringify(cursor)}`);
  const [fromLsn, toLsn, spc, db, rel, fork, blk] = parts as [number, number, number, number, number, number, number?];
  return { fromLsn, toLsn, after: { fork: { spc, db, rel, fork }, ...(blk === undefined ? {} : { blk }) } };
}
