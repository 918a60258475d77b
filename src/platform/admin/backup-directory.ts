/**
 * The directory of a backup: a data directory (platform-directory.ts) from which no platform was started yet.
 *
 *   backup.json       of which platform, and when it was finished, if it was; gone when a platform has taken the directory over
 *   state.db  secrets.json  password-key  api-key  tls/
 *   object-store/     layers and indexes of every branch, and no WAL: logs begin where the pages end
 *   incoming/         objects on their way
 *   next.partial/     what a newer backup will have in the place of the files above, and of object-store/indexes
 *   next/             the same, whole
 *   .gitignore        keeps the backup out of the user's repository
 *   lock              held by who writes here, or by a platform
 *
 * Invariant: at any moment there is one whole backup, the older one until next.partial is renamed to next, the newer one from then on; or backup.json says that there is
 * none yet. Layers never change, so those of both lie side by side; what no index names goes last. Whoever comes upon a `next` puts it in its place first.
 */
import {
  copyFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
} from 'node:fs';
import { join } from 'node:path';
import { makeDirectories } from '../../base/disk/directories.ts';
import { type DirectoryLock, lockDirectory } from '../../base/disk/directory-lock.ts';
import { fsyncDirectory, writeFileDurably } from '../../base/disk/durable-file.ts';
import { addIgnoreRules, EVERYTHING, GIT_IGNORE_FILE_NAME } from '../../base/disk/git-ignore.ts';
import { StrataError } from '../../base/errors.ts';
import { STATE_FILE_NAME } from '../../control/state/state.ts';

export interface BackupFile {
  readonly version: 1;
  /** Id of the platform's object store. A platform that was started from a backup has another. */
  readonly platform: string;
  readonly strataVersion: string;
  readonly startedAtMs: number;
  /** Absent: there is no whole backup here. */
  readonly finishedAtMs?: number;
}

const BACKUP_FILE_NAME = 'backup.json';
export const OBJECT_STORE = 'object-store';
/** Of pageserver/remote/object-names.ts. */
const INDEXES = 'indexes';
const INCOMING = 'incoming';
const PARTIAL = 'next.partial';
const NEXT = 'next';
/** What a platform makes when it starts; a backup has none. */
const STARTED = 'pageserver';
/** In a new file system, and from who has looked at the directory before. */
const IGNORED = ['lost+found', 'lock', GIT_IGNORE_FILE_NAME];

export class BackupDirectory {
  readonly path: string;
  readonly #lock: DirectoryLock;

  private constructor(path: string, lock: DirectoryLock) {
    this.path = path;
    this.#lock = lock;
  }

  /** Makes it where it is not there. Throws `conflict` when it holds anything but a backup of this platform, or is in use. */
  static async open(path: string, file: Omit<BackupFile, 'finishedAtMs'>): Promise<BackupDirectory> {
    try {
      makeDirectories(path, 0o700);
      assertUsable(path, file.platform);
      addIgnoreRules(path, [EVERYTHING]);
    } catch (error) {
      if (error instanceof StrataError) throw error;
      const reason = error instanceof Error ? error.message : String(error);
      throw new StrataError('bad-request', `cannot use ${path} for a backup (${reason}): choose another directory`);
    }
    const lock = await lockDirectory(path, 0);
    try {
      const directory = new BackupDirectory(realpathSync(path), lock);
      finishSwitch(path);
      if (readBackupFile(path) === undefined) writeBackupFile(path, file);
      directory.#removeUnfinished();
      makeDirectories(directory.incoming, 0o700);
      makeDirectories(directory.partial, 0o700);
      return directory;
    } catch (error) {
      lock.release();
      throw error;
    }
  }

  get objectStore(): string {
    return join(this.path, OBJECT_STORE);
  }

  get incoming(): string {
    return join(this.path, INCOMING);
  }

  /** What is written here, durably, takes the place of what has its name in the directory; `indexes` that of the object store's. */
  get partial(): string {
    return join(this.path, PARTIAL);
  }

  /** From here on the new backup is the one that is there. */
  commit(file: BackupFile): void {
    writeBackupFile(this.partial, file);
    renameSync(this.partial, join(this.path, NEXT));
    fsyncDirectory(this.path);
    finishSwitch(this.path);
  }

  close(): void {
    this.#removeUnfinished();
    this.#lock.release();
  }

