/**
 * Runs the backups that the API requests, one at a time and in the background. See backup-run.ts and
 * backup-directory.ts.
 */
import { randomUUID } from 'node:crypto';
import { existsSync, realpathSync } from 'node:fs';
import { dirname, join, relative, resolve, sep } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { BackupAdmin, BackupStatus } from '../../api/backups.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { BackupDirectory, type BackupFile } from './backup-directory.ts';
import { BackupRun } from './backup-run.ts';
import type { BackupSource } from './backup-source.ts';

export interface BackupsOptions {
  readonly source: BackupSource;
  /** ID of the platform's object store. */
  readonly platform: string;
  /**
   * The paths of the platform's own data, which a backup must not overlap. Absent if the platform runs on other hosts.
   */
  readonly local?: { readonly dataDirectory: string; readonly objectStoreUrl: string };
  readonly strataVersion: string;
  readonly log?: Logger;
}

interface Running {
  readonly run: BackupRun;
  readonly cancelled: AbortController;
  readonly done: Promise<void>;
}

export class Backups implements BackupAdmin {
  readonly #options: BackupsOptions;
  #latest: BackupStatus | undefined;
  #running: Running | undefined;
  #isBeginning = false;

  constructor(options: BackupsOptions) {
    this.#options = options;
  }

  async begin(directory: string): Promise<BackupStatus> {
    const { platform, strataVersion, log } = this.#options;
    const path = resolve(directory);
    if (this.#isBeginning || this.#running !== undefined) {
      throw new StrataError(
        'conflict',
        `a backup to ${this.#latest?.directory ?? path} is in progress: wait for it to finish`,
      );
    }
    this.#isBeginning = true;
    try {
      this.#assertApart(path);
      const startedAtMs = Date.now();
      const file: BackupFile = { version: 1, platform, strataVersion, startedAtMs };
      const target = await BackupDirectory.open(path, file);
      this.#latest = { id: randomUUID(), directory: path, state: 'running', startedAtMs, doneBytes: 0, totalBytes: 0 };
      const cancelled = new AbortController();
      const run = new BackupRun(this.#options.source, target, cancelled.signal);
      const done = this.#make(run, target, file).finally(() => (this.#running = undefined));
      this.#running = { run, cancelled, done };
      log?.info({ directory: path }, 'backup started');
      return this.#latest;
    } finally {
      this.#isBeginning = false;
    }
  }

  get(id: string): BackupStatus {
    const status = this.#latest;
    if (status?.id !== id) {
      throw new StrataError(
        'not-found',
        `backup ${id} is not known: the platform has restarted, or has run another backup since`,
      );
    }
    return this.#running === undefined ? status : { ...status, ...this.#running.run.progress };
  }

  async cancel(id: string): Promise<BackupStatus> {
    this.get(id);
    await this.close('the backup was cancelled');
    return this.get(id);
  }

  /** Cancels the running backup, if any, and waits for it to stop. */
  async close(reason = 'the platform was stopped'): Promise<void> {
    this.#running?.cancelled.abort(new StrataError('unavailable', reason));
    await this.#running?.done;
  }

  /** Runs a backup and records its outcome. Never rejects. */
  async #make(run: BackupRun, target: BackupDirectory, file: BackupFile): Promise<void> {
    const { log } = this.#options;
    let end: Partial<BackupStatus>;
    try {
      const content = await run.run();
      const finishedAtMs = Date.now();
      target.commit({ ...file, finishedAtMs });
      end = { state: 'finished', finishedAtMs, ...content };
      // Only log a failure to delete the older backup's layers, because the new backup is already complete.
      await run.tidy().catch((error: unknown) => log?.warn({ err: error }, 'could not clean up an older backup'));
      log?.info({ directory: target.path, ...end, ...run.progress }, 'backup completed');
    } catch (error) {
      const failure = explainDiskFull(error, target.path);
      end = { state: 'failed', finishedAtMs: Date.now(), error: failure.message };
      log?.error({ directory: target.path, err: error }, 'backup failed');
    }
    target.close();
    this.#latest = { ...this.#latest!, ...run.progress, ...end };
  }

  /**
   * Rejects a path that overlaps the data directory or the object store. Such a backup would contain itself, and be
   * lost with the original.
   */
  #assertApart(path: string): void {
    if (this.#options.local === undefined) return;
    const { dataDirectory, objectStoreUrl } = this.#options.local;
    const store = /^file:/i.test(objectStoreUrl) ? fileURLToPath(objectStoreUrl) : objectStoreUrl;
    const own = [dataDirectory, ...(store.startsWith('/') ? [store] : [])];
    const target = realPathOf(path);
    for (const each of own.map(realPathOf)) {
      if (!contains(each, target) && !contains(target, each)) continue;
      const what = each === target ? 'is' : contains(each, target) ? 'is inside' : 'contains';
      throw new StrataError(
        'bad-request',
        `${path} ${what} the running platform’s ${each}: choose a separate directory`,
      );
    }
  }
}

/** Like `realpathSync`, but the path need not exist yet. */
export function realPathOf(path: string): string {
  return existsSync(path) ? realpathSync(path) : join(realPathOf(dirname(path)), path.slice(dirname(path).length));
}

export function contains(directory: string, path: string): boolean {
  const way = relative(directory, path);
  return way === '' || (way !== '..' && !way.startsWith(`..${sep}`));
}

function explainDiskFull(error: unknown, path: string): StrataError {
  const known = toStrataError(error);
  if (!/\b(ENOSPC|EDQUOT)\b/.test(known.message)) return known;
  return new StrataError('unavailable', `there is no space left in ${path}: free up space, then run the backup again`);
}
