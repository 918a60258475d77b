/**
 * Lists all relation forks at an LSN, with their sizes, for a basebackup. Reading each size takes long in a database
 * with many tables. Long lists are therefore cached, and a list for a later LSN of the same history is built from a
 * cached one and the sizes that were set in between (changes.ts).
 */
import type { BasebackupRelation } from '../../api/basebackup.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { storedForks } from './basebackup.ts';
import { ChangeScan, compareForks, ownerOf, TooManyChanges } from './changes.ts';

/** A shorter list is read about as fast as it could be updated. */
const FORKS_MIN = 4096;
/** The most forks in all cached lists, at up to about 80 bytes each. The newest list is kept even if it has more. */
const CACHED_FORKS_MAX = 500_000;
/** The most key blocks of layer files that an update may read. */
const KEY_BLOCKS_MAX = 256;

type Forks = readonly BasebackupRelation[];

interface Entry {
  /** The timeline that wrote `lsn`. A timeline that is loaded again may have lost WAL, and is another object. */
  readonly owner: WeakRef<Timeline>;
  readonly lsn: Lsn;
  readonly forks: Forks;
}

export class ForkLists {
  /** The most recently used entry is first. */
  #entries: Entry[] = [];

  /** Returns the same list as `storedForks`. The timeline must have ingested `lsn`. */
  async at(timeline: Timeline, lsn: Lsn): Promise<Forks> {
    timeline.assertReadable(lsn);
    const isInHistory = (entry: Entry): boolean =>
      entry.lsn <= lsn && entry.lsn > timeline.versions.fromLsn && entry.owner.deref() === ownerOf(timeline, entry.lsn);
    const [nearest] = this.#entries.filter(isInHistory).sort((a, b) => b.lsn - a.lsn);
    const updated = nearest && (await update(nearest, timeline, lsn));
    const forks = updated ?? (await whenCached(() => storedForks(timeline, lsn)));
    if (forks.length >= FORKS_MIN) this.#keep(ownerOf(timeline, lsn), lsn, forks);
    return forks;
  }

  #keep(owner: Timeline, lsn: Lsn, forks: Forks): void {
    let room = CACHED_FORKS_MAX - forks.length;
    const others = this.#entries
      .filter((entry) => entry.owner.deref() !== undefined && (entry.lsn !== lsn || entry.owner.deref() !== owner))
      .filter((entry) => (room -= entry.forks.length) >= 0);
    this.#entries = [{ owner: new WeakRef(owner), lsn, forks }, ...others];
  }
}

/** Returns undefined if the entry's LSN is no longer retained, or if reading all sizes is cheaper. */
async function update({ lsn: fromLsn, forks }: Entry, timeline: Timeline, toLsn: Lsn): Promise<Forks | undefined> {
  if (fromLsn === toLsn) return forks;
  const updated: BasebackupRelation[] = [];
  let at = 0;
  try {
    const scan = new ChangeScan(timeline, { fromLsn, toLsn, budget: { keys: Infinity, keyBlocks: KEY_BLOCKS_MAX } });
    for (let change, count = 0; (change = await scan.nextSize()) !== undefined; count++) {
      if (count > forks.length / 4) return undefined;
      while (at < forks.length && compareForks(forks[at]!, change.fork) < 0) updated.push(forks[at++]!);
      if (at < forks.length && compareForks(forks[at]!, change.fork) === 0) at++;
      const { spc, db, rel, fork } = change.fork;
      if (change.after !== undefined) updated.push({ spc, db, rel, fork, sourceFork: fork, blocks: change.after });
    }
    // Garbage collection may have passed either LSN during the scan, which could then have missed a change.
    for (const lsn of [fromLsn, toLsn]) ownerOf(timeline, lsn).assertReadable(lsn);
  } catch (error) {
    if (error instanceof TooManyChanges || toStrataError(error).code === 'history-gone') return undefined;
    throw error;
  }
  return updated.concat(forks.slice(at));
}
