/**
 * Unpacks a conda archive, without running any of its scripts. See "Package specification" in conda-build's manual.
 *
 * A `.conda` file is a zip file of two `.tar.zst` files. The older `.tar.bz2` format has the content of both.
 * `info/paths.json` lists the files that contain a placeholder for the installation prefix. In a binary file, the
 * placeholder is part of a C string, which is padded with zeros after the replacement so that no offset changes.
 */
import { chmod, readFile, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { PassThrough, pipeline, Readable } from 'node:stream';
import { createZstdDecompress } from 'node:zlib';
import { extract } from 'tar';
import unbzip2 from 'unbzip2-stream';
import { fromBufferPromise } from 'yauzl';
import { StrataError } from '../../base/errors.ts';

interface PathEntry {
  readonly _path: string;
  readonly prefix_placeholder?: string;
  readonly file_mode?: 'binary' | 'text';
}

const PATHS_FILE = 'info/paths.json';
const UNUSED_AT_RUN_TIME =
  /^(info|include|man|lib\/(cmake|pgxs|pkgconfig|terminfo)|share\/(contrib|doc|info|locale|man|terminfo))(\/|$)|\.a$/;
/**
 * Matches the "unpackaged" extension scripts, which are not installed. They run as a superuser and take over objects
 * that a user created, which is unsafe.
 */
const UNSAFE_SCRIPT = /--unpackaged.*\.sql$/;
const USED_BY_PGXS = /^(include|lib\/pgxs)(\/|$)|^lib\/libpg\w+\.a$/;

type Filter = (path: string) => boolean;

/** Also accepts the files that are needed to compile extensions. */
export function isUsedWithPgxs(path: string): boolean {
  return USED_BY_PGXS.test(path) || isUsedAtRunTime(path);
}

/** Unpacks verified `bytes` into `directory`, for use after that directory is renamed to `prefix`. */
export async function unpackArchive(
  fileName: string,
  bytes: Buffer,
  directory: string,
  prefix: string,
  isWanted: Filter = isUsedAtRunTime,
): Promise<void> {
  const isZip = fileName.endsWith('.conda');
  await (isZip
    ? unzip(bytes, 'info-', directory, isWanted)
    : untar(Readable.from([bytes]), unbzip2(), directory, isWanted));
  const { paths } = JSON.parse(await readFile(join(directory, PATHS_FILE), 'utf8')) as { paths: PathEntry[] };
  // Skip the contents of a package without files (a metapackage). Its tar file is empty, and tar would reject it.
  if (isZip && paths.length > 0) await unzip(bytes, 'pkg-', directory, isWanted);
  for (const { _path, prefix_placeholder: placeholder, file_mode: mode } of paths) {
    if (placeholder === undefined || !isWanted(_path)) continue;
    const path = join(directory, _path);
    await chmod(path, (await stat(path)).mode | 0o200);
    const content = await readFile(path);
    await writeFile(path, (mode === 'binary' ? replaceInBinary : replaceInText)(content, placeholder, prefix));
  }
  await rm(join(directory, 'info'), { recursive: true });
}

function isUsedAtRunTime(path: string): boolean {
  return !UNUSED_AT_RUN_TIME.test(path) && !UNSAFE_SCRIPT.test(path);
}

async function unzip(bytes: Buffer, part: 'info-' | 'pkg-', directory: string, isWanted: Filter): Promise<void> {
  const zip = await fromBufferPromise(bytes);
  for await (const entry of zip.eachEntry()) {
    if (!entry.fileName.startsWith(part)) continue;
    await untar(
      await zip.openReadStreamPromise(entry),
      createZstdDecompress({ chunkSize: 1 << 18 }),
      directory,
      isWanted,
    );
  }
}

async function untar(
  input: Readable,
  decompress: NodeJS.ReadWriteStream,
  cwd: string,
  isWanted: Filter,
): Promise<void> {
  const filter = (path: string): boolean => path === PATHS_FILE || isWanted(path);
  // Options for tar extraction: `preservePaths` allows symlinks that point to other symlinks, as those of shared
  // libraries do. That is safe because the archive was verified against a pinned hash.
  const options = { cwd, filter, strict: true, preserveOwner: false, preservePaths: true };
  // An error of the pipeline reaches `extract` through its input.
  await extract({ ...options, input: pipeline(input, decompress, new PassThrough(), () => {}) });
}

function replaceInText(content: Buffer, placeholder: string, prefix: string): Buffer {
  const replacement = Buffer.from(prefix).toString('latin1');
  return Buffer.from(content.toString('latin1').split(placeholder).join(replacement), 'latin1');
}

function replaceInBinary(content: Buffer, placeholder: string, prefix: string): Buffer {
  if (Buffer.byteLength(prefix) > placeholder.length) {
    throw new StrataError(
      'bad-request',
      `the path ${prefix} is longer than ${placeholder.length} bytes: set STRATA_EXTENSIONS_DIR to a shorter path`,
    );
  }
  for (let start = content.indexOf(placeholder); start >= 0; start = content.indexOf(placeholder, start + 1)) {
    const end = content.indexOf(0, start);
    if (end < 0) break;
    const replaced = replaceInText(content.subarray(start, end), placeholder, prefix);
    content.fill(0, start, end).set(replaced, start);
  }
  return content;
}
