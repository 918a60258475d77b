/**
 * Runs the backups that the API requests, one at a time and in the background. See backup-run.ts and
 * backup-directory.ts.
 */
import { existsSync, realpathSync } from 'node:fs';
import { dirname, join, relative, resolve, sep } from 'node:path';
import { fileURLToPath } from 'node:url';
import { type Job, JobCancelled, type JobRunner } from '../../api/jobs/job.ts';
import { formatProgress } from '../../base/format.ts';
import type { BackupAdmin } from '../../api/backups.ts';
import type { Backup } from '../../api/v2/backups.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { BackupDirectory } from './backup-directory.ts';
import { BackupRun } from './backup-run.ts';
import type { BackupSource } from './backup-source.ts';
import { BackupStore, type BackupStoreOptions, isBucket } from './backup-store.ts';
import type { BackupFile, BackupTarget } from './backup-target.ts';

export interface BackupsOptions {
  readonly jobs: JobRunner<'backup'>;
  readonly source: BackupSource;
  /** ID of the platform's object store. */
  readonly platform: string;
  /**
   * The paths of the platform's own data, which a backup must not overlap. Absent if the platform runs on other hosts.
   */
  readonly local?: { readonly dataDirectory: string; readonly objectStoreUrl: string };
  /** Absent if this process lacks the platform's keys. */
  readonly encrypted?: BackupStoreOptions;
  readonly strataVersion: string;
  readonly onComplete?: (directory: string, startedAtMs: number) => void;
  readonly log?: Logger;
}

export class Backups implements BackupAdmin {
  /** Set if the latest backup is complete, but what it replaces could not be deleted. */
  cleanupFailure: string | undefined;
  readonly #options: BackupsOptions;
  #latest:
    | { status: Omit<Backup, 'done_bytes' | 'total_bytes'>; readonly job: Job; readonly run: BackupRun }
    | undefined;
  readonly #closing = new AbortController();
  #running: Promise<unknown> | undefined;

  constructor(options: BackupsOptions) {
    this.#options = options;
  }

  async begin(directory: string, isEncrypted: boolean): Promise<Backup> {
    const { platform, strataVersion, source, jobs, local, encrypted } = this.#options;
    const path = isBucket(directory) ? directory : resolve(directory);
    if (this.#running !== undefined) {
      throw new StrataError(
        'conflict',
        `a backup to ${this.#latest?.status.directory ?? path} is in progress: wait for it to finish`,
      );
    }
    assertApart(path, local);
    const begun = Promise.withResolvers<Backup>();
    const work = async (job: Job): Promise<void> => {
      const startedAtMs = Date.now();
      const file: BackupFile = { version: 1, platform, strataVersion, startedAtMs };
      // Unlike the job's signal, this one also ends the opening of the target, and the deletion of older backups.
      const signal = AbortSignal.any([job.signal, this.#closing.signal]);
      const target = await (isEncrypted
        ? BackupStore.open(path, file, encrypted!, signal)
        : BackupDirectory.open(path, file));
      const run = new BackupRun(source, target, signal);
      const startedAt = new Date(startedAtMs).toISOString();
      this.#latest = { job, run, status: { id: job.id, directory: path, state: 'running', started_at: startedAt } };
      begun.resolve(this.get(job.id));
      await this.#make(target, file);
    };
    this.#running = jobs
      .perform('backup', {}, work)
      .finally(() => (this.#running = undefined))
      .catch(begun.reject);
    return begun.promise;
  }

  get(id: string): Backup {
    if (this.#latest?.job.id !== id) {
      throw new StrataError(
        'not-found',
        `backup ${id} is not known: the platform has restarted, or has run another backup since`,
      );
    }
    const { doneBytes, totalBytes } = this.#latest.run.progress;
    return { ...this.#latest.status, done_bytes: doneBytes, total_bytes: totalBytes };
  }

  async cancel(id: string): Promise<Backup> {
    this.get(id);
    await this.#stop(new JobCancelled('the backup was cancelled'));
    return this.get(id);
  }

  /** Resolves when the outcome of the running backup, if any, is recorded. */
  async ended(): Promise<void> {
    await this.#running;
  }

  /** Cancels the running backup, if any, and waits for it to stop. */
  async close(): Promise<void> {
    const reason = new StrataError('unavailable', 'the platform was stopped');
    this.#closing.abort(reason);
    await this.#stop(reason);
  }

  async #stop(reason: StrataError): Promise<void> {
    if (this.#latest?.status.state === 'running') this.#latest.job.cancel(reason);
    await this.#running;
  }

  async #make(target: BackupTarget, file: BackupFile): Promise<void> {
    const { log } = this.#options;
    const { job, run, status } = this.#latest!;
    let end: Partial<Backup> = {};
    try {
      log?.info({ directory: target.path }, 'backup started');
      await job.step('copy');
      job.progress = () => formatProgress(run.progress);
      const content = await run.run();
      await job.step('switch');
      const finishedAtMs = Date.now();
      await target.commit({ ...file, finishedAtMs }, run.layers);
      job.commit();
      const size = { size_bytes: content.sizeBytes, branch_count: content.branchCount };
      end = { state: 'finished', finished_at: new Date(finishedAtMs).toISOString(), ...size };
      // The new backup is complete, even if the older backup's layers cannot be deleted.
      this.cleanupFailure = undefined;
      await run.tidy().catch((error: unknown) => {
        log?.warn({ err: error }, 'could not clean up an older backup');
        this.cleanupFailure = `could not delete older backups: ${toStrataError(error).message}`;
      });
      this.#options.onComplete?.(target.path, file.startedAtMs);
      log?.info({ directory: target.path, ...content, ...run.progress }, 'backup completed');
    } catch (error) {
      const failure = explainDiskFull(error, target.path);
      end = { state: 'failed', finished_at: new Date().toISOString(), error: failure.message };
      log?.error({ directory: target.path, err: error }, 'backup failed');
      throw failure;
    } finally {
      target.close();
      this.#latest!.status = { ...status, ...end };
    }
  }
}

/**
 * Rejects a path that overlaps the data directory or the object store. Such a backup would contain itself, and be
 * lost with the original.
 */
export function assertApart(path: string, local: BackupsOptions['local']): void {
  if (local === undefined || isBucket(path)) return;
  const { dataDirectory, objectStoreUrl } = local;
  const store = /^file:/i.test(objectStoreUrl) ? fileURLToPath(objectStoreUrl) : objectStoreUrl;
  const own = [dataDirectory, ...(store.startsWith('/') ? [store] : [])];
  const target = realPathOf(path);
  for (const each of own.map(realPathOf)) {
    if (!contains(each, target) && !contains(target, each)) continue;
    const what = each === target ? 'is' : contains(each, target) ? 'is inside' : 'contains';
    throw new StrataError('bad-request', `${path} ${what} the running platform’s ${each}: choose a separate directory`);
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