  #removeUnfinished(): void {
    for (const name of [INCOMING, PARTIAL]) rmSync(join(this.path, name), { recursive: true, force: true });
  }
}

/**
 * To be called by a platform that has the directory's lock, before it reads anything there; undefined when it is no backup. Throws `conflict` for one that was never
 * finished.
 */
export function openBackup(dataDirectory: string): BackupFile | undefined {
  finishSwitch(dataDirectory);
  const file = readBackupFile(dataDirectory);
  if (file === undefined) return undefined;
  if (file.finishedAtMs === undefined) throw unfinished(dataDirectory);
  for (const name of [INCOMING, PARTIAL]) rmSync(join(dataDirectory, name), { recursive: true, force: true });
  ownState(dataDirectory);
  return file;
}

/** Changes nothing. Throws unless the directory holds a complete backup from which no platform was started. */
export function inspectBackup(path: string): BackupFile {
  const file = readBackupFile(path);
  const isStarted = existsSync(join(path, STARTED));
  if (file === undefined || isStarted) {
    const what = isStarted ? 'is the data directory of a platform, not a backup' : 'holds no backup';
    throw new StrataError('bad-request', `${path} ${what}: specify a directory that "strata backup" has written`);
  }
  if (file.finishedAtMs === undefined || existsSync(join(path, NEXT))) throw unfinished(path);
  return file;
}

function unfinished(path: string): StrataError {
  const next = `run "strata backup ${path}" again on the platform that it belongs to`;
  return new StrataError('conflict', `${path} contains an unfinished backup: ${next}`);
}

/** Of all files only the state is written in place: copies that share their files (`cp -l`, `rsync --link-dest`) would change with it. */
function ownState(dataDirectory: string): void {
  const path = join(dataDirectory, STATE_FILE_NAME);
  if (!existsSync(path) || statSync(path).nlink === 1) return; // It may be in Postgres by now.
  copyFileSync(path, `${path}.partial`);
  renameSync(`${path}.partial`, path);
}

/** The directory is a platform's from now on. */
export function endBackup(dataDirectory: string): void {
  rmSync(join(dataDirectory, BACKUP_FILE_NAME), { force: true });
  fsyncDirectory(dataDirectory);
}

/** May be interrupted anywhere, and is then done again: each file is in `next` until it is in its place. */
function finishSwitch(path: string): void {
  const next = join(path, NEXT);
  if (!existsSync(next)) return;
  // The file that says what is here comes last.
  const names = readdirSync(next).filter((name) => name !== BACKUP_FILE_NAME);
  for (const name of [...names, BACKUP_FILE_NAME]) {
    if (!existsSync(join(next, name))) continue;
    const target = name === INDEXES ? join(path, OBJECT_STORE, INDEXES) : join(path, name);
    rmSync(target, { recursive: true, force: true });
    renameSync(join(next, name), target);
  }
  fsyncDirectory(join(path, OBJECT_STORE));
  fsyncDirectory(path);
  rmSync(next, { recursive: true });
}

function assertUsable(path: string, platform: string): void {
  const names = readdirSync(path).filter((name) => !IGNORED.includes(name));
  if (names.length === 0) return;
  const refuse = (what: string): never => {
    throw new StrataError('conflict', `${path} ${what}: choose another directory, or empty this one`);
  };
  const file = names.includes(BACKUP_FILE_NAME) ? readBackupFile(path) : undefined;
  if (names.includes(STARTED)) refuse('is the data directory of a platform (new, or started from a backup)');
  if (file === undefined) refuse(`contains files that are not a backup (${names.slice(0, 3).join(', ')})`);
  else if (file.platform !== platform) refuse('contains a backup of another platform');
}

function readBackupFile(path: string): BackupFile | undefined {
  const name = join(path, BACKUP_FILE_NAME);
  let file: BackupFile;
  try {
    file = JSON.parse(readFileSync(name, 'utf8')) as BackupFile;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw new StrataError('conflict', `could not read ${name}: ${error instanceof Error ? error.message : ''}`);
  }
  if (file.version === 1 && typeof file.platform === 'string') return file;
  throw new StrataError('conflict', `${name} was written by another version of Strata: use that version`);
}

function writeBackupFile(path: string, file: BackupFile): void {
  writeFileDurably(join(path, BACKUP_FILE_NAME), `${JSON.stringify(file, undefined, 2)}\n`, 0o600);
}
