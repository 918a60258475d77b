/**
 * Verifies WAL before it is uploaded, so that disk corruption does not spread to the object store. Every record that
 * overlaps the uploaded range is verified in full, including its parts in neighbouring segments on this disk.
 *
 * A record that begins before the first byte on this disk cannot be verified, and is skipped.
 */
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import { formatLsn, type Lsn, WAL_PAGE_SIZE } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WalBoundaryTracker } from '../postgres/wal/boundary-tracker.ts';
import { WalError } from '../postgres/wal/error.ts';
import { pageHeaderInfo, XLP_FIRST_IS_CONTRECORD } from '../postgres/wal/page-header.ts';
import { WalReader } from '../postgres/wal/reader.ts';
import type { Timeline } from './timeline.ts';
import { WalFileReader } from './wal-store.ts';

const CHECK_BYTES = 1024 * 1024;
/** The factor by which each attempt extends the backward search for a WAL record's start. */
const BACK_FACTOR = 8;

interface Part {
  readonly lsn: Lsn;
  readonly bytes: Buffer;
}

/** Verifies the consecutive segments of one timeline. */
export class SegmentCheck {
  /**
   * Remembers a verified WAL record that continues past the end of the last checked range. The next check starts at
   * this record's end, so that a record that spans many segments is read only once.
   */
  #over: { readonly segmentEnd: Lsn; readonly endLsn: Lsn } | undefined;

  /** `boundaryLsn` is the end of a record, and lets the first check begin there, inside a segment. */
  constructor(boundaryLsn?: Lsn) {
    if (boundaryLsn !== undefined) this.#over = { segmentEnd: boundaryLsn, endLsn: boundaryLsn };
  }

  /**
   * Verifies `bytes`, the local WAL from `fromLsn`. They must lie below the commit LSN. Throws WalError if a record is
   * corrupt.
   */
  async check(timeline: Timeline, fromLsn: Lsn, bytes: Buffer): Promise<void> {
    const { commitLsn, directory, identity } = timeline;
    const endLsn = fromLsn + bytes.length;
    const files = new WalFileReader(directory);
    try {
      const over = this.#over?.segmentEnd === fromLsn ? this.#over.endLsn : undefined;
      if (over !== undefined && over >= endLsn) {
        this.#over = { segmentEnd: endLsn, endLsn: over };
        return;
      }
      const before = over === undefined ? await rest(timeline, files, fromLsn, bytes) : undefined;
      const beginLsn = before?.lsn ?? over ?? firstBoundary(timeline, fromLsn, bytes);
      // Nothing can be verified if the whole range is part of one record that begins before the WAL on this disk.
      if (beginLsn === undefined) return;
      const reader = new WalReader(beginLsn, toPgVersion(identity.pgVersion));
      const read = ({ lsn, bytes: part }: Part): void => {
        reader.push(lsn, part);
        reader.skipAll();
      };
      if (before !== undefined) read(before);
      for (let lsn = Math.max(beginLsn, fromLsn); lsn < endLsn; lsn += CHECK_BYTES) {
        read({ lsn, bytes: bytes.subarray(lsn - fromLsn, lsn - fromLsn + CHECK_BYTES) });
        await yieldToOthers();
      }
      while (reader.position < endLsn) {
        const lsn = reader.pushLsn;
        if (lsn >= commitLsn)
          throw new WalError(reader.position, `no record ends at the commit LSN ${formatLsn(commitLsn)}`);
        read({ lsn, bytes: await files.read(lsn, Math.min(commitLsn, lsn + CHECK_BYTES)) });
      }
      this.#over = { segmentEnd: endLsn, endLsn: reader.position };
    } finally {
      await files.close();
    }
  }
}

/**
 * Returns the beginning of the WAL record that spans `lsn`, so that the record can be verified in full. The result
 * covers the bytes from the record's start up to `lsn`. It is undefined if the record's start is not on this disk.
 *
 * `lsn` must be the start of a segment, or the start of this safekeeper's copy of the WAL. `after` begins there.
 */
async function rest({ kept }: Timeline, files: WalFileReader, lsn: Lsn, after: Buffer): Promise<Part | undefined> {
  const { localStartLsn, logStartLsn } = kept;
  // After `pg_switch_wal()`, the previous segment ends with pages of zeros, in which no record could be found.
  if (lsn > localStartLsn && (pageHeaderInfo(after, 0) & XLP_FIRST_IS_CONTRECORD) === 0)
    return { lsn, bytes: Buffer.alloc(0) };
  for (let back = WAL_PAGE_SIZE; lsn > localStartLsn; back *= BACK_FACTOR) {
    const fromLsn = Math.max(lsn - back, localStartLsn);
    const bytes = await files.readAll(fromLsn, lsn);
    const endLsn = new WalBoundaryTracker(fromLsn).push(bytes);
    if (endLsn > fromLsn || fromLsn === logStartLsn) return { lsn: endLsn, bytes: bytes.subarray(endLsn - fromLsn) };
    if (fromLsn === localStartLsn) return undefined;
  }
  return undefined;
}

/** Returns a WAL record boundary near the start of `bytes`, or undefined if `bytes` contains none. */
function firstBoundary({ kept: retained }: Timeline, fromLsn: Lsn, bytes: Buffer): Lsn | undefined {
  if (fromLsn === retained.logStartLsn) return fromLsn;
  const tracker = new WalBoundaryTracker(fromLsn);
  for (let at = 0; at < bytes.length; at += WAL_PAGE_SIZE) {
    const endLsn = tracker.push(bytes.subarray(at, at + WAL_PAGE_SIZE));
    if (endLsn > fromLsn) return endLsn;
  }
  return undefined;
}
