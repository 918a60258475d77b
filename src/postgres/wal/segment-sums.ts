/**
 * Remembers a checksum of each WAL segment whose records have been verified. If the segment still has that checksum
 * when it is read from disk, its records need not be verified again, which takes several times as long.
 *
 * The checksum is GMAC, because it is the fastest one in Node. It never leaves this process's memory.
 */
import { type CipherGCM, createCipheriv, randomBytes } from 'node:crypto';
import { type Lsn, segmentOffset, WAL_SEGMENT_SIZE } from '../lsn.ts';

const [KEY, NONCE] = [randomBytes(16), randomBytes(12)];

export class SegmentSums {
  /** The checksums of complete segments, by their start. */
  readonly #sums = new Map<Lsn, Buffer>();
  /** The segment that is being added, and the end of its WAL so far. */
  #open: { readonly sum: CipherGCM; endLsn: Lsn } | undefined;

  /** Notes verified WAL. A segment that is not added without gaps from its first byte gets no checksum. */
  add(lsn: Lsn, bytes: Buffer): void {
    for (let at = 0; at < bytes.length;) {
      const fromLsn = lsn + at;
      const part = bytes.subarray(at, at + WAL_SEGMENT_SIZE - segmentOffset(fromLsn));
      at += part.length;
      if (segmentOffset(fromLsn) === 0) this.#open = { sum: newSum(), endLsn: fromLsn };
      if (this.#open?.endLsn !== fromLsn) {
        this.#open = undefined;
        continue;
      }
      const { sum } = this.#open;
      const endLsn = (this.#open.endLsn += part.length);
      sum.setAAD(part);
      if (segmentOffset(endLsn) === 0) this.#sums.set(endLsn - WAL_SEGMENT_SIZE, finish(sum));
    }
  }

  /** Returns true if `bytes` are the whole verified segment that starts at `lsn`. Forgets earlier segments. */
  matches(lsn: Lsn, bytes: Buffer): boolean {
    for (const startLsn of this.#sums.keys()) if (startLsn < lsn) this.#sums.delete(startLsn);
    return this.#sums.get(lsn)?.equals(finish(newSum().setAAD(bytes))) === true;
  }
}

function newSum(): CipherGCM {
  return createCipheriv('aes-128-gcm', KEY, NONCE);
}

function finish(sum: CipherGCM): Buffer {
  sum.final();
  return sum.getAuthTag();
}
