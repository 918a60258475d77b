/**
 * What logical decoding keeps in files, in a branch's WAL: no record of Postgres' own has its slots and snapshots. A compute writes each of them there before Postgres relies on it
 * (compute/shim/wal/decoding.c), in a logical message (postgres/logical-message.ts) with the prefix "strata.file":
 *
 *   offset  size  field
 *        0    32  the timeline that the file is of, in hex: a branch has its ancestors' history, and not their slots
 *       32        the path below the data directory, a zero byte
 *                 the file's bytes; none: it is gone
 *
 * One more file comes the same way: the list of the pages that were in use when the branch's last compute stopped (compute/pgdata/warm-pages.ts). Branches take that over.
 */
import { encodeLogicalMessage, logicalMessageOf } from '../../postgres/logical-message.ts';

export interface DecodingFile {
  readonly timelineId: string;
  readonly path: string;
  readonly bytes: Buffer;
}

/** Lines as shim/pages/warm.c has them, deflated (RFC 1951). */
export const WARM_PAGES_PATH = 'warm-pages.deflated';

const PREFIX = 'strata.file';
const TIMELINE_BYTES = 32;
const SLOT_PATH = /^pg_replslot\/[^/]+\/state$/;

export function isSlot(path: string): boolean {
  return SLOT_PATH.test(path);
}

/** The main data of the record. */
export function encodeFileMessage(file: DecodingFile): Buffer {
  return encodeLogicalMessage(PREFIX, encodeFile(file));
}

/** Undefined when it is another message. */
export function fileOfMessage(mainData: Buffer): DecodingFile | undefined {
  const message = logicalMessageOf(PREFIX, mainData);
  return message === undefined ? undefined : decodeFile(message);
}

export function encodeFile({ timelineId, path, bytes }: DecodingFile): Buffer {
  return Buffer.concat([Buffer.from(`${timelineId}${path}\0`), bytes]);
}

export function decodeFile(message: Buffer): DecodingFile {
  const end = message.indexOf(0, TIMELINE_BYTES);
  return {
    timelineId: message.toString('latin1', 0, TIMELINE_BYTES),
    path: message.toString('utf8', TIMELINE_BYTES, end),
    bytes: message.subarray(end + 1),
  };
}
