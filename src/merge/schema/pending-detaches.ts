/**
 * Rejects a merge while `DETACH PARTITION CONCURRENTLY` is unfinished. Such a partition has left its parent, but still
 * inherits its constraints, so neither the rules for partitions nor those for plain tables give the right result.
 */
import type { Client } from 'pg';
import { StrataError } from '../../base/errors.ts';
import type { MergedSides } from '../core/open-merge.ts';

const PENDING = `SELECT (pg_catalog.pg_identify_object(tableoid, inhparent, 0)).identity AS parent,
    (pg_catalog.pg_identify_object(tableoid, inhrelid, 0)).identity AS partition
  FROM (SELECT 'pg_catalog.pg_class'::pg_catalog.regclass AS tableoid, inhparent, inhrelid
    FROM pg_catalog.pg_inherits WHERE inhdetachpending) AS pending`;

interface Pending {
  readonly parent: string;
  readonly partition: string;
}

/** A detach that is pending in both the base and the source is no change, so only the target must have finished it. */
export async function rejectPendingDetaches({ base, theirs, ours }: MergedSides): Promise<void> {
  const read = async (client: Client) => (await client.query<Pending>(PENDING)).rows;
  const [inBase, inSource, inTarget] = await Promise.all([read(base), read(theirs), read(ours)]);
  const begun = inSource.filter(({ partition }) => !inBase.some((each) => each.partition === partition));
  const [found] = [...inTarget, ...begun];
  if (found === undefined) return;
  const { parent, partition } = found;
  const side = inTarget.length > 0 ? 'target' : 'source';
  const advice = `run "ALTER TABLE ${parent} DETACH PARTITION ${partition} FINALIZE" there`;
  throw new StrataError('conflict', `the detach of partition ${partition} is unfinished in the ${side}: ${advice}`);
}
