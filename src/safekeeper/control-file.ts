/**
 * A timeline's control file holds its identity and its durable acceptor state. It is small, and is replaced atomically.
 *
 *   offset  size  field
 *        0     8  magic "STRATASK"
 *        8     4  version, u32 little-endian: 3
 *       12     4  length n of the payload, u32
 *       16     n  payload, JSON: ControlFile
 *     16+n     4  CRC32C of bytes 0 to 16+n, u32
 *
 * Version 1 had no generation, and is read as generation 0. Version 2 had no configuration, and is read as
 * configuration version 0.
 *
 * The file is written to `control.partial`, fsynced and renamed to `control`, and then the directory is fsynced. A
 * directory with neither `control` nor a flush mark is a timeline whose creation never finished. The tombstone of a
 * deleted timeline is also a control file, and is never removed.
 */
import { join } from 'node:path';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { crc32c } from '../base/crc32c.ts';
import { readDecoded, replaceFile } from '../base/disk/durable-file.ts';
import type { AcceptorState } from '../consensus/acceptor.ts';
import { type Configuration, NO_CONFIGURATION } from '../consensus/configuration.ts';

export type ControlFile =
  | { readonly kind: 'timeline'; readonly identity: TimelineIdentity; readonly acceptor: AcceptorState }
  | { readonly kind: 'deleted'; readonly tenantId: string; readonly timelineId: string }
  /** The safekeeper's own control file, next to the tenant directories. It holds the newest known configuration. */
  | { readonly kind: 'safekeeper'; readonly configuration: Configuration }
  | EpochRecord;

/** The disk's epoch, a number that reveals an old copy of the disk (disk-epoch.ts). */
export interface EpochRecord {
  readonly kind: 'epoch';
  readonly epoch: number;
  /** The disk epoch that the object store is known to have. Present only in the copy of this file in /dev/shm. */
  readonly uploadedEpoch?: number;
  /** The data directory that the epoch belongs to. Present only in the copy of this file in /dev/shm. */
  readonly dataDir?: string;
}

export const CONTROL_FILE_NAME = 'control';

const MAGIC = Buffer.from('STRATASK');
const VERSION = 3;
const OLDEST_VERSION = 1;
const HEADER_BYTES = 16;
const CRC_BYTES = 4;

export function encodeControlFile(control: ControlFile): Buffer {
  const payload = Buffer.from(JSON.stringify(control));
  const file = Buffer.alloc(HEADER_BYTES + payload.length + CRC_BYTES);
  MAGIC.copy(file);
  file.writeUInt32LE(VERSION, 8);
  file.writeUInt32LE(payload.length, 12);
  payload.copy(file, HEADER_BYTES);
  file.writeUInt32LE(crc32c(file, 0, HEADER_BYTES + payload.length), HEADER_BYTES + payload.length);
  return file;
}

/** Decodes a control file. Throws an Error that describes the defect if the bytes are invalid. */
export function decodeControlFile(file: Buffer): ControlFile {
  if (file.length < HEADER_BYTES + CRC_BYTES || !file.subarray(0, MAGIC.length).equals(MAGIC)) {
    throw new Error(`file of ${file.length} bytes is not a safekeeper control file`);
  }
  const version = file.readUInt32LE(8);
  if (version < OLDEST_VERSION || version > VERSION)
    throw new Error(`control file has version ${version}, expected ${VERSION}`);
  const end = HEADER_BYTES + file.readUInt32LE(12);
  if (end + CRC_BYTES !== file.length)
    throw new Error(`control file has ${file.length} bytes, but its header specifies ${end + CRC_BYTES}`);
  const stored = file.readUInt32LE(end);
  const computed = crc32c(file, 0, end);
  if (stored !== computed) {
    throw new Error(`control file has CRC ${stored.toString(16)}, but the computed CRC is ${computed.toString(16)}`);
  }
  const control = JSON.parse(file.toString('utf8', HEADER_BYTES, end)) as ControlFile;
  if (control.kind !== 'timeline') return control;
  const acceptor: Partial<AcceptorState> = control.acceptor;
  const { generation = 0, configuration = NO_CONFIGURATION } = acceptor;
  return { ...control, acceptor: { ...control.acceptor, generation, configuration } };
}

/** Replaces the control file durably. If this rejects, the disk may hold either the old or the new content. */
export async function writeControlFile(directory: string, control: ControlFile): Promise<void> {
  await replaceFile(join(directory, CONTROL_FILE_NAME), encodeControlFile(control));
}

/** Returns undefined if the directory has no control file. */
export async function readControlFile(directory: string): Promise<ControlFile | undefined> {
  return readDecoded(join(directory, CONTROL_FILE_NAME), decodeControlFile);
}
