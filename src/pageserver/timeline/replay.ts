/**
 * Applies a layer's stored changes to pages. A change is either a WAL record to redo, or a derived change: an effect of
 * a record on a page that the record does not reference.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { decodeWalRecordAt, type WalRecord } from '../../postgres/wal/record.ts';
import { applyDerived } from '../redo/derived.ts';
import { applyRecord } from '../redo/redo.ts';
import { decodeValue, RECORD_HEADER_BYTES, VALUE_KIND } from '../value.ts';

/**
 * Cached views of the buffer that held the last replayed WAL record. Consecutive records usually share a buffer, and
 * creating a view costs as much as decoding a record.
 */
let memory: Memory = makeMemory(new ArrayBuffer(0));

/** Records up to this size are replayed from a copy. That is cheaper than creating the views that decoding needs. */
const COPIED_BYTES_MAX = 2048;
const copy = Buffer.alloc(RECORD_HEADER_BYTES + COPIED_BYTES_MAX);
const copyView = new DataView(copy.buffer, copy.byteOffset + RECORD_HEADER_BYTES, COPIED_BYTES_MAX);
/** The view of the copied record, for each length that has occurred. */
const copyOfLength = Array.from<Buffer | undefined>({ length: COPIED_BYTES_MAX + 1 });

interface Memory {
  readonly buffer: ArrayBufferLike;
  readonly bytes: Buffer;
  readonly view: DataView;
}

/** Applies one stored WAL record or derived change to a page (the `Replay` type of read.ts). */
export function replayValue(page: Buffer, value: Buffer, lsn: Lsn, pgVersion: PgVersion): void {
  const kind = value[0];
  if (kind === VALUE_KIND.record || kind === VALUE_KIND.initRecord) {
    applyRecord(page, transientRecordOf(value, lsn), value[1]!, pgVersion);
    return;
  }
  const change = decodeValue(value);
  if (change.kind !== 'derived') throw new Error(`cannot replay a value of kind ${change.kind}`);
  applyDerived(page, change.subtype, change.payload);
}

/** Like `recordOf`, but the result is valid only until the next call. */
function transientRecordOf(value: Buffer, lsn: Lsn): WalRecord {
  const length = value.length - RECORD_HEADER_BYTES;
  if (length < 0 || length > COPIED_BYTES_MAX) return recordOf(value, lsn);
  copy.set(value);
  const bytes = (copyOfLength[length] ??= copy.subarray(RECORD_HEADER_BYTES, value.length));
  return decodeWalRecordAt(bytes, copyView, 0, length, copy.readUIntLE(2, 6), lsn);
}

/** Decodes a stored record without allocating views, because a page may have hundreds of records. */
export function recordOf(value: Buffer, lsn: Lsn): WalRecord {
  const length = value.length - RECORD_HEADER_BYTES;
  const { bytes, view } = memoryOf(value);
  const startLsn = length < 0 ? 0 : value.readUIntLE(2, 6);
  return decodeWalRecordAt(bytes, view, value.byteOffset + RECORD_HEADER_BYTES, length, startLsn, lsn);
}

/**
 * Returns a Buffer and a DataView over the whole ArrayBuffer that contains the given value. The last result is cached.
 */
function memoryOf({ buffer }: Buffer): Memory {
  if (memory.buffer !== buffer) memory = makeMemory(buffer);
  return memory;
}

function makeMemory(buffer: ArrayBufferLike): Memory {
  return { buffer, bytes: Buffer.from(buffer), view: new DataView(buffer) };
}
