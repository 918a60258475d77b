/**
 * Reads pinned archives from a conda channel or from local files. No source is trusted, not even the download cache:
 * an archive is returned only if it has the pinned hash.
 */
import { createHash } from 'node:crypto';
import { existsSync, statSync } from 'node:fs';
import { readFile, writeFile } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { listSync } from 'tar';
import { makeDirectories } from '../../base/disk/directories.ts';
import { StrataError } from '../../base/errors.ts';
import type { Archive } from './catalog.ts';
import { cacheDirectory } from './directories.ts';

export interface Source {
  /** Describes the source of package archives in messages. Contains no credentials. */
  readonly name: string;
  /** Returns whether this source has the conda archive. Only sources on the local disk implement this. */
  has?(archive: Archive): boolean;
  /** Returns the archive's contents. `onProgress` receives the number of bytes downloaded so far. */
  read(archive: Archive, onProgress: (doneBytes: number) => void, signal?: AbortSignal): Promise<Buffer>;
}

const DEFAULT_CHANNEL = 'https://conda.anaconda.org/conda-forge';
const STALL_TIMEOUT_MS = 60_000;
const OFFLINE_HINT = 'specify a file that "strata extensions download" of this Strata release created';

/**
 * Opens a source of package archives. `location` is a conda channel's URL, a directory, one conda archive, or a tar
 * file of archives.
 */
export function openSource(location = process.env['STRATA_CONDA_CHANNEL'] || DEFAULT_CHANNEL): Source {
  const url = URL.parse(location);
  if (url?.protocol === 'http:' || url?.protocol === 'https:') return channelSource(url);
  const path = url?.protocol === 'file:' ? fileURLToPath(url) : location;
  if (!existsSync(path)) {
    const shown = path.replace(/\/\/.*@/, '//');
    throw new StrataError('bad-request', `"${shown}" is neither a file nor an HTTP URL: ${OFFLINE_HINT}`);
  }
  if (statSync(path).isDirectory()) {
    const find = (archive: Archive) => [join(path, archive.path), join(path, basename(archive.path))].find(existsSync);
    return localSource(
      path,
      (archive) => find(archive) !== undefined,
      (archive) => readFile(find(archive)!),
    );
  }
  if (!path.endsWith('.conda')) return tarSource(path);
  return localSource(
    path,
    (archive) => basename(archive.path) === basename(path),
    () => readFile(path),
  );
}

function localSource(
  name: string,
  has: (archive: Archive) => boolean,
  read: (archive: Archive) => Promise<Buffer>,
): Source {
  return {
    name,
    has,
    async read(archive) {
      if (has(archive)) return verified(archive, await read(archive), name);
      throw new StrataError('bad-request', `${name} does not contain ${archive.path}: ${OFFLINE_HINT}`);
    },
  };
}

function tarSource(file: string): Source {
  const contents = new Map<string, Uint8Array>();
  try {
    listSync({ file, strict: true, onEntry: (entry) => void contents.set(basename(entry.path), entry.bytes()) });
  } catch (error) {
    throw new StrataError('bad-request', `could not read ${file} (${reasonOf(error)}): ${OFFLINE_HINT}`, {
      cause: error,
    });
  }
  return localSource(
    file,
    ({ path }) => contents.has(basename(path)),
    async ({ path }) => Buffer.from(contents.get(basename(path))!),
  );
}

function channelSource({ origin, pathname, username, password }: URL): Source {
  const base = origin + pathname.replace(/\/+$/, '');
  // Remove the access token that a conda channel's URL may have in its path.
  const name = base.replace(/\/t\/[^/]+/, '');
  const credentials = Buffer.from(decodeURIComponent(`${username}:${password}`)).toString('base64');
  const headers = new Headers(username || password ? { authorization: `Basic ${credentials}` } : {});
  return {
    name,
    async read(archive, onProgress, signal) {
      const cachePath = join(cacheDirectory(), 'downloads', archive.path);
      const cached = await readFile(cachePath).catch(() => undefined);
      if (cached !== undefined && sha256Of(cached) === archive.sha256) return cached;
      const url = `${base}/${archive.path}`;
      const bytes = await download(url, { headers, signal }, archive.sizeBytes, onProgress).catch((error: unknown) => {
        signal?.throwIfAborted();
        throw new StrataError(
          'unavailable',
          `could not download ${name}/${archive.path} (${reasonOf(error)}): try again, set STRATA_CONDA_CHANNEL ` +
            'to a mirror of conda-forge, or install offline with "strata extensions download" ' +
            'and "strata extensions install --from"',
          { cause: error },
        );
      });
      await saveInCache(cachePath, verified(archive, bytes, name));
      return bytes;
    },
  };
}

async function download(
  url: string,
  { headers, signal }: RequestInit,
  maxBytes: number,
  onProgress: (doneBytes: number) => void,
): Promise<Buffer> {
  const stalled = new AbortController();
  const timer = setTimeout(
    () => stalled.abort(new Error(`the server stopped responding for ${STALL_TIMEOUT_MS / 1000} s`)),
    STALL_TIMEOUT_MS,
  );
  try {
    const response = await fetch(url, {
      headers,
      signal: AbortSignal.any([stalled.signal, ...(signal ? [signal] : [])]),
    });
    if (!response.ok || response.body === null) {
      await response.body?.cancel();
      throw new Error(`HTTP status ${response.status}`);
    }
    const chunks: Uint8Array[] = [];
    let doneBytes = 0;
    for await (const chunk of response.body as AsyncIterable<Uint8Array>) {
      timer.refresh();
      chunks.push(chunk);
      doneBytes += chunk.length;
      if (doneBytes > maxBytes) throw new Error(`the response exceeds the expected ${maxBytes} bytes`);
      onProgress(doneBytes);
    }
    return Buffer.concat(chunks);
  } finally {
    clearTimeout(timer);
  }
}

async function saveInCache(path: string, bytes: Buffer): Promise<void> {
  try {
    makeDirectories(dirname(path), 0o755);
    await writeFile(path, bytes);
  } catch {
    // A failure to write the download cache is ignored: a read-only or full cache only costs another download.
  }
}

function verified(archive: Archive, bytes: Buffer, sourceName: string): Buffer {
  const actual = sha256Of(bytes);
  if (actual === archive.sha256) return bytes;
  throw new StrataError(
    'bad-request',
    `${archive.path} from ${sourceName} has SHA-256 ${actual} instead of ${archive.sha256}: ` +
      'download it again, or use another source',
  );
}

function sha256Of(bytes: Buffer): string {
  return createHash('sha256').update(bytes).digest('hex');
}

function reasonOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return (error.cause instanceof Error && error.cause.message) || error.message;
}
