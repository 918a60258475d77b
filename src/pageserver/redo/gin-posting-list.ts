/**
 * GIN posting lists, and the changes that WAL records make to the lists on a posting tree leaf (Postgres:
 * ginpostinglist.c, ginRedoRecompress in ginxlog.c).
 *
 * A posting list has an even number of bytes:
 *   0      6 bytes  the first item pointer
 *   6      u16      n, the number of bytes that follow, excluding padding
 *   8      n bytes  for each further item, its delta from the previous item as a varint (7 bits per byte, lowest
 *                   first, high bit set if more follow). An item's value is block number * 2048 + offset number
 *   8 + n           one zero byte if n is odd
 *
 * A change is a u16 action count followed by the actions. Each has a u8 segment index (as before the change) and a u8
 * kind:
 *   1 delete     removes the segment
 *   2 insert     inserts a posting list before the segment, or at the end
 *   3 replace    replaces the segment with a posting list
 *   4 add items  u16 count, then that many item pointers to merge into the segment
 * The indexes ascend, but are equal for several insertions before one segment. Posting lists in actions are padded to 2
 * bytes.
 */

import { ITEM_POINTER_SIZE, readBlockId, writeItemPointer } from './index-tuple.ts';

const DELETE = 1;
const INSERT = 2;
const REPLACE = 3;
const ADD_ITEMS = 4;

const LIST_HEADER_SIZE = 8;
const OFFSET_NUMBERS = 2048;

const scratch = Buffer.alloc(8192);

/**
 * Applies the actions at offset `at` of `bytes` to the posting lists in the first `size` bytes of `area`, in place.
 * `area` spans all the page space available for the lists. Returns their new size, or undefined if the actions do not
 * match the lists.
 */
export function recompressLeaf(area: Buffer, size: number, bytes: Buffer, at: number): number | undefined {
  const old = scratch;
  area.copy(old, 0, 0, size);
  const actions = bytes.readUInt16LE(at);
  at += 2;
  let from = 0;
  let to = 0;
  let segment = 0;
  for (let i = 0; i < actions; i++) {
    const index = bytes[at]!;
    const kind = bytes[at + 1]!;
    at += 2;
    for (; segment < index && from < size; segment++) {
      const length = listSize(old, from);
      to = append(area, to, old, from, length);
      from += length;
    }
    if (segment !== index || (from >= size && kind !== INSERT)) return undefined;
    if (kind === INSERT || kind === REPLACE) {
      const length = listSize(bytes, at);
      to = append(area, to, bytes, at, length);
      at += length;
    } else if (kind === ADD_ITEMS) {
      const count = bytes.readUInt16LE(at);
      const list = encodeList(merge(decodeItems(bytes, at + 2, count), decodeList(old, from)));
      to = append(area, to, list, 0, list.length);
      at += 2 + count * ITEM_POINTER_SIZE;
    } else if (kind !== DELETE) return undefined;
    if (kind !== INSERT) {
      from += listSize(old, from);
      segment++;
    }
    if (to > area.length) return undefined;
  }
  to = append(area, to, old, from, size - from);
  return from > size || to > area.length ? undefined : to;
}

/**
 * Converts the `count` uncompressed item pointers at `start` (the pre-9.4 format) into one posting list, in place.
 * Returns its size.
 */
export function compressUncompressedLeaf(page: Buffer, start: number, count: number): number {
  if (count === 0) return 0;
  const list = encodeList(decodeItems(page, start, count));
  list.copy(page, start);
  return list.length;
}

/** Decodes a posting list. Each item is block number * 2048 + offset number, which is below 2^43. */
export function decodeList(bytes: Buffer, start: number): number[] {
  let item = readItem(bytes, start);
  const items = [item];
  let at = start + LIST_HEADER_SIZE;
  const end = at + bytes.readUInt16LE(start + 6);
  while (at < end) {
    let factor = 1;
    let byte: number;
    do {
      byte = bytes[at++]!;
      item += (byte & 0x7f) * factor;
      factor *= 128;
    } while ((byte & 0x80) !== 0 && at < end);
    items.push(item);
  }
  return items;
}

export function encodeList(items: readonly number[]): Buffer {
  const list = Buffer.alloc(LIST_HEADER_SIZE + items.length * 7 + 1);
  let previous = items[0]!;
  writeItemPointer(list, Math.floor(previous / OFFSET_NUMBERS), previous % OFFSET_NUMBERS, 0);
  let at = LIST_HEADER_SIZE;
  for (let i = 1; i < items.length; i++) {
    const item = items[i]!;
    let distance = item - previous;
    for (; distance > 0x7f; distance = Math.floor(distance / 128)) list[at++] = 0x80 | (distance % 128);
    list[at++] = distance;
    previous = item;
  }
  list.writeUInt16LE(at - LIST_HEADER_SIZE, 6);
  return list.subarray(0, at + (at & 1));
}

function decodeItems(bytes: Buffer, at: number, count: number): number[] {
  const items: number[] = [];
  for (let i = 0; i < count; i++) items.push(readItem(bytes, at + i * ITEM_POINTER_SIZE));
  return items;
}

function readItem(bytes: Buffer, at: number): number {
  return readBlockId(bytes, at) * OFFSET_NUMBERS + bytes.readUInt16LE(at + 4);
}

/** Merges two ascending lists, without duplicates. */
function merge(a: readonly number[], b: readonly number[]): number[] {
  const merged: number[] = [];
  let i = 0;
  let j = 0;
  while (i < a.length && j < b.length) {
    const x = a[i]!;
    const y = b[j]!;
    merged.push(Math.min(x, y));
    if (x <= y) i++;
    if (y <= x) j++;
  }
  while (i < a.length) merged.push(a[i++]!);
  while (j < b.length) merged.push(b[j++]!);
  return merged;
}

function listSize(bytes: Buffer, at: number): number {
  const length = bytes.readUInt16LE(at + 6);
  return LIST_HEADER_SIZE + length + (length & 1);
}

function append(area: Buffer, to: number, source: Buffer, from: number, length: number): number {
  if (to + length <= area.length) source.copy(area, to, from, from + length);
  return to + length;
}
