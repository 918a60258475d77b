/** Finds out whether shards have a revision of the `strata_shards` schema. A shard upgrades it only when it starts. */
import { SELECT_REVISION } from '../../sharding/database/revision.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { Link } from './link.ts';
import { onEach, selectRows } from './own-statements.ts';

/** The latest revision that each shard is known to have. */
const revisions = new WeakMap<Link, number>();

export async function requireRevision(links: readonly Link[], revision: number): Promise<void> {
  if (await haveRevision(links, revision)) return;
  const reason = 'a shard has not been restarted since Strata was upgraded';
  throw new Rejection('ST-S011', `this statement is not supported yet, because ${reason}: restart its endpoint`);
}

export async function haveRevision(links: readonly Link[], revision: number): Promise<boolean> {
  const lacks = (link: Link): boolean => (revisions.get(link) ?? 0) < revision;
  await onEach(links.filter(lacks), async (link) => {
    const [row] = await selectRows(link, SELECT_REVISION);
    revisions.set(link, Number(row![0]?.toString()));
  });
  return !links.some(lacks);
}
