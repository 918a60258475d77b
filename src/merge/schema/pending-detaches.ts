/**
 * Rejects a merge while `DETACH PARTITION CONCURRENTLY` is unfinished. Such a partition has left its parent, but still
 * inherits its constraints, so neither the rules for partitions nor those for plain tables give the right result.
 */
import { StrataError } from '../../base/errors.ts';
import { read } from '../../postgres/catalog/query.ts';
import { detachingPartitions, RELATION, relationAt } from '../../postgres/catalog/relations.ts';
import type { MergedSides } from '../core/open-merge.ts';

const PENDING = detachingPartitions({
  parent: relationAt(`${RELATION.parents}[1]::oid`, RELATION.qualifiedName),
  partition: RELATION.qualifiedName,
});

/** A detach that is pending in both the base and the source is no change, so only the target must have finished it. */
export async function rejectPendingDetaches({ base, theirs, ours }: MergedSides): Promise<void> {
  const [inBase, inSource, inTarget] = await Promise.all([
    read(base, PENDING),
    read(theirs, PENDING),
    read(ours, PENDING),
  ]);
  const begun = inSource.filter(({ partition }) => !inBase.some((each) => each.partition === partition));
  const [found] = [...inTarget, ...begun];
  if (found === undefined) return;
  const { parent, partition } = found;
  const side = inTarget.length > 0 ? 'target' : 'source';
  const advice = `run "ALTER TABLE ${parent} DETACH PARTITION ${partition} FINALIZE" there`;
  throw new StrataError('conflict', `the detach of partition ${partition} is unfinished in the ${side}: ${advice}`);
}
