/**
 * The checksums of the pages in a compute's own relation files. The shim records and verifies them
 * (shim/pages/checksums.c). The agent needs them for the files that it reads or places itself.
 *
 * The directory `<page map>.checksums` has one file per relation file, named `<spc>-<db>-<rel>-<fork>-<segment>`. It
 * has a slot of 8 bytes per block, little-endian, and may have empty slots after the last block:
 *
 *   offset  size  field
 *        0     4  checksum of the page (shim/pages/page-checksum.c); 0: the slot is empty or locked
 *        4     4  the run of the compute that last changed the page; 0: none has
 *
 * These files need no checksum of their own: a corrupt slot is handled like a corrupt page. The manifest of a kept
 * cache (cache-manifest.ts) has the version of this format.
 */
import { chownSync, createReadStream, existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { RelationFile } from '../../postgres/relation.ts';
import type { UnixUser } from '../process/installation.ts';

type Owner = Pick<UnixUser, 'uid' | 'gid'>;

const SLOT_BYTES = 8;
const READ_BYTES = 128 * BLOCK_SIZE;
const STRIPE_BYTES = 256;
const KEY = makeKey();

export function checksumDirectoryOf(pageMap: string): string {
  return `${pageMap}.checksums`;
}

export function checksumFileOf(pageMap: string, { spc, db, rel, fork, segment }: RelationFile): string {
  return join(checksumDirectoryOf(pageMap), `${spc}-${db}-${rel}-${fork}-${segment}`);
}

/** Creates the checksum directory, replacing any existing one. */
export function createChecksumDirectory(pageMap: string, owner: Owner | undefined): void {
  const directory = checksumDirectoryOf(pageMap);
  rmSync(directory, { recursive: true, force: true });
  mkdirSync(directory, { mode: 0o700 });
  if (owner !== undefined) chownSync(directory, owner.uid, owner.gid);
}

/** Records the checksums of the relation file at `path`, which was written without the shim. */
export async function writeChecksums(pageMap: string, file: RelationFile, path: string, owner?: Owner): Promise<void> {
  const slots: number[] = [];
  let rest: Buffer = Buffer.alloc(0);
  for await (const chunk of createReadStream(path, { highWaterMark: READ_BYTES })) {
    rest = Buffer.concat([rest, chunk as Buffer]);
    for (; rest.length >= BLOCK_SIZE; rest = rest.subarray(BLOCK_SIZE)) slots.push(pageChecksum(rest), 0);
  }
  const target = checksumFileOf(pageMap, file);
  await writeFile(target, Uint32Array.from(slots), { mode: 0o600 });
  if (owner !== undefined) chownSync(target, owner.uid, owner.gid);
}

/**
 * Returns a function that checks a page against its recorded checksum. The page must be from the relation file `file`
 * of a stopped compute.
 */
export function pageVerifier(pageMap: string, file: RelationFile): (block: number, page: Buffer) => boolean {
  const slots = readSlots(pageMap, file);
  return (block, page) =>
    (block + 1) * SLOT_BYTES <= slots.length && slots.readUInt32LE(block * SLOT_BYTES) === pageChecksum(page);
}

/** Returns a function that tells whether a block of a stopped compute's file may have changed in the run `run`. */
export function changeDetector(pageMap: string, file: RelationFile, run: number): (block: number) => boolean {
  const slots = readSlots(pageMap, file);
  return (block) => (block + 1) * SLOT_BYTES > slots.length || slots.readUInt32LE(block * SLOT_BYTES + 4) === run;
}

function readSlots(pageMap: string, file: RelationFile): Buffer {
  const path = checksumFileOf(pageMap, file);
  return existsSync(path) ? readFileSync(path) : Buffer.alloc(0);
}

export function pageChecksum(page: Buffer): number {
  const words = new DataView(page.buffer, page.byteOffset, BLOCK_SIZE);
  let low = 0;
  let high = 0;
  for (let stripe = 0; stripe < BLOCK_SIZE; stripe += STRIPE_BYTES) {
    low *= 5;
    high *= 5;
    for (let at = 0; at < KEY.length; at += 2) {
      const a = (words.getUint32(stripe + at * 4, true) + KEY[at]!) >>> 0;
      const b = (words.getUint32(stripe + at * 4 + 4, true) + KEY[at + 1]!) >>> 0;
      const productLow = Math.imul(a, b) >>> 0;
      low += productLow;
      // Compute the high 32 bits of the 64-bit product `a * b`. A double cannot hold the product exactly, but its error
      // is far below 2^31, so rounding still gives the exact high bits.
      high += Math.round((a * b - productLow) / 2 ** 32);
    }
    high = (high + Math.floor(low / 2 ** 32)) >>> 0;
    low >>>= 0;
  }
  return (low ^ high) >>> 0 || 1;
}

function makeKey(): Uint32Array {
  const key = new Uint32Array(STRIPE_BYTES / 4);
  for (let at = 0, word = 1; at < key.length; at++) {
    key[at] = word;
    word = (word + 0x9e3779b9) | 0;
    word ^= word << 13;
    word ^= word >>> 17;
    word ^= word << 5;
  }
  return key;
}
