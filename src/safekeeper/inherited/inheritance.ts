/**
 * Records which WAL of the object store's earlier owners belongs to the current owner's history. An earlier owner may
 * upload more at any time, with other content for the same LSNs, so readers ignore all that is not recorded here.
 *
 *   wal-inherited/<owner epoch>        8 hex digits
 *
 *   offset  size  field
 *        0     8  magic "STRATAWI"
 *        8     4  version, u32 little-endian: 1
 *       12     n  JSON: Inheritance
 *     12+n     4  CRC32C of all preceding bytes, u32
 *
 * A recovery writes the object once, before its epoch has any WAL. It covers all earlier epochs. An epoch without the
 * object, such as that of a restored backup, has inherited nothing.
 */
import { crc32c } from '../../base/crc32c.ts';
import { isObjectError, type ObjectStore, ObjectStoreError } from '../../object-store/object-store.ts';
import { epochToHex } from '../../object-store/ownership.ts';
import type { Lsn } from '../../postgres/lsn.ts';

export interface InheritedWal {
  /** By owner epoch, the LSN before which the WAL of that epoch counts. */
  readonly endLsns: Readonly<Record<number, Lsn>>;
  /** The time before which the recovery found all commits, for a recovery that has to repeat it. */
  readonly completeAtMs: number | undefined;
}

/** By timeline ID. */
export type Inheritance = Readonly<Record<string, InheritedWal>>;

export const INHERITANCE_PREFIX = 'wal-inherited/';

const MAGIC = Buffer.from('STRATAWI');
const VERSION = 1;
const FIXED_BYTES = 12;
const CRC_BYTES = 4;

export async function writeInheritance(store: ObjectStore, epoch: number, inheritance: Inheritance): Promise<void> {
  const payload = Buffer.from(JSON.stringify(inheritance));
  const object = Buffer.concat([Buffer.alloc(FIXED_BYTES), payload, Buffer.alloc(CRC_BYTES)]);
  MAGIC.copy(object);
  object.writeUInt32LE(VERSION, 8);
  object.writeUInt32LE(crc32c(object, 0, object.length - CRC_BYTES), object.length - CRC_BYTES);
  await store.put(INHERITANCE_PREFIX + epochToHex(epoch), object);
}

export async function readInheritance(store: ObjectStore, epoch: number): Promise<Inheritance> {
  if (epoch === 0) return {};
  const name = INHERITANCE_PREFIX + epochToHex(epoch);
  let object: Buffer;
  try {
    object = await store.get(name);
  } catch (error) {
    if (isObjectError(error, 'not-found')) return {};
    throw error;
  }
  const end = object.length - CRC_BYTES;
  if (end < FIXED_BYTES || !object.subarray(0, 8).equals(MAGIC) || object.readUInt32LE(end) !== crc32c(object, 0, end))
    throw new ObjectStoreError('damaged', `${name} is corrupt: restore it from a copy of the object store`);
  const version = object.readUInt32LE(8);
  if (version !== VERSION) throw new ObjectStoreError('rejected', `${name} has version ${version}: upgrade Strata`);
  return JSON.parse(object.toString('utf8', FIXED_BYTES, end)) as Inheritance;
}
