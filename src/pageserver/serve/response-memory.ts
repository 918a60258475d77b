/**
 * A pool of response buffers, which are reused once the socket has sent them. Allocating a buffer per response would
 * make V8 collect garbage after every few hundred pages served.
 */

import { PAGE_RESPONSE_HEADER_BYTES } from '../../api/pages.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';

/**
 * The most bytes of free response buffers to pool for each buffer size. Further buffers are left to the garbage
 * collector.
 */
const FREE_BYTES_MAX = 16 * 1024 * 1024;

export class ResponseMemory {
  /** Element n holds the free buffers for responses of up to 2^n pages. */
  readonly #free: Buffer[][] = [];

  /** Returns a buffer for a response header and `pageCount` pages. */
  take(pageCount: number): Buffer {
    const size = sizeOf(pageCount);
    const memory = this.#free[size]?.pop() ?? Buffer.allocUnsafeSlow(responseBytes(2 ** size));
    const length = responseBytes(pageCount);
    return length === memory.length ? memory : memory.subarray(0, length);
  }

  /** Returns a buffer from `take` to the pool. The caller must no longer use it. */
  giveBack(response: Buffer, pageCount: number): void {
    const size = sizeOf(pageCount);
    const free = (this.#free[size] ??= []);
    if ((free.length + 1) * response.buffer.byteLength <= FREE_BYTES_MAX) free.push(Buffer.from(response.buffer));
  }

  clear(): void {
    this.#free.length = 0;
  }
}

function sizeOf(pageCount: number): number {
  return 32 - Math.clz32(pageCount - 1);
}

function responseBytes(pageCount: number): number {
  return PAGE_RESPONSE_HEADER_BYTES + pageCount * BLOCK_SIZE;
}
