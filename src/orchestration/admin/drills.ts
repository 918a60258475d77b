/**
 * Runs a recovery drill (recovery/drill/drill.ts) in each interval, and remembers the last attempt of a recovery. Both
 * the schedule and the result are in the metadata, so a restart or a new leader continues them.
 *
 * A drill is a child process, because it starts a platform of its own. It gets the platform's keys instead of the
 * recovery key, which this host need not have.
 */
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { closeSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { DRILL_ROLE, type DrillOrder, type DrillOutcome } from '../../api/recovery/tools.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import type { CopyReport } from '../../api/v2/storage.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { openLogFile } from '../../base/log-file.ts';
import type { Logger } from '../../base/log.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import type { Cleanup } from '../../base/process/cleanup.ts';
import { unlessAborted, within, withTimeLimit } from '../../base/time-limit.ts';
import type { DrillAdmin } from '../../control/admin/copy-routes.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { isSameLocation } from '../../object-store/open-object-store.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';
import type { PlatformKeys } from '../storage/platform-keys.ts';

export interface DrillsOptions {
  readonly store: ObjectStore;
  readonly place: () => { readonly url: string; readonly ownership: StoreOwnership | undefined };
  readonly settings: Settings;
  readonly keys: PlatformKeys;
  readonly dataDirectory: string;
  readonly logsDir: string;
  readonly log: Logger;
}

/** The setting `drill-schedule`. `begunAtMs` exists while a drill runs. */
interface Schedule {
  readonly intervalMs: number;
  readonly begunAtMs?: number | undefined;
}

const POLL_MS = 600_000;
const RETRY_MS = 3_600_000;
const DRILL_MS_MAX = 12 * 3_600_000;
const STOP_TIMEOUT_MS = 10_000;
const KEYRING_TIMEOUT_MS = 30_000;

export class Drills implements DrillAdmin {
  readonly #options: DrillsOptions;
  readonly #directory: string;
  readonly #closing = new AbortController();
  #waking = new AbortController();

  constructor(options: DrillsOptions) {
    this.#options = options;
    this.#directory = join(options.dataDirectory, 'drill');
  }

  start(cleanup: Cleanup): void {
    const running = this.#run();
    cleanup.add(async () => {
      this.#closing.abort();
      this.#waking.abort();
      await running;
    });
  }

  schedule(intervalMs: number | null): void {
    const { settings, place } = this.#options;
    if (intervalMs === null) return settings.delete('drill-schedule');
    if (place().ownership === undefined) {
      const next = 'run "strata object-store move" first';
      throw new StrataError('conflict', `no recovery is possible from a store inside the data directory: ${next}`);
    }
    settings.set('drill-schedule', JSON.stringify({ ...this.#schedule(), intervalMs }));
    this.#waking.abort();
  }

  record(objectStoreId: string, location: string, error: string | undefined): void {
    const { settings, place } = this.#options;
    if (objectStoreId !== settings.get('object-store-id'))
      throw new StrataError('conflict', 'the drill has read the object store of another platform');
    // A copy has the same ID, and says nothing about the original.
    if (!isSameLocation(location, place().url))
      throw new StrataError('conflict', `the drill has read ${location}, but the platform uses ${place().url}`);
    settings.noteRecovery('drill', error);
    this.#waking.abort();
  }

  status(): Pick<CopyReport, 'last_recovery' | 'drill_interval_seconds'> {
    const [last, schedule] = [this.#options.settings.lastRecovery, this.#schedule()];
    const tried = last && {
      kind: last.kind,
      at: new Date(last.atMs).toISOString(),
      is_passed: last.error === undefined,
    };
    return {
      last_recovery: tried === undefined ? null : { ...tried, error: last?.error },
      drill_interval_seconds: schedule === undefined ? null : schedule.intervalMs / 1000,
    };
  }

  examine(): Finding[] {
    const { atMs = 0, error } = this.#options.settings.lastRecovery ?? {};
    if (error === undefined) return [];
    const problem = `the recovery drill of ${new Date(atMs).toISOString()} has failed: ${error}`;
    const again = this.#schedule() === undefined ? 'run the drill again' : 'Strata repeats the drill within an hour';
    return [
      { about: 'drill', problem, next_step: `run "strata scrub", and fix the cause; ${again}`, is_mended: false },
    ];
  }

  metrics(): Metric[] {
    const { passedAtMs = 0, error } = this.#options.settings.lastRecovery ?? {};
    const help = 'Time of the last successful drill or recovery, or 0';
    return [
      gauge('strata_drill_last_success_timestamp_seconds', help, Math.floor(passedAtMs / 1000)),
      gauge('strata_drill_failing', '1 if the last recovery drill has failed', error === undefined ? 0 : 1),
    ];
  }

  #schedule(): Schedule | undefined {
    const value = this.#options.settings.get('drill-schedule');
    return value === undefined ? undefined : (JSON.parse(value) as Schedule);
  }

  #noteBeginning(begunAtMs: number | undefined): void {
    const schedule = this.#schedule();
    if (schedule === undefined || schedule.begunAtMs === begunAtMs) return;
    this.#options.settings.set('drill-schedule', JSON.stringify({ ...schedule, begunAtMs }));
  }

  async #run(): Promise<void> {
    await rm(this.#directory, { recursive: true, force: true }).catch(() => {});
    while (!this.#closing.signal.aborted) {
      const { signal } = (this.#waking = new AbortController());
      const pauseMs = await this.#drillIfDue().catch((error: unknown) => {
        this.#options.log.error({ err: error }, 'could not run or record a drill');
        return POLL_MS;
      });
      await sleep(Math.min(pauseMs, POLL_MS), undefined, { signal }).catch(() => {});
    }
  }

  /** Returns the time until the next drill is due. */
  async #drillIfDue(): Promise<number> {
    const { settings, place, log } = this.#options;
    const [schedule, last] = [this.#schedule(), settings.lastRecovery];
    if (schedule === undefined || place().ownership?.replaced !== undefined) return Infinity;
    // The drill may have caused the crash, so it must not begin again at once.
    if ((schedule.begunAtMs ?? 0) > (last?.atMs ?? 0)) {
      settings.noteRecovery('drill', 'the platform has crashed during the drill');
      this.#noteBeginning(undefined);
      return 0;
    }
    const intervalMs = Math.min(schedule.intervalMs, last?.error === undefined ? Infinity : RETRY_MS);
    const ageMs = Date.now() - (last?.atMs ?? 0);
    if (ageMs >= 0 && ageMs < intervalMs) return intervalMs - ageMs;
    const { url } = place();
    this.#noteBeginning(Date.now());
    const limit = { step: 'the drill', limitMs: DRILL_MS_MAX, outcome: 'see logs/drill.log' };
    const error = await withTimeLimit(limit, (expiry) =>
      this.#drill(AbortSignal.any([expiry, this.#closing.signal])),
    ).catch((thrown: unknown) => toStrataError(thrown).message);
    // After a move, the result says nothing about the new store.
    const hasMoved = place().url !== url;
    if (!this.#closing.signal.aborted && !hasMoved) {
      settings.noteRecovery('drill', error);
      log[error === undefined ? 'info' : 'error']({ reason: error }, `a drill has ${error ? 'failed' : 'passed'}`);
    }
    this.#noteBeginning(undefined);
    return hasMoved ? POLL_MS : 0;
  }

  /** Resolves to the reason of a failure. */
  async #drill(signal: AbortSignal): Promise<string | undefined> {
    const { store, place, keys, logsDir } = this.#options;
    const { url, ownership } = place();
    if (ownership === undefined) return 'the object store is inside the data directory';
    await unlessAborted(ownership.verify(), signal);
    // The drill does not open the keyring, so this makes sure that the recovery key would.
    await keys.publish(store, { signal, timeoutMs: KEYRING_TIMEOUT_MS });
    const logFile = openLogFile(join(logsDir, 'drill.log'));
    const env = withoutPgVariables(process.env);
    const child = fork(process.argv[1]!, [DRILL_ROLE], { env, stdio: ['ignore', logFile, logFile, 'ipc'] });
    closeSync(logFile);
    const ended = once(child, 'exit');
    let outcome: DrillOutcome = { error: 'its process has ended unexpectedly: see logs/drill.log' };
    child.once('message', (message) => (outcome = message as DrillOutcome));
    try {
      child.send({ objectStore: url, keys: keys.ensure(), directory: this.#directory } satisfies DrillOrder);
      await unlessAborted(Promise.all([ended, once(child, 'disconnect')]), signal);
      return outcome.error;
    } finally {
      if (child.connected) child.disconnect();
      await within(STOP_TIMEOUT_MS, ended).catch(() => child.kill('SIGKILL'));
      await rm(this.#directory, { recursive: true, force: true, maxRetries: 5 });
    }
  }
}
