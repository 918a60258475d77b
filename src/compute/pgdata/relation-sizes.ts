/**
 * The sizes of a kept cache's logged relation files at the suspend. A database can have hundreds of thousands of them,
 * so a wake does not visit them. The shim instead checks each file at its first use, and restores its size if it is
 * wrong (shim/pages/files.c). The pages that were lost then fail their checksums, and are fetched again.
 *
 * `<instance>/relation-sizes` consists of little-endian u32 words. The manifest (cache-manifest.ts) has its CRC-32.
 *
 *   offset  size  field
 *        0     4  version, 1
 *        4     4  record count n
 *        8     4  CRC-32 of the records
 *       12   20n  records, in ascending order: database, relation, fork, segment, and size in bytes
 *        ·    4n  states, one per record: 0 not checked since the suspend, 2 checked, 3 being checked
 *
 * Postgres cannot change a file before it is checked. The next suspend therefore keeps the recorded size of an
 * unchecked file, whatever has happened to that file.
 */
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { DEFAULT_TABLESPACE, type RelationFile, relationFileName } from '../../postgres/relation.ts';
import { createSparseFile } from './base-files.ts';
import type { FileOwner } from './page-map.ts';

/** A relation file in the default tablespace. */
export interface SizedFile extends RelationFile {
  readonly sizeBytes: number;
}

export const SIZES_FILE = 'relation-sizes';
const VERSION = 1;
const HEADER_WORDS = 3;
const RECORD_WORDS = 5;
const CHECKED = 2;

/** Replaces the file with one in which all of `files` are unchecked, and returns its CRC. */
export function writeRelationSizes(instanceDir: string, files: readonly SizedFile[], owner?: FileOwner): number {
  const words = new Uint32Array(HEADER_WORDS + files.length * (RECORD_WORDS + 1));
  const sorted = files.toSorted((a, b) => a.db - b.db || a.rel - b.rel || a.fork - b.fork || a.segment - b.segment);
  let at = HEADER_WORDS;
  for (const { db, rel, fork, segment, sizeBytes } of sorted) {
    words.set([db, rel, fork, segment, sizeBytes], at);
    at += RECORD_WORDS;
  }
  words.set([VERSION, files.length, crc32(words.subarray(HEADER_WORDS, at))]);
  const path = join(instanceDir, SIZES_FILE);
  rmSync(path, { force: true });
  createSparseFile(path, Buffer.from(words.buffer), words.byteLength, owner);
  return crc32(words);
}

/**
 * Returns the files that Postgres has not used since the last suspend, by their paths in the data directory. Throws if
 * the list is corrupt.
 */
export function readUncheckedFiles(instanceDir: string): Map<string, SizedFile> {
  const files = new Map<string, SizedFile>();
  const path = join(instanceDir, SIZES_FILE);
  if (!existsSync(path)) return files;
  const bytes = new Uint8Array(readFileSync(path));
  const words = new Uint32Array(bytes.buffer, 0, bytes.length >> 2);
  const [version, count = 0, crc] = words;
  const statesAt = HEADER_WORDS + count * RECORD_WORDS;
  if (version !== VERSION || words.length !== statesAt + count || crc32(words.subarray(HEADER_WORDS, statesAt)) !== crc)
    throw new Error(`${path} is corrupt`);
  for (let number = 0, at = HEADER_WORDS; number < count; number++, at += RECORD_WORDS) {
    if (words[statesAt + number] === CHECKED) continue;
    const file = {
      spc: DEFAULT_TABLESPACE,
      db: words[at]!,
      rel: words[at + 1]!,
      fork: words[at + 2]!,
      segment: words[at + 3]!,
      sizeBytes: words[at + 4]!,
    };
    files.set(`base/${file.db}/${relationFileName(file)}`, file);
  }
  return files;
}
