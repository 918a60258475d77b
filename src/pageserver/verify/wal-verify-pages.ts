/**
 * The page store of WAL verification. It holds a limited number of pages in memory, and spills the rest to an unlinked
 * temporary file.
 *
 * Pages are keyed by relation fork and block. Nothing outlives the process, and a dropped page is unknown afterwards.
 *
 * Invariant: a page's current contents are either in memory or in the file, never both. The caller may modify the
 * buffer from `get` until the next call.
 */

import { closeSync, openSync, readSync, unlinkSync, writeSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { randomUUID } from 'node:crypto';

import { BLOCK_SIZE } from '../../postgres/page-size.ts';

/** A relation fork as text: `spc/db/rel/fork`. */
export type ForkName = string;

interface Slot {
  readonly fork: ForkName;
  readonly blk: number;
  /** The page's contents, or undefined while it is spilled to the file. */
  page: Buffer | undefined;
  /** The page's position in the spill file, assigned when it is first spilled. */
  place: number | undefined;
}

export class VerifyPages {
  readonly #forks = new Map<ForkName, Map<number, Slot>>();
  /** The entries of the pages that are in memory rather than spilled to disk, least recently used first. */
  readonly #inMemory = new Set<Slot>();
  readonly #limit: number;
  readonly #freePlaces: number[] = [];
  #places = 0;
  #file: number | undefined;

  /** Creates a page store that holds at most `limit` pages in memory. */
  constructor(limit: number) {
    this.#limit = Math.max(limit, 1);
  }

  get(fork: ForkName, blk: number): Buffer | undefined {
    const slot = this.#forks.get(fork)?.get(blk);
    if (slot === undefined) return undefined;
    if (slot.page === undefined) {
      slot.page = Buffer.allocUnsafe(BLOCK_SIZE);
      readSync(this.#file!, slot.page, 0, BLOCK_SIZE, slot.place! * BLOCK_SIZE);
    } else {
      this.#inMemory.delete(slot);
    }
    this.#inMemory.add(slot);
    this.#shrink();
    return slot.page;
  }

  /** Adds or replaces a page, and takes ownership of the buffer. */
  set(fork: ForkName, blk: number, page: Buffer): void {
    let blocks = this.#forks.get(fork);
    if (blocks === undefined) this.#forks.set(fork, (blocks = new Map()));
    let slot = blocks.get(blk);
    if (slot === undefined) blocks.set(blk, (slot = { fork, blk, page, place: undefined }));
    slot.page = page;
    this.#inMemory.delete(slot);
    this.#inMemory.add(slot);
    this.#shrink();
  }

  delete(fork: ForkName, blk: number): void {
    const slot = this.#forks.get(fork)?.get(blk);
    if (slot === undefined) return;
    this.#forks.get(fork)!.delete(blk);
    this.#release(slot);
  }

  /** Drops the fork's blocks from number `blocks` on. */
  truncate(fork: ForkName, blocks: number): void {
    const slots = this.#forks.get(fork);
    if (slots === undefined) return;
    for (const slot of slots.values()) {
      if (slot.blk < blocks) continue;
      slots.delete(slot.blk);
      this.#release(slot);
    }
    if (slots.size === 0) this.#forks.delete(fork);
  }

  /** Drops all forks whose names start with `prefix`: `spc/db/` for a database, or `spc/db/rel/` for a relation. */
  drop(prefix: string): void {
    for (const fork of this.#forks.keys()) if (fork.startsWith(prefix)) this.truncate(fork, 0);
  }

  /** Calls `visit` for every page. It must not modify the page. */
  forEach(visit: (page: Buffer, fork: ForkName, blk: number) => void): void {
    for (const [fork, slots] of this.#forks) {
      for (const blk of slots.keys()) visit(this.get(fork, blk)!, fork, blk);
    }
  }

  close(): void {
    this.#forks.clear();
    this.#inMemory.clear();
    if (this.#file !== undefined) closeSync(this.#file);
    this.#file = undefined;
  }

  #release(slot: Slot): void {
    this.#inMemory.delete(slot);
    if (slot.place !== undefined) this.#freePlaces.push(slot.place);
  }

  #shrink(): void {
    if (this.#inMemory.size <= this.#limit) return;
    for (const slot of this.#inMemory) {
      slot.place ??= this.#freePlaces.pop() ?? this.#places++;
      writeSync((this.#file ??= openUnnamed()), slot.page!, 0, BLOCK_SIZE, slot.place * BLOCK_SIZE);
      slot.page = undefined;
      this.#inMemory.delete(slot);
      return;
    }
  }
}

function openUnnamed(): number {
  const path = join(tmpdir(), `strata-wal-verify-${randomUUID()}`);
  const file = openSync(path, 'wx+', 0o600);
  unlinkSync(path);
  return file;
}
