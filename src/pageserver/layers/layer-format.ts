/**
 * The format of layer files, which are immutable, sorted pieces of a timeline's history.
 *
 * A *delta* layer holds every value (value.ts) within its key range and LSN range. An *image* layer holds an image of
 * every key in its key range that exists at one LSN; a key in the range that it lacks does not exist at that LSN. Both
 * use the same format. Integers are little-endian unless noted.
 *
 *   header    16 bytes: "STRATALY", u16 version (3), u8 kind (1 delta, 2 image), 5 zero bytes
 *   blocks    value blocks and key blocks (block.ts), contiguous and in any order
 *   index     one block
 *   footer    128 bytes
 *
 * Entries are split into two sections, each with its own value blocks and key blocks. *newest* may hold a page's last
 * entry, if that entry is an image. *history* holds everything else. Most reads want the newest image of a page and of
 * its neighbours, so these are stored together and can be read without searching the history. A page's entry in newest
 * comes after all its entries in history.
 *
 * Value block: concatenated values with no separators. A value is never split. A block is closed at its target size (16
 * to 64 KiB, chosen by the writer) or earlier, so a large value makes a large block. A section's value blocks are
 * numbered from 0, in file order.
 *
 * Key block: lists entries and the locations of their values. A section's entries are sorted by key and then by LSN,
 * across all its key blocks. Entries with equal key and LSN stay in insertion order.
 *
 *   u32  entry count
 *   u32  number of the value block that holds the first entry's value
 *   u32  offset of that value in its block
 *   then for each entry:
 *     u8      number of leading key bytes (key.ts) shared with the previous entry, 0 to 18; 0 for the first entry
 *     …       the remaining key bytes
 *     varint  LSN minus the previous entry's LSN if all 18 bytes are shared; else minus the layer's first LSN
 *     varint  0: the value follows the previous value (first entry: it is at the position given above)
 *             n: the value is at offset 0 of the value block n blocks later
 *     varint  length of the value
 *     u8      kind of the value, a copy of its first byte
 *
 * Varint: 7 bits per byte, least significant first, with the top bit set on all but the last byte. Values are below
 * 2^53.
 *
 * Index block, first for history and then for newest (stored lengths include the block header):
 *   u32  key block count, then for each: first key (18 bytes), u64 first LSN, u64 newest LSN of its entries,
 *        u48 file offset, u32 stored length
 *   u32  value block count, then for each: u48 file offset, u32 stored length
 *
 * Footer:
 *   offset  size  field
 *        0     4  CRC32C of the other 124 bytes
 *        4     2  version (3)
 *        6     1  kind
 *        7     1  zero
 *        8    16  timeline ID
 *       24    18  first key of the range, big-endian as in key.ts
 *       42    18  end of the key range (exclusive)
 *       60     4  length of the index block, including its header
 *       64     8  first LSN of the range
 *       72     8  end of the LSN range (exclusive); first LSN + 1 for an image layer
 *       80     8  file offset of the index block
 *       88     8  entry count
 *       96     8  total bytes of all values before compression
 *      104    16  zero
 *      120     8  "STRATALY"
 *
 * File name: `<first key>-<end key>__<first LSN>-<end LSN>` for a delta layer, and `<first key>-<end key>__<LSN>` for
 * an image layer. Keys have 36 hex digits and LSNs have 16. A layer built from other layers may cover the same ranges
 * as one of them, so it gets the suffix `.<revision>`, with a revision above theirs. The footer is authoritative; the
 * name is for people and listings.
 *
 * A file is written under a name that ends in `.partial`, fsynced and renamed. It takes effect only once the timeline's
 * index (timeline-index.ts) references it.
 */

