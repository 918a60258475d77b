/**
 * Rejects a merge while `DETACH PARTITION CONCURRENTLY` is unfinished. Such a partition has left its parent, but still
 * inherits its constraints, so neither the rules for partitions nor those for plain tables give the right result.
 */
import type { Client } from 'pg';
import { StrataError } from '../../base/errors.ts';

const PENDING = `SELECT (pg_catalog.pg_identify_object(tableoid, inhparent, 0)).identity AS parent,
    (pg_catalog.pg_identify_object(tableoid, inhrelid, 0)).identity AS partition
  FROM (SELECT 'pg_catalog.pg_class'::pg_catalog.regclass AS tableoid, inhparent, inhrelid
    FROM pg_catalog.pg_inherits WHERE inhdetachpending LIMIT 1) AS pending`;

export async function rejectPendingDetaches(sides: Readonly<Record<'source' | 'target', Client>>): Promise<void> {
  for (const [side, client] of Object.entries(sides)) {
    const [found] = (await client.query<{ parent: string; partition: string }>(PENDING)).rows;
    if (found === undefined) continue;
    const { parent, partition } = found;
    const advice = `run "ALTER TABLE ${parent} DETACH PARTITION ${partition} FINALIZE" there`;
    throw new StrataError('conflict', `the detach of partition ${partition} is unfinished in the ${side}: ${advice}`);
  }
}
