/** A growable buffer that collects bytes for a file write, and is reused for the next write. */

import { viewOf } from './copy-bytes.ts';

export class WriteBuffer {
  bytes: Buffer;
  view: DataView;
  /** The number of buffered bytes. */
  length = 0;

  /**
   * Creates an empty write buffer. `memory` is either an existing buffer to reuse, or the number of bytes to allocate.
   */
  constructor(memory: Buffer | number) {
    this.bytes = typeof memory === 'number' ? Buffer.allocUnsafeSlow(memory) : memory;
    this.view = viewOf(this.bytes);
  }

  /** Ensures room for `count` more bytes. */
  ensure(count: number): void {
    if (this.bytes.length - this.length >= count) return;
    const larger = Buffer.allocUnsafeSlow(Math.max(this.length + count, this.bytes.length * 2));
    this.bytes.copy(larger, 0, 0, this.length);
    this.bytes = larger;
    this.view = viewOf(larger);
  }

  append(bytes: Uint8Array): void {
    this.ensure(bytes.length);
    this.bytes.set(bytes, this.length);
    this.length += bytes.length;
  }
}
