/**
 * Records where this user's platforms run, so that the command line finds them from any directory. Each platform has
 * one file, with mode 0600, in `strata/running/` below the user's state directory (XDG_STATE_HOME, or else
 * ~/.local/state). The file contains the path of the data directory. It is created when the platform is ready, and
 * removed when it stops. A killed platform's file stays until its next start, so readers must check the data directory
 * to see whether the platform runs.
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { stateDirectory } from '../../base/disk/state-directory.ts';

/** Records a running platform. `dataDirectory` must be absolute. Returns a function that removes the record. */
export function noteRunningPlatform(dataDirectory: string, environment: NodeJS.ProcessEnv): () => void {
  const directory = directoryOf(environment);
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  for (const path of noteFiles(directory)) {
    if (!existsSync(readNote(path) ?? '')) rmSync(path, { force: true });
  }
  // Every command loads this module, and few need node:crypto, which is slow to load.
  const { createHash } = process.getBuiltinModule('node:crypto');
  const note = join(directory, createHash('sha256').update(dataDirectory).digest('hex').slice(0, 12));
  writeFileSync(note, `${dataDirectory}\n`, { mode: 0o600 });
  return () => rmSync(note, { force: true });
}

/** Returns the data directories of platforms that are running or were killed. */
export function notedPlatforms(environment: NodeJS.ProcessEnv): readonly string[] {
  return noteFiles(directoryOf(environment)).flatMap((path) => readNote(path) ?? []);
}

function directoryOf(environment: NodeJS.ProcessEnv): string {
  return join(stateDirectory(environment), 'running');
}

function noteFiles(directory: string): readonly string[] {
  return existsSync(directory) ? readdirSync(directory).map((name) => join(directory, name)) : [];
}

/** Reads the record of a running platform. Returns undefined if its file has been removed meanwhile. */
function readNote(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8').trimEnd();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}
