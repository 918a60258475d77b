/**
 * Stores images of frequently changed pages during ingest. Full-page writes are off, so a read of such a page would
 * otherwise replay a long chain of records. The records stay stored too.
 */

import type { Key } from '../key.ts';
import { encodeImage } from '../value.ts';
import type { TimelineWriter } from './timeline-access.ts';

/**
 * Stores a current image of each page, at the last record's LSN. A page that cannot be read now is skipped, and its
 * next reader gets the error.
 */
export function putImages(writer: TimelineWriter, keys: readonly Key[]): void {
  for (const key of keys) {
    let image: Buffer | undefined;
    try {
      image = writer.get(key);
    } catch {
      continue;
    }
    if (image !== undefined) writer.put(key, writer.lastRecordLsn, encodeImage(image));
  }
}
