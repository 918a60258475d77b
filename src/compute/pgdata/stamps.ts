/**
 * The files with which one compute lends pages to another (compute/lending.ts).
 *
 * `<page map>.stamps` records when the lender last wrote each page to its file, as a WAL position called a *stamp*. The
 * shim writes and reads the stamps (shim/lending/stamps.c). The file is sparse, and its integers are little-endian.
 *
 *   offset   size  field
 *        0      8  magic "STRSTAMP"
 *        8      4  version, 1
 *       16      8  first LSN: the compute's start at which the file was created. A lower stamp counts as this LSN.
 *       24      8  dirty LSN: a page's stamp counts as at least this LSN while its top bit, the *mark*, is set
 *       64   2176  one byte per piece of 4096 bytes after the header; 1 if the piece has stamps
 *     4096   8 MB  stamps of pages, u64 each, at hash(database, relation) + block number, modulo 2^20
 *        ·  512kB  stamps of truncated and dropped relations, at hash(database, relation), modulo 2^16
 *
 * The file is valid only while the page map's usage block has the same first LSN. Setting that field to 0 stops all
 * borrowers at once. A release without stamps does so when it starts from the cache. At a suspend, the usage block also
 * gets the CRC-32 of the header and the used pieces.
 *
 * `<page map>.lender`, in the borrower's directory, has the path of the lender's page map.
 */
import { closeSync, openSync, readSync, rmSync } from 'node:fs';
import { crc32 } from 'node:zlib';
import { type Lsn, writeLsn } from '../../postgres/lsn.ts';
import { createSparseFile } from './base-files.ts';
import { type FileOwner, readLending, writeLending } from './page-map.ts';

const VERSION = 1;
const FIRST_LSN_OFFSET = 16;
const PIECES_OFFSET = 64;
const PIECE_BYTES = 4096;
const PIECE_COUNT = ((2 ** 20 + 2 ** 16) * 8) / PIECE_BYTES;
const buffer = Buffer.allocUnsafeSlow(64 * PIECE_BYTES);

/**
 * Prepares the stamps of a primary that is about to start at `lsn`. A kept cache continues with its stamps if they are
 * intact. Otherwise, the compute gets an empty file, and lends only to bases at or after `lsn`.
 */
export function beginStamps(pageMap: string, lsn: Lsn, owner: FileOwner | undefined): void {
  if (areStampsIntact(pageMap)) return;
  const header = Buffer.alloc(PIECE_BYTES);
  header.write('STRSTAMP', 0, 'latin1');
  header.writeUInt32LE(VERSION, 8);
  writeLsn(header, lsn, FIRST_LSN_OFFSET);
  // Replace the file instead of truncating it, because borrowers may have mapped it.
  rmSync(stampsOf(pageMap), { force: true });
  createSparseFile(stampsOf(pageMap), header, PIECE_BYTES * (1 + PIECE_COUNT), owner);
  writeLending(pageMap, 'stampsLsn', lsn);
}

/** Records the CRC of a cleanly stopped compute's stamps. Call before writing the manifest of its cache. */
export function sealStamps(pageMap: string): void {
  const crc = crcOf(pageMap);
  if (crc === undefined) endStamps(pageMap);
  else writeLending(pageMap, 'stampsCrc', crc);
}

/** Makes all borrowers stop reading the compute's files. */
export function endStamps(pageMap: string): void {
  writeLending(pageMap, 'stampsLsn', 0);
}

/** Returns true if a kept cache has stamps, and they are as they were at the suspend. */
export function areStampsIntact(pageMap: string): boolean {
  const { stampsLsn, stampsCrc } = readLending(pageMap);
  return stampsLsn !== 0 && crcOf(pageMap) === stampsCrc;
}

/** Makes the running compute with this page map start borrowing from the compute with the page map `lendersMap`. */
export function beginBorrowing(pageMap: string, lendersMap: string, owner: FileOwner | undefined): void {
  rmSync(`${pageMap}.lender`, { force: true });
  createSparseFile(`${pageMap}.lender`, Buffer.from(lendersMap), Buffer.byteLength(lendersMap), owner);
  writeLending(pageMap, 'isBorrowing', 1);
}

function stampsOf(pageMap: string): string {
  return `${pageMap}.stamps`;
}

/** Returns the CRC-32 of the stamps file's header and used pieces, or undefined if the file cannot be read. */
function crcOf(pageMap: string): number | undefined {
  let file: number | undefined;
  try {
    file = openSync(stampsOf(pageMap), 'r');
    const header = Buffer.alloc(PIECE_BYTES);
    readSync(file, header, 0, PIECE_BYTES, 0);
    const isUsed = header.subarray(PIECES_OFFSET, PIECES_OFFSET + PIECE_COUNT);
    let crc = crc32(header);
    for (let first = isUsed.indexOf(1), end = 0; first >= 0; first = isUsed.indexOf(1, end)) {
      end = first + 1;
      while (isUsed[end] === 1 && (end - first) * PIECE_BYTES < buffer.length) end++;
      const length = readSync(file, buffer, 0, (end - first) * PIECE_BYTES, (1 + first) * PIECE_BYTES);
      crc = crc32(buffer.subarray(0, length), crc);
    }
    return crc;
  } catch {
    return undefined;
  } finally {
    if (file !== undefined) closeSync(file);
  }
}