import { join } from 'node:path';
import { crc32c } from '../../base/crc32c.ts';
import { lsnToHex, readLsn, writeLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { decodeKey, formatKey, KEY_SIZE_BYTES, writeKey } from '../key.ts';
import type { Key } from '../key.ts';
import { LayerCorruptError } from './block.ts';
import { KeyBlock, KeyColumns } from './key-block.ts';

export const LAYER_MAGIC = 'STRATALY';
export const LAYER_VERSION = 3;
export const LAYER_HEADER_BYTES = 16;
export const LAYER_FOOTER_BYTES = 128;

export type LayerKind = 'delta' | 'image';
const KIND_CODE = { delta: 1, image: 2 } as const;

/** The metadata of a layer that is available without opening its file. */
export interface LayerDescription {
  readonly kind: LayerKind;
  readonly keyStart: Key;
  readonly keyEnd: Key;
  readonly lsnStart: Lsn;
  readonly lsnEnd: Lsn;
  readonly sizeBytes: number;
  /** Distinguishes layers that have the same key range and LSN range. Defaults to 0. */
  readonly revision?: number;
}

export interface LayerFooter {
  readonly kind: LayerKind;
  readonly timelineId: string;
  readonly keyStart: Key;
  readonly keyEnd: Key;
  readonly lsnStart: Lsn;
  readonly lsnEnd: Lsn;
  readonly indexOffset: number;
  readonly indexLength: number;
  readonly entryCount: number;
  readonly valueBytes: number;
}

export interface BlockLocation {
  readonly offset: number;
  readonly length: number;
}

export interface KeyBlockLocation extends BlockLocation {
  readonly firstKey: Key;
  readonly firstLsn: Lsn;
  /** The highest LSN of any entry in this key block of a layer file. */
  readonly newestLsn: Lsn;
}

/** The decoded index of one section of a layer file (`history` or `newest`), stored as one array per field. */
export interface SectionIndex {
  readonly firstKeys: KeyColumns;
  readonly firstLsns: Float64Array;
  readonly newestLsns: Float64Array;
  readonly keyBlockOffsets: Float64Array;
  readonly keyBlockLengths: Uint32Array;
  readonly valueBlockOffsets: Float64Array;
  readonly valueBlockLengths: Uint32Array;
}

export interface LayerIndex {
  readonly history: SectionIndex;
  readonly newest: SectionIndex;
}

export function layerFileName(
  layer: Pick<LayerDescription, 'kind' | 'keyStart' | 'keyEnd' | 'lsnStart' | 'lsnEnd' | 'revision'>,
): string {
  const lsns =
    layer.kind === 'image' ? lsnToHex(layer.lsnStart) : `${lsnToHex(layer.lsnStart)}-${lsnToHex(layer.lsnEnd)}`;
  const revision = layer.revision === undefined || layer.revision === 0 ? '' : `.${layer.revision}`;
  return `${formatKey(layer.keyStart)}-${formatKey(layer.keyEnd)}__${lsns}${revision}`;
}

export function layerPath(directory: string, layer: LayerDescription): string {
  return join(directory, layerFileName(layer));
}

export function encodeHeader(kind: LayerKind): Buffer {
  const bytes = Buffer.alloc(LAYER_HEADER_BYTES);
  bytes.write(LAYER_MAGIC, 0, 'latin1');
  bytes.writeUInt16LE(LAYER_VERSION, 8);
  bytes[10] = KIND_CODE[kind];
  return bytes;
}

export function encodeFooter(footer: LayerFooter): Buffer {
  const bytes = Buffer.alloc(LAYER_FOOTER_BYTES);
  bytes.writeUInt16LE(LAYER_VERSION, 4);
  bytes[6] = KIND_CODE[footer.kind];
  bytes.write(footer.timelineId, 8, 16, 'hex');
  writeKey(footer.keyStart, bytes, 24);
  writeKey(footer.keyEnd, bytes, 42);
  bytes.writeUInt32LE(footer.indexLength, 60);
  writeLsn(bytes, footer.lsnStart, 64);
  writeLsn(bytes, footer.lsnEnd, 72);
  writeLsn(bytes, footer.indexOffset, 80);
  writeLsn(bytes, footer.entryCount, 88);
  writeLsn(bytes, footer.valueBytes, 96);
  bytes.write(LAYER_MAGIC, 120, 'latin1');
  bytes.writeUInt32LE(crc32c(bytes, 4), 0);
  return bytes;
}

/** Decodes and verifies a footer. `bytes` are the last 128 bytes of `file`, and start at `offset`. */
export function decodeFooter(bytes: Buffer, file: string, offset: number): LayerFooter {
  const damaged = (reason: string): LayerCorruptError => new LayerCorruptError(file, offset, reason);
  if (bytes.length !== LAYER_FOOTER_BYTES) throw damaged(`footer has ${bytes.length} bytes, expected 128`);
  if (bytes.toString('latin1', 120) !== LAYER_MAGIC) throw damaged('file does not end with a layer footer');
  const checksum = crc32c(bytes, 4);
  if (checksum !== bytes.readUInt32LE(0)) {
    throw damaged(`footer checksum is ${checksum}, but the stored checksum is ${bytes.readUInt32LE(0)}`);
  }
  const version = bytes.readUInt16LE(4);
  if (version !== LAYER_VERSION) {
    throw damaged(`unsupported layer format version ${version}, expected ${LAYER_VERSION}`);
  }
  const kind = bytes[6] === KIND_CODE.delta ? 'delta' : bytes[6] === KIND_CODE.image ? 'image' : undefined;
  if (kind === undefined) throw damaged(`unknown layer kind ${bytes[6]}`);
  return {
    kind,
    timelineId: bytes.toString('hex', 8, 24),
    keyStart: decodeKey(bytes, 24),
    keyEnd: decodeKey(bytes, 42),
    indexLength: bytes.readUInt32LE(60),
    lsnStart: readLsn(bytes, 64),
    lsnEnd: readLsn(bytes, 72),
    indexOffset: readLsn(bytes, 80),
    entryCount: readLsn(bytes, 88),
    valueBytes: readLsn(bytes, 96),
  };
}

const KEY_BLOCK_ITEM_BYTES = KEY_SIZE_BYTES + 8 + 8 + 6 + 4;
const VALUE_BLOCK_ITEM_BYTES = 6 + 4;

/** The locations of the blocks of one section of a layer file, as stored in the file's index block. */
export interface SectionLocations {
  readonly keyBlocks: readonly KeyBlockLocation[];
  readonly valueBlocks: readonly BlockLocation[];
}

export function encodeIndex(history: SectionLocations, newest: SectionLocations): Buffer {
  return Buffer.concat([encodeSection(history), encodeSection(newest)]);
}

function encodeSection({ keyBlocks, valueBlocks }: SectionLocations): Buffer {
  const bytes = Buffer.allocUnsafe(
    8 + keyBlocks.length * KEY_BLOCK_ITEM_BYTES + valueBlocks.length * VALUE_BLOCK_ITEM_BYTES,
  );
  let at = bytes.writeUInt32LE(keyBlocks.length, 0);
  for (const block of keyBlocks) {
    writeKey(block.firstKey, bytes, at);
    writeLsn(bytes, block.firstLsn, at + 18);
    writeLsn(bytes, block.newestLsn, at + 26);
    bytes.writeUIntLE(block.offset, at + 34, 6);
    at = bytes.writeUInt32LE(block.length, at + 40);
  }
  at = bytes.writeUInt32LE(valueBlocks.length, at);
  for (const block of valueBlocks) {
    bytes.writeUIntLE(block.offset, at, 6);
    at = bytes.writeUInt32LE(block.length, at + 6);
  }
  return bytes;
}

/** Decodes an index block. `file` and `offset` are used only in error messages. */
export function decodeIndex(bytes: Buffer, file: string, offset: number): LayerIndex {
  const history = decodeSection(bytes, 0);
  const newest = history === undefined ? undefined : decodeSection(bytes, history.end);
  if (history === undefined || newest === undefined || newest.end !== bytes.length) {
    throw new LayerCorruptError(file, offset, `index of ${bytes.length} bytes does not match its block count`);
  }
  return { history: history.index, newest: newest.index };
}

/**
 * Decodes the index section at `start`, and returns it with its end offset. Returns undefined if `bytes` is too short.
 */
function decodeSection(bytes: Buffer, start: number): { index: SectionIndex; end: number } | undefined {
  if (bytes.length < start + 4) return undefined;
  const keyBlockCount = bytes.readUInt32LE(start);
  const valuesAt = start + 4 + keyBlockCount * KEY_BLOCK_ITEM_BYTES;
  if (bytes.length < valuesAt + 4) return undefined;
  const valueBlockCount = bytes.readUInt32LE(valuesAt);
  const end = valuesAt + 4 + valueBlockCount * VALUE_BLOCK_ITEM_BYTES;
  if (bytes.length < end) return undefined;
  const index: SectionIndex = {
    firstKeys: new KeyColumns(keyBlockCount),
    firstLsns: new Float64Array(keyBlockCount),
    newestLsns: new Float64Array(keyBlockCount),
    keyBlockOffsets: new Float64Array(keyBlockCount),
    keyBlockLengths: new Uint32Array(keyBlockCount),
    valueBlockOffsets: new Float64Array(valueBlockCount),
    valueBlockLengths: new Uint32Array(valueBlockCount),
  };
  for (let i = 0, at = start + 4; i < keyBlockCount; i++, at += KEY_BLOCK_ITEM_BYTES) {
    index.firstKeys.decode(i, bytes, at);
    index.firstLsns[i] = readLsn(bytes, at + 18);
    index.newestLsns[i] = readLsn(bytes, at + 26);
    index.keyBlockOffsets[i] = bytes.readUIntLE(at + 34, 6);
    index.keyBlockLengths[i] = bytes.readUInt32LE(at + 40);
  }
  for (let i = 0, at = valuesAt + 4; i < valueBlockCount; i++, at += VALUE_BLOCK_ITEM_BYTES) {
    index.valueBlockOffsets[i] = bytes.readUIntLE(at, 6);
    index.valueBlockLengths[i] = bytes.readUInt32LE(at + 6);
  }
  return { index, end };
}

/** Decodes a key block's content. `file` and `offset` are used only in error messages. */
export function decodeKeyBlock(bytes: Buffer, layerLsnStart: Lsn, file: string, offset: number): KeyBlock {
  try {
    return new KeyBlock(bytes, layerLsnStart);
  } catch (error) {
    throw new LayerCorruptError(file, offset, `key block: ${(error as Error).message}`);
  }
}
