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
import { DEFAULT_TABLESPACE, type Forks, type RelationFile } from '../../postgres/relation.ts';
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

/** The recorded files that Postgres has not used since the last suspend, in ascending order. */
export class UncheckedFiles implements Forks<SizedFile> {
  readonly #records: Uint32Array = new Uint32Array();
  readonly #states: Uint32Array = new Uint32Array();

  /** Throws if the list is corrupt. */
  constructor(instanceDir: string) {
    const path = join(instanceDir, SIZES_FILE);
    if (!existsSync(path)) return;
    const bytes = new Uint8Array(readFileSync(path));
    const words = new Uint32Array(bytes.buffer, 0, bytes.length >> 2);
    const [version, count = 0, crc] = words;
    this.#records = words.subarray(HEADER_WORDS, HEADER_WORDS + count * RECORD_WORDS);
    this.#states = words.subarray(HEADER_WORDS + count * RECORD_WORDS);
    if (version !== VERSION || this.#states.length !== count || crc32(this.#records) !== crc)
      throw new Error(`${path} is corrupt`);
  }

  has(file: RelationFile): boolean {
    if (file.spc !== DEFAULT_TABLESPACE) return false;
    for (let low = 0, high = this.#states.length; low < high;) {
      const middle = (low + high) >> 1;
      const order = compareFiles(this.#at(middle), file);
      if (order === 0) return this.#states[middle] !== CHECKED;
      if (order < 0) low = middle + 1;
      else high = middle;
    }
    return false;
  }

  forEach(visit: (file: SizedFile) => void): void {
    for (let number = 0; number < this.#states.length; number++)
      if (this.#states[number] !== CHECKED) visit(this.#at(number));
  }

  #at(number: number): SizedFile {
    const words = this.#records;
    const at = number * RECORD_WORDS;
    return {
      spc: DEFAULT_TABLESPACE,
      db: words[at]!,
      rel: words[at + 1]!,
      fork: words[at + 2]!,
      segment: words[at + 3]!,
      sizeBytes: words[at + 4]!,
    };
  }
}

/**
 * Records the sizes of the files in `unchecked` and `used`, which must have none in common, as unchecked. Returns the
 * CRC of the new list.
 */
export function writeRelationSizes(
  instanceDir: string,
  unchecked: UncheckedFiles,
  used: readonly SizedFile[],
  owner: FileOwner | undefined,
): number {
  let count = used.length;
  unchecked.forEach(() => count++);
  const words = new Uint32Array(HEADER_WORDS + count * (RECORD_WORDS + 1));
  let at = HEADER_WORDS;
  const append = ({ db, rel, fork, segment, sizeBytes }: SizedFile): void => {
    words.set([db, rel, fork, segment, sizeBytes], at);
    at += RECORD_WORDS;
  };
  const descending = used.toSorted((a, b) => compareFiles(b, a));
  unchecked.forEach((file) => {
    while (descending.length > 0 && compareFiles(descending.at(-1)!, file) < 0) append(descending.pop()!);
    append(file);
  });
  descending.reverse().forEach(append);
  words.set([VERSION, count, crc32(words.subarray(HEADER_WORDS, at))]);
  const path = join(instanceDir, SIZES_FILE);
  rmSync(path, { force: true });
  createSparseFile(path, Buffer.from(words.buffer), words.byteLength, owner);
  return crc32(words);
}

function compareFiles(a: RelationFile, b: RelationFile): number {
  return a.db - b.db || a.rel - b.rel || a.fork - b.fork || a.segment - b.segment;
}
