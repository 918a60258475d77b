/**
 * Preserves the replication slot and snapshot files of logical decoding by storing them in a branch's WAL. Postgres
 * does not WAL-log these files itself. A compute stores each file before Postgres relies on it
 * (compute/shim/wal/decoding.c), as a logical message (postgres/logical-message.ts) with the prefix "strata.file":
 *
 *   offset  size  field
 *        0    32  the file's timeline, in hex: a branch inherits its ancestors' history, but not their slots
 *       32        the path below the data directory, and a zero byte
 *                 the file's bytes; empty if the file was deleted
 *
 * Files that speed up a wake are stored in the same way when a compute stops, and branches inherit them: the list of
 * the pages in use (compute/pgdata/warm-pages.ts), and the relation caches (compute/pgdata/relation-caches.ts).
 */
import { encodeLogicalMessage, logicalMessageOf } from '../../postgres/logical-message.ts';

export interface DecodingFile {
  readonly timelineId: string;
  readonly path: string;
  readonly bytes: Buffer;
}

/**
 * The list of pages that were in use when the compute stopped, in the format of shim/pages/warm.c, deflated (RFC 1951).
 */
export const WARM_PAGES_PATH = 'warm-pages.deflated';
export const RELATION_CACHES_PATH = 'relation-caches.deflated';
export const RELATION_CACHES_STAMP_PATH = 'relation-caches.stamp';
/** The list of the stored unlogged relations (saved-unlogged.ts). */
export const UNLOGGED_PATH = 'unlogged-relations';
/** The files that a wake uses even without logical decoding. */
export const WAKE_PATHS = [WARM_PAGES_PATH, RELATION_CACHES_PATH, RELATION_CACHES_STAMP_PATH, UNLOGGED_PATH];

const PREFIX = 'strata.file';
const TIMELINE_BYTES = 32;
const SLOT_PATH = /^pg_replslot\/[^/]+\/state$/;

export function isSlot(path: string): boolean {
  return SLOT_PATH.test(path);
}

/** Returns the main data of the WAL record that stores a logical decoding file. */
export function encodeFileMessage(file: DecodingFile): Buffer {
  return encodeLogicalMessage(PREFIX, encodeFile(file));
}

/** Decodes a file from a logical message. Returns undefined for a message with another prefix. */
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
