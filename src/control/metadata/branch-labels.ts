/** The labels that users see instead of the names of internal branches. */
import { type Purpose, PURPOSES } from './branch-kinds.ts';
import { homeOf, isShard, shardNameOf } from './shard-layouts.ts';
import type { BranchRow, Metadata } from './metadata.ts';

export function labelOf(metadata: Metadata, branch: BranchRow): string {
  if (branch.kind === 'snapshot') return `snapshot ${branch.name}`;
  if (isShard(branch)) {
    const home = homeOf(metadata, branch);
    return `shard ${shardNameOf(branch)} of ${home === undefined ? 'a removed branch' : labelOf(metadata, home)}`;
  }
  if (branch.kind !== 'temporary') return branch.name;
  const parent = metadata.byId('branches', branch.parent_id ?? branch.schema_source_id);
  const source = parent === undefined ? 'a removed branch' : labelOf(metadata, parent);
  return `temporary copy of ${source} (${PURPOSES[branch.holder as Purpose] ?? 'created by another release'})`;
}

export function labelWithProject(metadata: Metadata, branch: BranchRow): string {
  return `branch ${labelOf(metadata, branch)} of project ${metadata.byId('projects', branch.project_id)!.name}`;
}
