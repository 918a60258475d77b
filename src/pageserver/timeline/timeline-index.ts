/**
 * A timeline's index is the file that holds its metadata and lists its layers. A layer that it does not list is not
 * part of the timeline.
 *
 *   line 1   `strata-timeline-index 1 <length of the rest in bytes> <CRC32C of the rest, 8 hex digits>`
 *   rest     JSON: TimelineIndex, with LSNs as 16 hex digits, and each layer as [file name, size in bytes]
 *
 * The file is replaced atomically: a temporary file is written, fsynced and renamed, and then the directory is fsynced.
 * A crash leaves either the old or the new index. Unlisted layer files are left from an unfinished flush, and are
 * removed at startup.
 *
 * Invariant: the listed layers, plus the ancestor's history up to ancestor.lsn, can serve every LSN from the horizon to
 * diskConsistentLsn. Without a horizon, the range starts at ancestor.lsn, or at startLsn for a root timeline. Later WAL
 * must be fetched again from the safekeepers.
 *
 * A major upgrade creates a timeline whose pgVersion differs from its ancestor's, and whose startLsn lies beyond
 * ancestor.lsn. No WAL covers that gap. The timeline's first delta layers cover it, with all their values at startLsn
 * (import/upgrade.ts).
 */

import { crc32c } from '../../base/crc32c.ts';
import { StrataError } from '../../base/errors.ts';
import { lsnFromHex, lsnToHex } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { toPgVersion } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { decodeKey } from '../key.ts';
import { layerFileName } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import type { Horizon } from './retention.ts';

export const TIMELINE_INDEX_NAME = 'index';
const MAGIC = 'strata-timeline-index';
const VERSION = 1;

export interface TimelineIndex {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly pgVersion: PgVersion;
  readonly ancestor: { readonly timelineId: string; readonly lsn: Lsn } | undefined;
  /**
   * The LSN at which the timeline's own WAL starts. For a branch, this is `ancestor.lsn`. After an import or a major
   * upgrade, it is the end of the new Postgres cluster's last WAL record.
   */
  readonly startLsn: Lsn;
  /** Start of the record that ends at startLsn. */
  readonly startRecordLsn: Lsn;
  readonly diskConsistentLsn: Lsn;
  /** Start of the record that ends at diskConsistentLsn. */
  readonly diskConsistentRecordLsn: Lsn;
  /**
   * The garbage collection horizon. History below it is unreadable, except at branch points and leased LSNs
   * (retention.ts).
   */
  readonly horizon?: Horizon | undefined;
  /**
   * Marks the timeline as deleted. It is set before any file is removed, and the timeline then no longer exists,
   * whatever files remain.
   */
  readonly isDeleted: boolean;
  readonly layers: readonly LayerDescription[];
}

/**
 * Returns the LSN after which the timeline stores its own values: its branch point, or `startLsn` if it has no
 * ancestor. It is below `startLsn` only for a timeline created by a major upgrade.
 */
export function branchLsnOf({ ancestor, startLsn }: TimelineIndex): Lsn {
  return ancestor?.lsn ?? startLsn;
}

/**
 * Returns the LSN of the timeline's oldest WAL that is still needed, either for the retained history or by a
 * replication slot.
 */
export function oldestWalLsnOf({ horizon, startLsn }: TimelineIndex): Lsn {
  return horizon?.slotLsn ?? horizon?.lsn ?? startLsn;
}

interface HorizonJson {
  lsn: string;
  timeMs: number;
  slotLsn?: string;
}

/** The JSON form of a timeline's index file. remote/remote-index.ts uses it too. */
export interface TimelineIndexJson {
  tenantId: string;
  timelineId: string;
  pgVersion: number;
  ancestor: { timelineId: string; lsn: string } | null;
  startLsn: string;
  startRecordLsn: string;
  diskConsistentLsn: string;
  diskConsistentRecordLsn: string;
  horizon?: HorizonJson;
  isDeleted: boolean;
  layers: [string, number][];
}

export function encodeTimelineIndex(index: TimelineIndex): Buffer {
  return encodeChecked(MAGIC, VERSION, timelineIndexToJson(index));
}

/** Decodes an index file. Throws `internal` with the file name if it is corrupt or has an unknown version. */
export function decodeTimelineIndex(bytes: Buffer, file: string): TimelineIndex {
  const damaged = (reason: string): StrataError =>
    new StrataError('internal', `timeline index ${file} is corrupt: ${reason}`);
  return decodeChecked(bytes, MAGIC, VERSION, damaged, (json) =>
    timelineIndexFromJson(json as TimelineIndexJson, damaged),
  );
}

