/**
 * Uploads a stopped Postgres data directory to a cluster. The pageserver then validates it as it does on a single
 * machine.
 */
import { createReadStream, existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { join, posix } from 'node:path';
import type { UploadEntry } from '../../api/v2/tools.ts';
import { CliError } from '../../base/cli-error.ts';
import type { ByteProgress } from '../../base/format.ts';
import { CONTROL_FILE_PATH, decodeControlFile } from '../../postgres/control-file.ts';
import { WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import type { PlatformClient } from '../client/platform.ts';

const PART_BYTES = 2 * 1024 * 1024;
const PART_ENTRIES = 1_000;
/** Logs, TLS keys and the user's own files in the Postgres data directory are not uploaded. */
const NEEDED =
  /^(base|global|pg_(?!log$)[a-z_]+|PG_VERSION|postgresql(\.auto)?\.conf|backup_label|tablespace_map|\w+\.signal)$/;

/**
 * Uploads the directory and calls `use` with the name of the uploaded copy in the cluster. The copy is discarded if
 * anything fails.
 */
export async function withUpload<T>(
  api: PlatformClient,
  directory: string,
  onProgress: (progress: ByteProgress) => void,
  use: (dataDirectory: string) => Promise<T>,
): Promise<T> {
  const upload = await api.request('POST /uploads');
  try {
    const control = readStopped(directory);
    const { checkPoint, checkPointCopy } = decodeControlFile(control);
    const segments = [0, WAL_SEGMENT_SIZE].map((ahead) => walFileName(checkPointCopy.timelineId, checkPoint + ahead));
    for await (const entries of partsOf(directory, segments, onProgress))
      await api.request('PATCH /uploads/:id', { id: upload.id, body: { entries } });
    if (!readStopped(directory).equals(control)) {
      throw new CliError(`${directory} was started during the import: stop it and import it again`);
    }
    return await use(upload.data_directory);
  } catch (error) {
    // Ignore a failed deletion, because an abandoned upload expires.
    await api.request('DELETE /uploads/:id', { id: upload.id }).catch(() => {});
    if (error instanceof CliError) throw error;
    throw new CliError(`could not read ${directory}: ${(error as Error).message}`, 1, { cause: error });
  }
}

/** Checks that `directory` belongs to a stopped Postgres, and returns the contents of its control file. */
function readStopped(directory: string): Buffer {
  if (!statSync(join(directory, 'PG_VERSION'), { throwIfNoEntry: false })) {
    throw new CliError(`${directory} is not a Postgres data directory: it has no file PG_VERSION`);
  }
  if (existsSync(join(directory, 'postmaster.pid'))) {
    throw new CliError(
      `${directory} has a postmaster.pid: stop Postgres cleanly (pg_ctl -D ${directory} stop -m fast)`,
    );
  }
  return readFileSync(join(directory, CONTROL_FILE_PATH));
}

async function* partsOf(
  directory: string,
  segments: readonly string[],
  onProgress: (progress: ByteProgress) => void,
): AsyncGenerator<UploadEntry[]> {
  const found = [...walk(directory, '', segments)];
  const totalBytes = found.reduce((sum, { size = 0 }) => sum + size, 0);
  const part: UploadEntry[] = [];
  let [doneBytes, sentBytes] = [0, 0];
  for (const { path, size } of found) {
    if (part.length >= PART_ENTRIES) yield part.splice(0);
    if (!size) {
      part.push(size === undefined ? { path } : { path, data: '' });
      continue;
    }
    const startBytes = doneBytes;
    const file = createReadStream(join(directory, path), { highWaterMark: Math.min(size, PART_BYTES) });
    for await (const bytes of file as AsyncIterable<Buffer>) {
      part.push({ path, offset: doneBytes - startBytes, data: bytes.toString('base64') });
      doneBytes += bytes.length;
      if (doneBytes - sentBytes < PART_BYTES) continue;
      yield part.splice(0);
      sentBytes = doneBytes;
      onProgress({ doneBytes, totalBytes });
    }
  }
  yield part;
}

/** Lists files recursively, following symbolic links. A directory has no size, and precedes its entries. */
function* walk(root: string, parent: string, segments: readonly string[]): Generator<{ path: string; size?: number }> {
  for (const name of readdirSync(join(root, parent))) {
    if ((parent === '' && !NEEDED.test(name)) || (parent === 'pg_wal' && !segments.includes(name))) continue;
    const path = posix.join(parent, name);
    const status = statSync(join(root, path));
    if (status.isFile()) yield { path, size: status.size };
    if (!status.isDirectory()) continue;
    yield { path };
    // Skip the contents of tablespaces, because the import rejects them.
    if (parent !== 'pg_tblspc') yield* walk(root, path, segments);
  }
}
