/**
 * Reads an archive's data: after the table of contents in a custom archive, from the files of a directory, or from the
 * members of a tar file.
 */
import { closeSync, createReadStream, existsSync, fstatSync, openSync, readSync } from 'node:fs';
import { join } from 'node:path';
import { pipeline, Readable, type Transform } from 'node:stream';
import { createGunzip, createInflate, createZstdDecompress, type Zlib, ZstdDecompress } from 'node:zlib';
import { CliError } from '../../base/cli-error.ts';
import type { ArchiveContents, ArchiveEntry } from './archive-contents.ts';
import type { ArchiveData, LargeObject } from './archive-script.ts';
import type { ByteReader } from './byte-reader.ts';

const LARGE_OBJECTS_BLOCK = 3;
const TAR_BLOCK = 512;

/**
 * Reads the data blocks of a custom archive, which are in entry order. Each has a type byte, the entry's ID, and
 * length-prefixed chunks that end with a length of 0.
 */
export function customData({ compression, readNumber }: ArchiveContents, reader: ByteReader): ArchiveData {
  const pieces = async function* (): AsyncGenerator<Buffer> {
    for (let size = await readNumber(); size > 0; size = await readNumber()) yield* reader.readPieces(size);
  };
  const read = (): AsyncIterable<Buffer> => {
    if (compression === 'none') return pieces();
    if (compression === 'lz4') throw unknownCompression();
    return decompressed(pieces(), compression === 'gzip' ? createInflate() : createZstdDecompress());
  };
  const begin = async (entry: ArchiveEntry): Promise<void> => {
    const kind = (await reader.read(1))[0];
    const id = await readNumber();
    const isRight = id === entry.id && (kind === LARGE_OBJECTS_BLOCK) === (entry.kind === 'BLOBS');
    if (!isRight) throw new CliError(`the dump is corrupt: the data of ${entry.name} is not at the expected position`);
  };
  return {
    async *read(entry) {
      await begin(entry);
      yield* read();
    },
    async *readLargeObjects(entry) {
      await begin(entry);
      for (let oid = await readNumber(); oid > 0; oid = await readNumber()) yield { oid, data: read() };
    },
  };
}

export type OpenFile = (name: string) => Readable | undefined;

/**
 * Reads the data of a directory or tar archive, in which each dump entry names its data file. A compressed file has the
 * suffix `.gz` or `.zst` after that name.
 */
export function filesData(open: OpenFile): ArchiveData {
  const read = (name: string): AsyncIterable<Buffer> => {
    const plain = open(name);
    if (plain !== undefined) return plain;
    const gzip = open(`${name}.gz`);
    if (gzip !== undefined) return decompressed(gzip, createGunzip());
    const zstd = open(`${name}.zst`);
    if (zstd !== undefined) return decompressed(zstd, createZstdDecompress());
    throw open(`${name}.lz4`) === undefined
      ? new CliError(`the dump is incomplete: ${name} is missing`)
      : unknownCompression();
  };
  return {
    read: ({ fileName }) => read(fileName),
    async *readLargeObjects({ id, fileName }): AsyncGenerator<LargeObject> {
      // Find the file that lists the large objects. Try its standard names first, because in a tar archive the file
      // name in the dump entry is not that of the actual file.
      const name = [`blobs_${id}.toc`, 'blobs.toc'].find((each) => open(each)?.destroy() !== undefined) ?? fileName;
      const list: Buffer[] = [];
      for await (const chunk of read(name)) list.push(chunk);
      for (const line of Buffer.concat(list).toString().split('\n')) {
        const [, oid, file = ''] = /^(\d+) (\S+)$/.exec(line) ?? [];
        if (oid !== undefined) yield { oid: Number(oid), data: read(file) };
      }
    },
  };
}

export function directoryFiles(directory: string): OpenFile {
  return (name) => (existsSync(join(directory, name)) ? createReadStream(join(directory, name)) : undefined);
}

/** Indexes the members of a tar file by base name, ignoring the directory that they were packed from. */
export function tarFiles(path: string): OpenFile {
  const members = new Map<string, { start: number; size: number }>();
  const file = openSync(path, 'r');
  const header = Buffer.alloc(TAR_BLOCK);
  try {
    let at = 0;
    while (readSync(file, header, 0, TAR_BLOCK, at) === TAR_BLOCK && header[0] !== 0) {
      const name = header.toString('utf8', 0, header.indexOf(0)).replace(/^.*\//, '');
      // A tar header gives the member's size in octal digits. If the field's first byte has the 0x80 bit, the size is
      // instead a binary number (a GNU extension).
      const size =
        header[124]! & 0x80 ? header.readUIntBE(130, 6) : Number.parseInt(header.toString('latin1', 124, 136), 8);
      const start = at + TAR_BLOCK;
      members.set(name, { start, size });
      at = start + Math.ceil(size / TAR_BLOCK) * TAR_BLOCK;
    }
    if (at > fstatSync(file).size)
      throw new CliError(`the dump is incomplete: unexpected end of file in ${[...members.keys()].at(-1)}`);
  } finally {
    closeSync(file);
  }
  return (name) => {
    const member = members.get(name);
    if (member === undefined) return undefined;
    const { start, size } = member;
    return size === 0 ? Readable.from([]) : createReadStream(path, { start, end: start + size - 1 });
  };
}

/** Decompresses a stream. Throws a user-facing error if it is truncated or corrupt. */
export async function* decompressed(
  compressed: AsyncIterable<Buffer>,
  decompressor: Transform & Zlib,
): AsyncGenerator<Buffer> {
  const isZstd = decompressor instanceof ZstdDecompress;
  let readBytes = 0;
  let isEmpty = false;
  const counted = async function* (): AsyncGenerator<Buffer> {
    for await (const chunk of compressed) {
      readBytes += chunk.length;
      yield chunk;
    }
    isEmpty = readBytes === 0;
  };
  // Ignore the pipeline's error, because reading from the decompressor throws it too.
  pipeline(counted(), decompressor, () => {});
  try {
    for await (const chunk of decompressor) yield chunk as Buffer;
    // Node's decompressor silently stops at bytes that begin no frame.
    if (isZstd && decompressor.bytesWritten < readBytes) throw new Error('a zstd frame is followed by other data');
  } catch (error) {
    if (error instanceof CliError) throw error;
    // Accept empty input, because pg_dump writes no zstd frame for an empty large object.
    if (isEmpty && isZstd) return;
    const reason = error instanceof Error ? error.message : String(error);
    throw new CliError(`the dump is corrupt or incomplete: ${reason}`, 1, { cause: error });
  }
}

function unknownCompression(): CliError {
  return new CliError(
    'the dump is compressed with lz4, which is not supported: convert it to SQL ("pg_restore -f dump.sql DUMP") ' +
      'and import the result',
  );
}