export function timelineIndexToJson(index: TimelineIndex): TimelineIndexJson {
  const { ancestor, horizon } = index;
  return {
    tenantId: index.tenantId,
    timelineId: index.timelineId,
    pgVersion: index.pgVersion,
    ancestor: ancestor === undefined ? null : { timelineId: ancestor.timelineId, lsn: lsnToHex(ancestor.lsn) },
    startLsn: lsnToHex(index.startLsn),
    startRecordLsn: lsnToHex(index.startRecordLsn),
    diskConsistentLsn: lsnToHex(index.diskConsistentLsn),
    diskConsistentRecordLsn: lsnToHex(index.diskConsistentRecordLsn),
    ...(horizon === undefined ? {} : { horizon: horizonToJson(horizon) }),
    isDeleted: index.isDeleted,
    layers: index.layers.map((layer) => [layerFileName(layer), layer.sizeBytes]),
  };
}

/** Encodes JSON after a header line with its magic string, version, length and CRC32C. */
export function encodeChecked(magic: string, version: number, json: unknown): Buffer {
  const rest = Buffer.from(`${JSON.stringify(json)}\n`);
  const checksum = crc32c(rest).toString(16).padStart(8, '0');
  return Buffer.concat([Buffer.from(`${magic} ${version} ${rest.length} ${checksum}\n`), rest]);
}

/**
 * Checks the header line and checksum of bytes that `encodeChecked` produced, and passes their JSON to `read`. If the
 * check or `read` fails, throws the error that `damaged` builds.
 */
export function decodeChecked<T>(
  bytes: Buffer,
  magic: string,
  version: number,
  damaged: (reason: string) => StrataError,
  read: (json: unknown) => T,
): T {
  const lineEnd = bytes.indexOf(0x0a);
  const head = /^([a-z-]+) (\d+) (\d+) ([0-9a-f]{8})$/.exec(bytes.toString('latin1', 0, Math.max(0, lineEnd)));
  if (head === null || head[1] !== magic) throw damaged('it does not begin with an index header');
  if (Number(head[2]) !== version) throw damaged(`unknown format version ${head[2]}`);
  const rest = bytes.subarray(lineEnd + 1);
  if (rest.length !== Number(head[3]))
    throw damaged(`it has ${rest.length} bytes, but its first line specifies ${head[3]}`);
  const checksum = crc32c(rest);
  if (checksum !== parseInt(head[4]!, 16)) throw damaged(`checksum is ${checksum.toString(16)}, not ${head[4]}`);
  try {
    return read(JSON.parse(rest.toString('utf8')));
  } catch (error) {
    if (error instanceof StrataError) throw error;
    throw damaged(`its contents are invalid: ${(error as Error).message}`);
  }
}

export function timelineIndexFromJson(
  json: TimelineIndexJson,
  damaged: (reason: string) => StrataError,
): TimelineIndex {
  return {
    tenantId: json.tenantId,
    timelineId: json.timelineId,
    pgVersion: toPgVersion(json.pgVersion),
    ancestor:
      json.ancestor === null ? undefined : { timelineId: json.ancestor.timelineId, lsn: lsnFromHex(json.ancestor.lsn) },
    startLsn: lsnFromHex(json.startLsn),
    startRecordLsn: lsnFromHex(json.startRecordLsn),
    diskConsistentLsn: lsnFromHex(json.diskConsistentLsn),
    diskConsistentRecordLsn: lsnFromHex(json.diskConsistentRecordLsn),
    ...(json.horizon === undefined ? {} : { horizon: horizonFromJson(json.horizon) }),
    isDeleted: json.isDeleted,
    layers: json.layers.map(([name, sizeBytes]) => parseLayer(name, sizeBytes, damaged)),
  };
}

function horizonToJson({ lsn, timeMs, slotLsn }: Horizon): HorizonJson {
  return { lsn: lsnToHex(lsn), timeMs, ...(slotLsn === undefined ? {} : { slotLsn: lsnToHex(slotLsn) }) };
}

function horizonFromJson({ lsn, timeMs, slotLsn }: HorizonJson): Horizon {
  return { lsn: lsnFromHex(lsn), timeMs, ...(slotLsn === undefined ? {} : { slotLsn: lsnFromHex(slotLsn) }) };
}

const LAYER_NAME = /^([0-9a-f]{36})-([0-9a-f]{36})__([0-9A-F]{16})(?:-([0-9A-F]{16}))?(?:\.(\d+))?$/;

/** Parses a layer file name into a layer description. */
export function parseLayer(
  name: string,
  sizeBytes: number,
  damaged: (reason: string) => StrataError,
): LayerDescription {
  const match = LAYER_NAME.exec(name);
  if (match === null) throw damaged(`"${name}" is not a valid layer name`);
  const lsnStart = lsnFromHex(match[3]!);
  return {
    kind: match[4] === undefined ? 'image' : 'delta',
    keyStart: decodeKey(Buffer.from(match[1]!, 'hex')),
    keyEnd: decodeKey(Buffer.from(match[2]!, 'hex')),
    lsnStart,
    lsnEnd: match[4] === undefined ? lsnStart + 1 : lsnFromHex(match[4]),
    sizeBytes,
    ...(match[5] === undefined ? {} : { revision: Number(match[5]) }),
  };
}
