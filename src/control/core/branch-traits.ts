/** Reads the traits of a branch from the metadata, and applies the table of api/access/branch-rules.ts to them. */
import {
  type BranchOperation,
  refusal,
  type Refusals,
  refusalsFor,
  type Trait,
} from '../../api/access/branch-rules.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { hadShards, lastLayout, type Layout } from '../metadata/shard-layouts.ts';

const HAS_TRAIT: Readonly<Record<Trait, (branch: BranchRow, layout: Layout | undefined) => boolean>> = {
  masked: (branch) => branch.init_source === 'masked',
  followed: (branch) => branch.follow_method !== null,
  physical: (branch) => branch.follow_method === 'physical',
  sharded: (_, layout) => layout !== undefined && layout.shards.length > 0,
  was_sharded: (_, layout) => layout?.shards.length === 0 && hadShards(layout),
  default: (branch) => branch.is_default === 1,
  protected: (branch) => branch.protected === 1,
  expiring: (branch) => branch.expires_at !== null,
};

/** Returns what the branch refuses. For a list of branches, pass `lastLayouts`, which saves a query for each. */
export function refusalsOf(metadata: Metadata, branch: BranchRow, layouts?: ReadonlyMap<string, Layout>): Refusals {
  const layout = layouts === undefined ? lastLayout(metadata, branch.timeline_id) : layouts.get(branch.timeline_id);
  return refusalsFor((Object.keys(HAS_TRAIT) as Trait[]).filter((trait) => HAS_TRAIT[trait](branch, layout)));
}

/** Throws if the branch refuses the operation. `label` replaces "branch NAME" in the message. */
export function requireAllowed(
  metadata: Metadata,
  branch: BranchRow,
  operation: BranchOperation,
  label?: string,
): void {
  const trait = refusalsOf(metadata, branch)[operation];
  if (trait !== undefined) throw refusal(operation, trait, label ?? `branch ${branch.name}`, branch.restricted === 1);
}
