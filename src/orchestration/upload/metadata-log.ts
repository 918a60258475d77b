/**
 * The format of the metadata in the object store. Each start of a control plane writes a *log* of its own:
 *
 *   metadata/<owner epoch>-<log number>-<sequence>     each number has 8 hex digits; the sequence counts from 0
 *
 * An entry of a scan has a copy (object-store/encryption/copies.ts).
 *
 * An object is sealed under the metadata key, which authenticates its content and its name. The content is:
 *
 *   offset  size
 *   0       4     "STMD"
 *   4       1     version, 1
 *   5       rest  gzip of the JSON of a `LogEntry`, in which a byte string is {"base64": "…"}
 */
import { promisify } from 'node:util';
import { gunzipSync, gzip } from 'node:zlib';
import { StrataError } from '../../base/errors.ts';
import type { RowChanges } from '../../control/metadata/changes/change-feed.ts';
import { seal, unseal } from '../../object-store/encryption/cipher.ts';
import { originalName } from '../../object-store/encryption/copies.ts';
import { type CallOptions, listAll, type ObjectStore } from '../../object-store/object-store.ts';
import { epochToHex } from '../../object-store/ownership.ts';
import type { HostState } from './host-state.ts';

export interface LogEntry extends RowChanges {
  readonly atMs: number;
  /**
   * The entries from this sequence number up to this entry contain everything. Absent until the log's first scan has
   * ended.
   */
  readonly firstSequence?: number;
  /** Present in the first entry of a scan, and after a change. */
  readonly host?: HostState;
}

export interface EntryId {
  readonly ownerEpoch: number;
  readonly logNumber: number;
  readonly sequence: number;
}

const PREFIX = 'metadata/';
const HEADER = Buffer.from('STMD\x01', 'latin1');

/** Later entries have greater names. */
export function entryName({ ownerEpoch, logNumber, sequence }: EntryId): string {
  return PREFIX + [ownerEpoch, logNumber, sequence].map(epochToHex).join('-');
}

/** Lists the names of all entries and their copies. */
export function listLogObjects(store: ObjectStore, options?: CallOptions): Promise<string[]> {
  return Array.fromAsync(listAll(store, PREFIX, options), ({ name }) => name);
}

/** Lists the entries of all logs, oldest first. */
export async function listEntries(store: ObjectStore, options?: CallOptions): Promise<EntryId[]> {
  const ids: EntryId[] = [];
  for (const name of new Set((await listLogObjects(store, options)).map(originalName))) {
    const parts = name.slice(PREFIX.length).split('-');
    const [ownerEpoch = 0, logNumber = 0, sequence = 0] = parts.map((part) => Number.parseInt(part, 16));
    const id = { ownerEpoch, logNumber, sequence };
    if (entryName(id) === name) ids.push(id);
  }
  return ids;
}

export async function encodeEntry(key: string, name: string, entry: LogEntry): Promise<Buffer> {
  const json = JSON.stringify(entry, function (this: Record<string, unknown>, field, value: unknown) {
    const original = this[field]; // `value` is the result of a buffer's `toJSON`.
    return original instanceof Uint8Array ? { base64: Buffer.from(original).toString('base64') } : value;
  });
  return seal(key, name, Buffer.concat([HEADER, await promisify(gzip)(json)]));
}

export function decodeEntry(key: string, name: string, sealed: Buffer): LogEntry {
  const bytes = unseal(key, name, sealed);
  if (!bytes.subarray(0, HEADER.length).equals(HEADER)) {
    throw new StrataError('conflict', `${name} has format version ${bytes[4]}: use the release that wrote it`);
  }
  const json = gunzipSync(bytes.subarray(HEADER.length)).toString();
  return JSON.parse(json, (_field, value: { base64?: string } | null) =>
    value?.base64 === undefined ? value : Buffer.from(value.base64, 'base64'),
  ) as LogEntry;
}
