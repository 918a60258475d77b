/**
 * Caches the basebackups of the last few branch points. A new branch has its ancestor's state and no replication slots
 * of its own, so all branches of one point start from the same basebackup. That state never changes.
 */
import { encodeBasebackup } from '../../api/basebackup.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import { Indexed } from '../timeline/indexed-timeline.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { takeBasebackup } from './basebackup.ts';
import { ForkLists } from './fork-lists.ts';

const ENTRIES_MAX = 8;
const ENTRY_BYTES_MAX = 4 * 1024 * 1024;

type Encoded = ReturnType<typeof encodeBasebackup>;

export interface BasebackupRequest {
  readonly isWhole: boolean;
  /** True for a compute's start. Only those basebackups are cached. */
  readonly takesDeflated?: boolean;
}

interface Entry {
  /**
   * Identifies the ancestor by its object instead of its ID, because a timeline that is unloaded and loaded again may
   * have lost WAL in between.
   */
  readonly ancestor: WeakRef<Timeline>;
  readonly lsn: Lsn;
  readonly encoded: Encoded;
}

export class BranchPointBasebackups {
  /** The most recently used entry is first. */
  #entries: Entry[] = [];
  readonly #forkLists = new ForkLists();

  /** Returns the encoded basebackup of any timeline at `lsn`. The caller must not change it. */
  async take(timeline: Timeline, lsn: Lsn, { isWhole, takesDeflated }: BasebackupRequest): Promise<Encoded> {
    const { ancestor, timelineId } = timeline;
    const build = async (): Promise<Encoded> => {
      // A whole basebackup is for an export or a check of the stored data, which must not depend on a cache.
      const listed = isWhole === false ? { forks: await this.#forkLists.at(timeline, lsn) } : {};
      const options = { timelineId, isWhole, takesDeflated, ...listed };
      return whenCached(() => encodeBasebackup(takeBasebackup(new Indexed(timeline), lsn, options)));
    };
    if (isWhole !== false || takesDeflated !== true || ancestor === undefined || lsn !== timeline.index.ancestor?.lsn)
      return build();
    timeline.assertReadable(lsn);
    const found = this.#entries.find((entry) => entry.lsn === lsn && entry.ancestor.deref() === ancestor);
    const entry = found ?? { ancestor: new WeakRef(ancestor), lsn, encoded: await build() };
    if (entry.encoded.attachment.length <= ENTRY_BYTES_MAX)
      this.#entries = [entry, ...this.#entries.filter((other) => other !== entry)].slice(0, ENTRIES_MAX);
    return entry.encoded;
  }
}
