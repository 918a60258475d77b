/**
 * Stores the files that logical decoding needs. Computes write slots and snapshots into the branch's WAL as messages
 * (api/files/decoding-files.ts). Postgres itself logs the tuple mappings of rewritten catalogs, as
 * xl_heap_rewrite_mapping (access/heapam_xlog.h, replayed by heap_xlog_logical_rewrite in rewriteheap.c):
 *
 *   offset  size  field
 *        0     4  mapped xid
 *        4     4  database, or 0
 *        8     4  relation
 *       16     8  file offset of the first mapping
 *       24     4  number of mappings
 *       32     8  LSN at which the rewrite began
 *       40        the mappings, 36 bytes each
 */
import { createHash } from 'node:crypto';
import { decodeFile, encodeFile, fileOfMessage, isSlot, WAKE_PATHS } from '../../api/files/decoding-files.ts';
import type { BasebackupFile } from '../../api/basebackup.ts';
import { type Lsn, lsnHigh, lsnLow, readLsn } from '../../postgres/lsn.ts';
import { restartLsnOf } from '../../postgres/wal/replication-slot.ts';
import { mainData, type WalRecord } from '../../postgres/wal/record.ts';
import { decodingFileKey, KEY_KIND, type Key, prefixRange } from '../key.ts';
import type { TimelineReader, TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeImage, encodeTombstone } from '../value.ts';
import { type Change, NO_CHANGES } from './change.ts';

const REWRITE_HEADER_BYTES = 40;
const MAPPING_BYTES = 36;
/**
 * The all-zero timeline ID that is stored with logical decoding's rewrite mapping files. They belong to no single
 * timeline, because a branch shares them with its ancestors.
 */
const NO_TIMELINE = '0'.repeat(32);

export function fileMessageChanges(record: WalRecord): readonly Change[] {
  const file = fileOfMessage(mainData(record));
  return file === undefined ? NO_CHANGES : [{ kind: 'decoding-file', offset: 0, ...file }];
}

export function rewriteChanges(record: WalRecord): readonly Change[] {
  const main = mainData(record);
  const hex = (value: number): string => value.toString(16);
  const [mappedXid, db, rel] = [0, 4, 8].map((at) => hex(main.readUInt32LE(at)));
  const startLsn = readLsn(main, 32);
  const start = [lsnHigh(startLsn), lsnLow(startLsn)].map((part) => hex(part).toUpperCase()).join('_');
  const path = `pg_logical/mappings/map-${db}-${rel}-${start}-${mappedXid}-${hex(record.xid)}`;
  const end = REWRITE_HEADER_BYTES + main.readUInt32LE(24) * MAPPING_BYTES;
  const bytes = main.subarray(REWRITE_HEADER_BYTES, end);
  return [{ kind: 'decoding-file', timelineId: NO_TIMELINE, path, offset: readLsn(main, 16), bytes }];
}

/** Stores a piece of a decoding file. A change without bytes deletes all pieces of the file. */
export function putDecodingFile(
  writer: TimelineWriter,
  { offset, ...file }: Extract<Change, { kind: 'decoding-file' }>,
  lsn: Lsn,
): void {
  const key = decodingKeyOf(file.path, offset);
  if (file.bytes.length > 0) return writer.put(key, lsn, encodeImage(encodeFile(file)));
  for (const [piece] of writer.scan(prefixRange(key.kind, key.spc, key.db, key.rel))) {
    writer.put(piece, lsn, encodeTombstone());
  }
}

export function decodingKeyOf(path: string, offset: number): Key {
  const hash = createHash('sha256').update(path).digest();
  return decodingFileKey(hash.readUInt32LE(0), hash.readUInt32LE(4), hash.readUInt32LE(8), offset);
}

/**
 * Returns the logical decoding files to include in a basebackup at `lsn`. Replication slots of ancestor timelines are
 * left out. The files that speed up a wake are stored as if they were logical decoding files, and are returned too. If
 * the timeline has no slot of its own, only those are returned.
 */
export function decodingFilesAt(reader: Pick<TimelineReader, 'scan'>, timelineId: string, lsn: Lsn): BasebackupFile[] {
  const pieces = reader.scan(prefixRange(KEY_KIND.decodingFile), lsn).map(([, value]) => decodeFile(value));
  const ours = pieces.filter((piece) => !isSlot(piece.path) || piece.timelineId === timelineId);
  const hasSlots = ours.some(({ path }) => isSlot(path));
  const wanted = hasSlots ? ours : ours.filter(({ path }) => WAKE_PATHS.includes(path));
  const files = new Map<string, Buffer[]>();
  for (const { path, bytes } of wanted) files.set(path, [...(files.get(path) ?? []), bytes]);
  return Array.from(files, ([path, parts]) => ({ path, bytes: Buffer.concat(parts) }));
}

/** The restart LSNs of the timeline's own replication slots. A slot that has lost its WAL has 0. */
export function slotLsnsAt(reader: Pick<TimelineReader, 'scan'>, timelineId: string, lsn: Lsn): Lsn[] {
  const slots = decodingFilesAt(reader, timelineId, lsn).filter(({ path }) => isSlot(path));
  return slots.map(({ bytes }) => restartLsnOf(bytes) ?? 0);
}
