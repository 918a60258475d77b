/**
 * Maintains free space maps, using the free space that heap.ts estimates from WAL records. Postgres does not WAL-log
 * these maps. A timeline therefore has the maps that its compute saved at its last shutdown
 * (compute/wal/shutdown-state.ts), plus the updates made here.
 *
 * The upper pages of a map direct the search for space. Vacuum visits consecutive blocks of the same leaf page, which
 * would update the same upper pages repeatedly. For consecutive updates of one leaf, they are therefore rewritten only
 * if the free space increases.
 */

import { FORK_FSM } from '../../postgres/relation.ts';
import type { RelationKey } from '../../postgres/relation.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { relationBlockKey } from '../key.ts';
import { freeSpaceChanges } from '../redo/derived.ts';
import type { DerivedChange } from '../redo/derived.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeDerived, encodeTombstone } from '../value.ts';
import type { ForkSizes } from './fork-sizes.ts';

const TOMBSTONE = encodeTombstone();

export class FreeSpaceMaps {
  readonly #writer: TimelineWriter;
  readonly #sizes: ForkSizes;
  /**
   * Avoids rewriting the upper-level pages of a free space map repeatedly. It records the leaf page for which they were
   * last updated, and the free space that was written. They are updated again for that leaf only if the free space is
   * greater.
   */
  #known: RelationKey & { readonly leaf: number; readonly freeBytes: number } = {
    spc: 0,
    db: 0,
    rel: 0,
    leaf: 0,
    freeBytes: 0,
  };

  constructor(writer: TimelineWriter, sizes: ForkSizes) {
    this.#writer = writer;
    this.#sizes = sizes;
  }

  /** Records a heap block's free space. The map is not extended for a block with no free space. */
  set(relation: RelationKey, heapBlock: number, freeBytes: number, lsn: Lsn): void {
    const { spc, db, rel } = relation;
    const [leaf, ...above] = freeSpaceChanges(heapBlock, freeBytes);
    const size = this.#sizes.get(spc, db, rel, FORK_FSM) ?? 0;
    if (leaf === undefined || (freeBytes === 0 && leaf.page >= size)) return;
    if (leaf.page >= size) this.#extend(relation, size, leaf.page + 1, lsn);
    this.#put(relation, leaf, lsn);
    const known = this.#known;
    const isKnown = known.rel === rel && known.db === db && known.spc === spc && known.leaf === leaf.page;
    if (isKnown && known.freeBytes >= freeBytes) return;
    for (const change of above) this.#put(relation, change, lsn);
    if (above.length > 0) this.#known = { spc, db, rel, leaf: leaf.page, freeBytes };
  }

  /**
   * Makes the next update of a free space map rewrite the map's upper-level pages, by forgetting the value that was
   * last written to them. Call this when other code has changed a free space map.
   */
  forget(): void {
    this.#known = { spc: 0, db: 0, rel: 0, leaf: 0, freeBytes: 0 };
  }

  #extend({ spc, db, rel }: RelationKey, from: number, to: number, lsn: Lsn): void {
    for (let page = from; page < to; page++) {
      this.#writer.put(relationBlockKey(spc, db, rel, FORK_FSM, page), lsn, TOMBSTONE);
    }
    this.#sizes.set(spc, db, rel, FORK_FSM, to, lsn);
  }

  #put({ spc, db, rel }: RelationKey, change: DerivedChange, lsn: Lsn): void {
    const key = relationBlockKey(spc, db, rel, FORK_FSM, change.page);
    this.#writer.put(key, lsn, encodeDerived(change.subtype, change.payload));
  }
}
