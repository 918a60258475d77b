/** The service `uploads` of a pageserver: scratch directories for `strata import --pgdata`. */
import { constants, rmSync } from 'node:fs';
import { mkdir, open, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { UploadEntry } from '../../api/v2/tools.ts';
import { StrataError } from '../../base/errors.ts';

export interface UploadService {
  /** The directory exists until `use` ends or the link to control is lost. */
  hold(id: string, use: (directory: string) => Promise<void>): Promise<void>;
  write(id: string, entries: readonly UploadEntry[]): Promise<void>;
}

export function uploadService(root: string): UploadService {
  rmSync(root, { recursive: true, force: true }); // An earlier process may have been killed.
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
          await mkdir(target);
          continue;
        }
        await using file = await open(target, constants.O_CREAT | constants.O_WRONLY | constants.O_APPEND, 0o600);
        const { size } = await file.stat();
        if (size !== offset)
          throw new StrataError('conflict', `the next part of ${path} begins at ${size}, not ${offset}`);
        await file.appendFile(data, 'base64');
      }
    },
  };
}

/** An upload cannot create links, so checking the name is enough. */
function below(directory: string, path: string): string {
  if (path.split('/').every((name) => !['', '.', '..'].includes(name))) return join(directory, path);
  throw new StrataError(
    'bad-request',
    `cannot upload ${JSON.stringify(path)}: use a relative path without "." or ".."`,
  );
}
