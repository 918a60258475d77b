/**
 * Writes a backup to a backup store in each interval. Intervals count from 1970 in UTC, so a daily backup is due at
 * midnight. The store itself shows which backup was the last, so a restart or a new leader neither skips nor repeats
 * one.
 */
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BackupMonitor } from '../../api/backups.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import { toStrataError } from '../../base/errors.ts';
import { formatDuration } from '../../base/format.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import type { BackupSetting } from './backup-setting.ts';
import { type BackupStoreOptions, isBucket, listBackups, platformOf } from './backup-store.ts';
import { assertApart, Backups, type BackupsOptions } from './backups.ts';

const POLL_MS = 600_000;
const FIRST_RETRY_MS = 10_000;
const RETRY_MS_MAX = 3_600_000;
/** A backup counts as failing if it runs for longer than this, and than the interval. */
const SLOW_MS = 3_600_000;

export class ScheduledBackups implements BackupMonitor {
  readonly #schedule: BackupSetting;
  readonly #options: BackupsOptions;
  readonly #backups: Backups;
  readonly #closing = new AbortController();
  /** When the last complete backup began, or 0 if there is none. Undefined until the store has been read. */
  #lastMs: number | undefined;
  #failure: string | undefined;
  #runningSinceMs: number | undefined;
  /** True if the last backup did not find the earlier ones. */
  #hasLostBackups = false;

  constructor(schedule: BackupSetting, options: BackupsOptions & { readonly encrypted: BackupStoreOptions }) {
    assertApart(schedule.location, options.local);
    options.encrypted.keys.ensure();
    this.#schedule = schedule;
    this.#options = options;
    this.#backups = new Backups({ ...options, encrypted: { ...options.encrypted, keptCount: schedule.keptCount } });
  }

  start(cleanup: Cleanup): void {
    if (this.#schedule.isPaused) return;
    const running = this.#run();
    cleanup.add(async () => {
      this.#closing.abort();
      await this.#backups.close();
      await running;
    });
  }

  /** `lastMs` is when the last complete backup began. It is 0 or undefined if none is known. */
  get status(): { readonly location: string; readonly lastMs: number | undefined } {
    return { location: this.#schedule.location, lastMs: this.#lastMs };
  }

  examine(): Finding[] {
    const { location, intervalMs, isPaused } = this.#schedule;
    const found = (problem: string, next: string) => [{ about: 'backups', problem, next_step: next, is_mended: false }];
    if (isPaused) {
      const problem = `the scheduled backups to ${location} are paused, because the object store's URL has changed`;
      return found(problem, 'start with --backup-to; if this platform is a copy, specify another location or none');
    }
    const last = this.#lastMs ? `; the last complete one is from ${new Date(this.#lastMs).toISOString()}` : '';
    if (this.#failure !== undefined) {
      const problem = `the scheduled backup has failed (${this.#failure})${last}`;
      return found(problem, 'fix the cause; Strata retries within an hour');
    }
    const runningMs = Date.now() - (this.#runningSinceMs ?? Infinity);
    if (runningMs > Math.max(SLOW_MS, intervalMs)) {
      const problem = `the scheduled backup has been running for ${formatDuration(runningMs)}${last}`;
      return found(problem, `check ${location} and the object store, or raise --backup-interval`);
    }
    if (!this.#hasLostBackups) return [];
    const next = 'check that its disk is mounted, and that nothing else deletes objects there';
    return found(`the earlier backups have disappeared from ${location}`, next);
  }

  metrics(): Metric[] {
    const last = this.#lastMs === undefined ? [] : Math.floor(this.#lastMs / 1000);
    return [
      gauge('strata_backup_last_success_timestamp_seconds', 'Start time of the last complete scheduled backup', last),
      gauge('strata_backup_failing', '1 if the scheduled backups have a problem', this.examine().length),
    ];
  }

  async #run(): Promise<void> {
    const { signal } = this.#closing;
    const { intervalMs } = this.#schedule;
    for (let failureCount = 0; !signal.aborted;) {
      let pauseMs: number;
      try {
        this.#runningSinceMs = Date.now();
        await this.#backUpIfDue();
        this.#failure = this.#backups.cleanupFailure;
        failureCount = 0;
        pauseMs = Math.min(POLL_MS, intervalMs - (Date.now() % intervalMs));
      } catch (error) {
        if (signal.aborted) return;
        this.#failure = toStrataError(error).message;
        this.#options.log?.error({ err: error }, 'scheduled backup failed');
        pauseMs = Math.min(FIRST_RETRY_MS * 2 ** failureCount++, RETRY_MS_MAX, intervalMs);
      }
      this.#runningSinceMs = undefined;
      await sleep(pauseMs, undefined, { signal }).catch(() => {});
    }
  }

  async #backUpIfDue(): Promise<void> {
    const { location, intervalMs } = this.#schedule;
    const hadBackups = this.#schedule.hasBackups();
    if (hadBackups && !isBucket(location) && !existsSync(location)) {
      throw new Error(`${location} is missing: mount its disk, or create the directory to begin again`);
    }
    this.#lastMs = await this.#readLast();
    const isDue = this.#lastMs === 0 || Math.floor(Date.now() / intervalMs) !== Math.floor(this.#lastMs / intervalMs);
    if (!isDue) return;
    this.#hasLostBackups = hadBackups && this.#lastMs === 0;
    this.#closing.signal.throwIfAborted();
    const { id } = await this.#backups.begin(location, true);
    await this.#backups.ended();
    const { state, error, started_at: startedAt } = this.#backups.get(id);
    if (state !== 'finished') throw new Error(error);
    this.#lastMs = Date.parse(startedAt);
    if (!hadBackups) this.#schedule.noteBackup();
  }

  async #readLast(): Promise<number> {
    const { signal } = this.#closing;
    const store = await openObjectStore(this.#schedule.location);
    if ((await platformOf(store, { signal })) !== this.#options.platform) return 0;
    const backups = await listBackups(store, { signal });
    return backups.findLast(({ isScheduled }) => isScheduled)?.startedAtMs ?? 0;
  }
}
