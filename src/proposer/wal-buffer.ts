/**
 * A sliding window of WAL in memory. Bytes are appended at the end, sent from any position, and trimmed at the start.
 *
 * Appends are copied: Postgres sends a few hundred bytes at a time, and retaining those slices would pin each 64 KiB
 * receive buffer. Blocks are reused, because under heavy WAL traffic, garbage-collecting them would take a third of
 * this process's CPU time.
 *
 * Sockets send from these blocks asynchronously. The filled part of a block is therefore never overwritten, and a
 * trimmed block is reused only once every member safekeeper has acknowledged all of it. A socket then cannot send new
 * bytes in place of the old ones:
 * - Bytes that were acknowledged on the connection that sent them have left this process. (The acknowledgement may
 *   instead be for bytes from an earlier connection, while the current one still has them queued. The safekeeper's
 *   write position is then already past them, and it rejects appends at any other position.)
 * - A connection is destroyed when it is lost or its safekeeper is removed, so its queued data is never sent.
 * - Each election has its own buffer, and nothing is appended after `close` or after the proposer is fenced.
 *
 * An acknowledgement belongs to one term, and acknowledged WAL is never truncated within that term. A recreated log
 * always uses a new connection.
 */
import assert from 'node:assert/strict';
import { SpareBuffers } from '../base/spare-buffers.ts';
import type { Lsn } from '../postgres/lsn.ts';

const BLOCK_BYTES = 256 * 1024;

export class WalBuffer {
  /**
   * The memory blocks that hold the buffered WAL, each of `BLOCK_BYTES` bytes. The first block begins at `#baseLsn`.
   */
  #blocks: Buffer[] = [];
  readonly #spare = new SpareBuffers(BLOCK_BYTES);
  #baseLsn: Lsn;
  #startLsn: Lsn;
  #endLsn: Lsn;

  constructor(startLsn: Lsn) {
    this.#baseLsn = startLsn;
    this.#startLsn = startLsn;
    this.#endLsn = startLsn;
  }

  /** The LSN of the first buffered byte. */
  get startLsn(): Lsn {
    return this.#startLsn;
  }

  get endLsn(): Lsn {
    return this.#endLsn;
  }

  append(bytes: Buffer): void {
    let from = 0;
    while (from < bytes.length) {
      const filled = this.#endLsn - this.#baseLsn;
      const index = Math.floor(filled / BLOCK_BYTES);
      if (index === this.#blocks.length) this.#blocks.push(this.#spare.take());
      const copied = bytes.copy(this.#blocks[index]!, filled % BLOCK_BYTES, from);
      from += copied;
      this.#endLsn += copied;
    }
  }

  /**
   * Returns a view of the WAL from `lsn` to the end of its block or of the buffer. `lsn` must be in [startLsn, endLsn),
   * so the view is never empty.
   */
  view(lsn: Lsn): Buffer {
    assert(lsn >= this.#startLsn && lsn < this.#endLsn, 'the WAL asked for is in the buffer');
    const offset = lsn - this.#baseLsn;
    const inBlock = offset % BLOCK_BYTES;
    const length = Math.min(BLOCK_BYTES - inBlock, this.#endLsn - lsn);
    return this.#blocks[Math.floor(offset / BLOCK_BYTES)]!.subarray(inBlock, inBlock + length);
  }

  /**
   * Drops all WAL before `lsn`. The caller guarantees that no view of WAL before `unusedLsn` is in use, so those blocks
   * can be reused.
   */
  trim(lsn: Lsn, unusedLsn: Lsn): void {
    if (lsn <= this.#startLsn) return;
    assert(lsn <= this.#endLsn, 'only WAL that is here can be let go of');
    this.#startLsn = lsn;
    const count = Math.floor((lsn - this.#baseLsn) / BLOCK_BYTES);
    if (count === 0) return;
    const unusedCount = Math.min(count, Math.max(0, Math.floor((unusedLsn - this.#baseLsn) / BLOCK_BYTES)));
    for (const block of this.#blocks.slice(0, unusedCount)) this.#spare.give(block);
    this.#blocks = this.#blocks.slice(count);
    this.#baseLsn += count * BLOCK_BYTES;
  }
}
