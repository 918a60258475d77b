/** The labels that users see instead of the names of internal branches. */
import type { BranchKind } from '../../api/v2/storage.ts';
import { homeOf, isShard, shardNameOf } from './shard-layouts.ts';
import { type BranchRow, MERGE_BASE, PAST_BRANCH, type Metadata } from './metadata.ts';

export function kindOf({ kept_for: keptFor }: BranchRow): BranchKind {
  if (keptFor === null) return 'branch';
  if (keptFor === MERGE_BASE) return 'merge_base';
  if (isShard({ kept_for: keptFor })) return 'shard';
  return keptFor.startsWith('snap-') ? 'snapshot' : 'temporary';
}

export function labelOf(metadata: Metadata, branch: BranchRow): string {
  if (kindOf(branch) === 'snapshot') return `snapshot ${branch.name}`;
  if (isShard(branch)) {
    const home = homeOf(metadata, branch);
    return `shard ${shardNameOf(branch)} of ${home === undefined ? 'a removed branch' : labelOf(metadata, home)}`;
  }
  if (branch.kept_for !== PAST_BRANCH) return branch.name;
  const parent = metadata.byId('branches', branch.parent_id);
  const source = parent === undefined ? 'a removed branch' : labelOf(metadata, parent);
  return `temporary copy of ${source} (point-in-time read, diff or merge)`;
}
