/**
 * Remembers a checksum of each WAL segment whose records have been verified. If the segment still has that checksum
 * when it is read from disk, its records need not be verified again, which takes several times as long.
 */
import { crc32 } from 'node:zlib';
import { type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../lsn.ts';

export class SegmentSums {
  /** By the segment's start: the end of the verified WAL from there, and its CRC-32. */
  readonly #sums = new Map<Lsn, { readonly endLsn: Lsn; readonly crc: number }>();

  /** Notes verified WAL. A segment that is not added without gaps from its first byte gets no checksum. */
  add(lsn: Lsn, bytes: Buffer): void {
    for (let at = 0; at < bytes.length;) {
      const [fromLsn, startLsn] = [lsn + at, segmentStart(lsn + at)];
      const part = bytes.subarray(at, at + WAL_SEGMENT_SIZE - segmentOffset(fromLsn));
      const sum = fromLsn === startLsn ? { endLsn: startLsn, crc: 0 } : this.#sums.get(startLsn);
      if (sum?.endLsn !== fromLsn) this.#sums.delete(startLsn);
      else this.#sums.set(startLsn, { endLsn: fromLsn + part.length, crc: crc32(part, sum.crc) });
      at += part.length;
    }
  }

  /** Returns true if `bytes` are the verified WAL from the segment's start at `lsn`. Forgets earlier segments. */
  matches(lsn: Lsn, bytes: Buffer): boolean {
    for (const startLsn of this.#sums.keys()) if (startLsn < lsn) this.#sums.delete(startLsn);
    const sum = this.#sums.get(lsn);
    return sum?.endLsn === lsn + bytes.length && sum.crc === crc32(bytes);
  }
}
