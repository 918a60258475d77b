/** The service `uploads` of a pageserver: scratch directories for `strata import --pgdata`. */
import { constants, rmSync } from 'node:fs';
import { mkdir, open, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { UploadEntry } from '../../api/v2/tools.ts';
import { StrataError } from '../../base/errors.ts';

export interface UploadService {
  /** Creates a scratch directory, which exists until `use` ends or the link to the control plane is lost. */
  hold(id: string, use: (directory: string) => Promise<void>): Promise<void>;
  write(id: string, entries: readonly UploadEntry[]): Promise<void>;
}

/** Error messages for the file system errors that an uploaded entry can cause, by error code. */
const REASONS: Readonly<Record<string, string>> = {
  EEXIST: 'it already exists',
  EISDIR: 'it is a directory',
  ENOENT: 'upload its parent directory first',
  ENOTDIR: 'its parent is a file',
  ENAMETOOLONG: 'the name is too long',
  ERR_INVALID_ARG_VALUE: 'the name contains a null byte',
};

export function uploadService(root: string): UploadService {
  rmSync(root, { recursive: true, force: true }); // Remove upload directories left behind by a killed process.
  return {
    hold: async (id, use) => {
      const directory = below(root, id);
      await mkdir(directory, { recursive: true, mode: 0o700 });
      await use(directory).finally(() => rm(directory, { recursive: true, force: true, maxRetries: 5 }));
    },
    write: async (id, entries) => {
      for (const { path, offset = 0, data } of entries) {
        const target = below(below(root, id), path);
        if (data === undefined) {
          await mkdir(target).catch(refuse(path));
          continue;
        }
        const flags = constants.O_CREAT | constants.O_WRONLY | constants.O_APPEND;
        await using file = await open(target, flags, 0o600).catch(refuse(path));
        const { size } = await file.stat();
        if (size !== offset)
          throw new StrataError('conflict', `the next part of ${path} begins at ${size}, not ${offset}`);
        await file.appendFile(data, 'base64');
      }
    },
  };
}

function refuse(path: string): (error: NodeJS.ErrnoException) => never {
  return (error) => {
    const reason = REASONS[error.code ?? ''];
    if (reason === undefined) throw error;
    throw new StrataError('bad-request', `cannot upload ${JSON.stringify(path)}: ${reason}`, { cause: error });
  };
}

/**
 * Resolves `path` inside `directory`. An upload cannot create links, so checking the path is enough to prevent an
 * escape.
 */
function below(directory: string, path: string): string {
  if (path.split('/').every((name) => !['', '.', '..'].includes(name))) return join(directory, path);
  throw new StrataError(
    'bad-request',
    `cannot upload ${JSON.stringify(path)}: use a relative path without "." or ".."`,
  );
}
