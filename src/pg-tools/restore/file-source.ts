/**
 * An import source for a file or directory that pg_dump wrote. The format is detected from the content, not the name.
 * The dump is read twice: the first pass only checks that it is complete and can be run.
 */
import { createReadStream, createWriteStream, existsSync, mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { createGunzip, createZstdDecompress } from 'node:zlib';
import { legacyHookDecode } from '@exodus/bytes/encoding-lite.js';
import { CliError } from '../../base/cli-error.ts';
import type { DatabaseForm } from '../database-properties.ts';
import type { ImportSource } from '../import-source.ts';
import { ARCHIVE_MAGIC, type ArchiveContents, isCustomArchive, readContents } from './archive-contents.ts';
import { customData, decompressed, directoryFiles, filesData, type OpenFile, tarFiles } from './archive-files.ts';
import { archiveScript } from './archive-script.ts';
import { ByteReader } from './byte-reader.ts';
import { createdDatabase, ScriptDatabases } from './script-databases.ts';
import { asWritten } from './script-encoding.ts';
import { readScript } from './sql-script.ts';

type Chunks = () => AsyncIterable<Buffer>;

interface DumpScript {
  readonly database?: string | undefined;
  readonly form?: DatabaseForm | undefined;
  readonly serverVersion?: string | undefined;
  readonly script: Chunks;
}

const HEAD_SIZE = 4096;
const READ_SIZE = 1 << 18;
const CONTENTS = 'toc.dat';
/** Unsupported file formats, with their magic bytes and a hint for the user. */
const OTHERS: readonly (readonly [beginning: string, name: string, remedy: string])[] = [
  ['BZh', 'compressed with bzip2', 'decompress it first: bunzip2'],
  ['\xfd7zXZ', 'compressed with xz', 'decompress it first: unxz'],
  ['PK\x03\x04', 'a zip archive', 'unpack it first: unzip'],
  ['\x04\x22\x4d\x18', 'compressed with lz4', 'decompress it first: lz4 -d'],
  ['\x50\x2a\x4d\x18', 'compressed with pzstd', 'decompress it first: unzstd'],
  ['-- MySQL dump', 'a MySQL dump', 'only Postgres dumps can be imported'],
  ['SQLite format 3', 'a SQLite database', 'only Postgres dumps can be imported'],
];
const CLUSTER = '-- PostgreSQL database cluster dump';
const BINARY_UPGRADE = 'SELECT pg_catalog.binary_upgrade_';
const CREATES_EXTENSION = /^CREATE EXTENSION (?:IF NOT EXISTS )?"?([\w-]+)/i;

export async function openFileSource(path: string): Promise<ImportSource> {
  const dump = await openDump(path);
  const { script } = dump;
  const databases = new ScriptDatabases();
  const extensions: string[] = [];
  let tables = 0;
  let bytes = 0;
  for await (const item of readScript(script())) {
    databases.note(item);
    if (item.kind === 'statement') bytes += item.sql.length;
    if (item.kind === 'statement' && item.sql.toString('latin1', 0, BINARY_UPGRADE.length) === BINARY_UPGRADE) {
      throw new CliError(
        `${path} was made with --binary-upgrade, which is only for pg_upgrade: dump without that option`,
      );
    }
    const extension = item.kind === 'statement' && CREATES_EXTENSION.exec(item.sql.toString('latin1', 0, 100))?.[1];
    if (extension) extensions.push(extension);
    if (item.kind !== 'copy') continue;
    tables++;
    for await (const chunk of item.data) bytes += chunk.length;
  }
  if (bytes === 0) throw new CliError(`${path} has no statements: there is nothing to import`);
  const { filled } = databases;
  if (filled.length > 1) {
    throw new CliError(
      `${path} has several databases (${filled.join(', ')}): dump each database separately with pg_dump`,
    );
  }
  const major = Number.parseInt(dump.serverVersion ?? '', 10);
  return {
    major: Number.isNaN(major) ? undefined : major,
    database: dump.database ?? filled[0],
    form: dump.form ?? databases.formOf(filled[0] ?? ''),
    ...{ tables, bytes, extensions, notes: [], script },
  };
}

async function openDump(path: string): Promise<DumpScript> {
  const status = statSync(path, { throwIfNoEntry: false });
  if (status === undefined) {
    throw new CliError(
      `--from is neither an existing file nor a connection string such as postgresql://user@host:5432/database`,
      2,
    );
  }
  if (status.isDirectory()) return openDirectory(path);
  if (!status.isFile())
    throw new CliError(`${path} is not a regular file: the import reads a dump twice, so save it to a file first`);
  const { chunks, head, isCompressed } = await uncompressed(path);
  const beginning = head.toString('latin1');
  if (head.length === 0) throw new CliError(`${path} is empty`);
  const other = OTHERS.find(([start]) => beginning.startsWith(start));
  if (other !== undefined) throw new CliError(`${path} is ${other[1]}: ${other[2]}`);
  if (beginning.startsWith(ARCHIVE_MAGIC)) {
    // A pg_dump archive file that is not in the custom format must be the toc.dat of a directory-format dump, so open
    // its directory.
    return isCustomArchive(head) ? openCustom(chunks) : openDirectory(dirname(path));
  }
  if (beginning.slice(257, 262) === 'ustar') return openFiles(tarFiles(isCompressed ? await unpacked(chunks()) : path));
  return openScript(path, chunks, head);
}

/** Opens a file, removing any layers of gzip and zstd compression. Also returns its first uncompressed bytes. */
async function uncompressed(path: string): Promise<{ chunks: Chunks; head: Buffer; isCompressed: boolean }> {
  const plain: Chunks = () => createReadStream(path, { highWaterMark: READ_SIZE });
  let chunks = plain;
  for (;;) {
    const head = await headOf(chunks());
    const beginning = head.toString('latin1', 0, 4);
    const inner = chunks;
    if (beginning.startsWith('\x1f\x8b')) chunks = () => decompressed(inner(), createGunzip());
    else if (beginning === '\x28\xb5\x2f\xfd') chunks = () => decompressed(inner(), createZstdDecompress());
    else return { chunks, head, isCompressed: chunks !== plain };
  }
}

async function headOf(chunks: AsyncIterable<Buffer>): Promise<Buffer> {
  const parts: Buffer[] = [];
  let length = 0;
  for await (const chunk of chunks) {
    parts.push(chunk);
    length += chunk.length;
    if (length >= HEAD_SIZE) break;
  }
  return Buffer.concat(parts).subarray(0, HEAD_SIZE);
}

async function openCustom(chunks: Chunks): Promise<DumpScript> {
  return {
    ...describe(await readContents(new ByteReader(chunks()))),
    async *script() {
      const reader = new ByteReader(chunks());
      const contents = await readContents(reader);
      yield* archiveScript(contents, customData(contents, reader));
    },
  };
}

async function openDirectory(path: string): Promise<DumpScript> {
  if (existsSync(join(path, CONTENTS))) return openFiles(directoryFiles(path));
  if (existsSync(join(path, 'PG_VERSION'))) {
    throw new CliError(`${path} is a Postgres data directory: stop the server and import it with --pgdata`, 2);
  }
  const names = readdirSync(path).slice(0, 3).join(', ');
  throw new CliError(
    `${path} is not a dump: a pg_dump directory contains ${CONTENTS}, but this one contains ${names || 'nothing'}`,
  );
}

async function openFiles(open: OpenFile): Promise<DumpScript> {
  const toc = open(CONTENTS);
  if (toc === undefined) throw new CliError(`the tar file is not a pg_dump archive: it has no ${CONTENTS}`);
  const contents = await readContents(new ByteReader(toc));
  return { ...describe(contents), script: () => archiveScript(contents, filesData(open)) };
}

function describe({ database, serverVersion, entries }: ArchiveContents): Omit<DumpScript, 'script'> {
  const definition = entries.find(({ kind }) => kind === 'DATABASE')?.definition ?? '';
  return { database, serverVersion, form: createdDatabase(Buffer.from(definition, 'latin1').toString())?.form };
}

/**
 * Writes a decompressed tar file to a temporary file, because it needs random access. The file is removed when the
 * process exits.
 */
async function unpacked(chunks: AsyncIterable<Buffer>): Promise<string> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-dump-'));
  process.once('exit', () => rmSync(directory, { recursive: true, force: true }));
  const path = join(directory, 'dump.tar');
  await pipeline(chunks, createWriteStream(path, { mode: 0o600 }));
  return path;
}

function openScript(path: string, chunks: Chunks, head: Buffer): DumpScript {
  const text = legacyHookDecode(head);
  if (text.includes('\0')) {
    const hint = 'if it is UTF-16 without a byte order mark, save it as UTF-8';
    throw new CliError(`${path} is neither an SQL script nor a pg_dump archive: ${hint}`);
  }
  if (text.includes(CLUSTER)) {
    throw new CliError(
      `${path} is a dump of a whole cluster (pg_dumpall): dump each database separately with pg_dump, ` +
        'or stop the server and import its data directory with --pgdata',
    );
  }
  if (text.includes('\r--') && !text.includes('\n')) {
    throw new CliError(`${path} has CR line endings: convert them to LF first, for example with mac2unix`);
  }
  return {
    serverVersion: /^-- Dumped from database version (\d+)/m.exec(text)?.[1],
    script: () => asWritten(chunks(), head),
  };
}
