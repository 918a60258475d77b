/**
 * Writes a backup to a backup store in each interval. Intervals count from 1970 in UTC, so a daily backup is due at
 * midnight. The store itself shows which backup was the last, so a restart or a new leader neither skips nor repeats
 * one.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { BackupMonitor } from '../../api/backups.ts';
import type { BackupSchedule } from '../../api/start-options.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import { toStrataError } from '../../base/errors.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { type BackupStoreOptions, listBackups, platformOf } from './backup-store.ts';
import { assertApart, Backups, type BackupsOptions } from './backups.ts';

const POLL_MS = 60_000;
const FIRST_RETRY_MS = 10_000;
const RETRY_MS_MAX = 3_600_000;

export class ScheduledBackups implements BackupMonitor {
  readonly #schedule: BackupSchedule;
  readonly #options: BackupsOptions;
  readonly #backups: Backups;
  readonly #closing = new AbortController();
  /** When the last complete backup began, or 0 if there is none. Undefined until the store has been read. */
  #lastMs: number | undefined;
  #failure: string | undefined;

  constructor(schedule: BackupSchedule, options: BackupsOptions & { readonly encrypted: BackupStoreOptions }) {
    assertApart(schedule.location, options.local);
    options.encrypted.keys.ensure();
    this.#schedule = schedule;
    this.#options = options;
    this.#backups = new Backups({ ...options, encrypted: { ...options.encrypted, keptCount: schedule.keptCount } });
  }

  start(cleanup: Cleanup): void {
    const running = this.#run();
    cleanup.add(async () => {
      this.#closing.abort();
      await this.#backups.close();
      await running;
    });
  }

  examine(): Finding[] {
    if (this.#failure === undefined) return [];
    const last = this.#lastMs ? `; the last complete one is from ${new Date(this.#lastMs).toISOString()}` : '';
    const problem = `the scheduled backup has failed (${this.#failure})${last}`;
    return [{ about: 'backups', problem, next_step: 'fix the cause; Strata retries within an hour', is_mended: false }];
  }

  metrics(): Metric[] {
    const last = this.#lastMs === undefined ? [] : Math.floor(this.#lastMs / 1000);
    return [
      gauge('strata_backup_last_success_timestamp_seconds', 'Start time of the last complete scheduled backup', last),
      gauge('strata_backup_failing', '1 if the last scheduled backup has failed', this.#failure === undefined ? 0 : 1),
    ];
  }

  async #run(): Promise<void> {
    const { signal } = this.#closing;
    const { intervalMs } = this.#schedule;
    for (let failureCount = 0; !signal.aborted;) {
      let pauseMs: number;
      try {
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
      await sleep(pauseMs, undefined, { signal }).catch(() => {});
    }
  }

  async #backUpIfDue(): Promise<void> {
    const { location, intervalMs } = this.#schedule;
    this.#lastMs ??= await this.#readLast();
    const isDue = this.#lastMs === 0 || Math.floor(Date.now() / intervalMs) !== Math.floor(this.#lastMs / intervalMs);
    if (!isDue) return;
    this.#closing.signal.throwIfAborted();
    const { id } = await this.#backups.begin(location, true);
    await this.#backups.ended();
    const { state, error, started_at: startedAt } = this.#backups.get(id);
    if (state !== 'finished') throw new Error(error);
    this.#lastMs = Date.parse(startedAt);
  }

  async #readLast(): Promise<number> {
    const { signal } = this.#closing;
    const store = await openObjectStore(this.#schedule.location);
    if ((await platformOf(store, { signal })) !== this.#options.platform) return 0;
    const backups = await listBackups(store, { signal });
    return (
      backups.findLast(({ isScheduled, startedAtMs }) => isScheduled && startedAtMs <= Date.now())?.startedAtMs ?? 0
    );
  }
}
