/** Reports where the copies of the data are, how far behind each is, and whether the data would survive. */
import { existsSync, statSync } from 'node:fs';
import { join } from 'node:path';
import type { SafekeeperAdmin, Storage } from '../../api/control.ts';
import { delaySeconds } from '../../api/settings/upload-delay.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import type { CopyReport, DataCopy } from '../../api/v2/storage.ts';
import { isInMemory } from '../../base/disk/memory-file-system.ts';
import { toStrataError } from '../../base/errors.ts';
import type { CopyAdmin } from '../../control/admin/copy-routes.ts';
import type { StoreOwnership } from '../../control/core/store-ownership.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { examineUploads } from '../../control/usage/upload-report.ts';
import { isObjectError, type ObjectStore } from '../../object-store/object-store.ts';
import { directoryOfStore } from '../../object-store/open-object-store.ts';
import { IDENTITY_NAME } from '../storage/object-store.ts';
import type { PlatformKeys } from '../storage/platform-keys.ts';
import { BACKUP_FILE_NAME } from './backup-directory.ts';
import { MANIFESTS_PREFIX } from './backup-store.ts';
import type { Drills } from './drills.ts';
import type { ScheduledBackups } from './scheduled-backups.ts';

export interface CopiesOptions {
  /** The data directory of one machine, or the safekeepers of a cluster. */
  readonly origin: string | Pick<SafekeeperAdmin, 'list'>;
  readonly store: ObjectStore;
  readonly place: () => { readonly url: string; readonly ownership: StoreOwnership | undefined };
  readonly storage: Storage;
  readonly settings: Settings;
  readonly keys: PlatformKeys;
  readonly scheduledBackups: ScheduledBackups | undefined;
  readonly drills: Drills;
}

const PROBE_TIMEOUT_MS = 5_000;

export class Copies implements CopyAdmin {
  readonly drills: Drills;
  readonly #options: CopiesOptions;

  constructor(options: CopiesOptions) {
    this.#options = options;
    this.drills = options.drills;
  }

  async report(): Promise<CopyReport> {
    const [origins, store] = await Promise.all([this.#origins(), this.#objectStore()]);
    const copies = [...origins, store, ...this.#backups()].map(withMemoryProblem);
    const warnings = this.#warnings(copies.filter(({ place }) => place !== 'platform'));
    return { copies, survives_disk_loss: warnings.length === 0, warnings, ...this.drills.status() };
  }

  /** An idle platform uploads nothing, so only a probe notices the loss of its store. */
  async examine(): Promise<Finding[]> {
    const { ownership } = this.#options.place();
    const problem = ownership === undefined || ownership.replaced ? undefined : await this.#probe();
    const next = 'check the object store, its credentials and the network; until then, no recovery is possible';
    const ofStore =
      problem === undefined ? [] : [{ about: 'object store', problem, next_step: next, is_mended: false }];
    return [...ofStore, ...this.drills.examine()];
  }

  async #origins(): Promise<DataCopy[]> {
    const { origin } = this.#options;
    if (typeof origin === 'string')
      return [{ kind: 'data_directory', location: origin, place: 'platform', behind_seconds: 0 }];
    return (await origin.list()).safekeepers.map(({ address, state, behind_count: count, behind_bytes: bytes }) => ({
      ...({ kind: 'safekeeper', location: address, place: 'platform' } as const),
      behind_seconds: state === 'up' && count === 0 ? 0 : null,
      ...(state === 'up' ? { behind_size: bytes } : { problem: 'it does not respond' }),
    }));
  }

  async #objectStore(): Promise<DataCopy> {
    const { store, storage, settings, place } = this.#options;
    const { url, ownership } = place();
    const copy = { kind: 'object_store', location: store.description, place: this.#placeOf(url) } as const;
    if (ownership === undefined)
      return { ...copy, behind_seconds: null, problem: 'it has neither the metadata nor the recent commits' };
    if (ownership.replaced) return { ...copy, behind_seconds: null, problem: ownership.replaced.message };
    const [failure, delay, [late]] = await Promise.all([
      this.#probe(),
      storage.uploadDelay?.(),
      examineUploads(storage),
    ]);
    const behind = delay === undefined ? null : delaySeconds(delay);
    const unknown = behind === null ? 'its delay is unknown, because the safekeepers do not respond' : undefined;
    const drill = settings.lastRecovery?.error === undefined ? undefined : 'its last drill has failed';
    return { ...copy, behind_seconds: behind, problem: failure ?? late?.problem ?? unknown ?? drill };
  }

  #backups(): DataCopy[] {
    const { scheduledBackups: scheduled, settings } = this.#options;
    const ageOf = (ms: number | undefined) => (ms ? Math.max(0, Math.round((Date.now() - ms) / 1000)) : null);
    const copies: DataCopy[] = [];
    if (scheduled !== undefined) {
      const { location, lastMs } = scheduled.status;
      const problem = scheduled.examine()[0]?.problem ?? (lastMs ? lossOf(location) : 'no backup is complete yet');
      const place = this.#placeOf(location);
      copies.push({ kind: 'scheduled_backup', location, place, behind_seconds: ageOf(lastMs), problem });
    }
    const manual = settings.manualBackup;
    if (manual !== undefined) {
      const { directory, startedAtMs } = manual;
      copies.push({
        kind: 'manual_backup',
        location: directory ?? 'the machine that ran "strata backup"',
        place: directory === undefined ? 'unknown' : this.#placeOf(directory),
        behind_seconds: ageOf(startedAtMs),
        problem: directory === undefined ? undefined : lossOf(directory),
      });
    }
    return copies;
  }

  /** `copies` are those outside the platform's own processes. */
  #warnings(copies: readonly DataCopy[]): string[] {
    const apart = copies.filter(({ place }) => place !== 'same_disk');
    if (apart.length === 0)
      return ['the only copy of the data is on this disk: run "strata object-store move s3://BUCKET/PREFIX"'];
    return [
      ...(apart.some(({ problem }) => problem === undefined) ? [] : ['no copy outside the platform is in order']),
      ...(this.#options.keys.status?.isConfirmed === false
        ? ['no saved copy of the recovery key is confirmed: see "strata recovery-key --help"']
        : []),
    ];
  }

  #placeOf(location: string): DataCopy['place'] {
    const [directory, { origin }] = [directoryOfStore(location), this.#options];
    if (directory === undefined) return 'bucket';
    if (typeof origin !== 'string' || !existsSync(directory)) return 'unknown';
    return statSync(directory).dev === statSync(origin).dev ? 'same_disk' : 'other_disk';
  }

  /** Returns why the store cannot be read now. */
  async #probe(): Promise<string | undefined> {
    const { store, place } = this.#options;
    try {
      await store.head(IDENTITY_NAME, { timeoutMs: PROBE_TIMEOUT_MS / (place().ownership?.isStoreDown ? 5 : 1) });
      return undefined;
    } catch (error) {
      if (isObjectError(error, 'not-found')) return `it has been emptied: the object "${IDENTITY_NAME}" is missing`;
      return `it is unreachable: ${toStrataError(error).message}`;
    }
  }
}

/** Returns a problem if the backups at `location` are in a directory that was removed, emptied or unmounted. */
function lossOf(location: string): string | undefined {
  const directory = directoryOfStore(location);
  if (directory === undefined) return undefined;
  const hasBackup = [BACKUP_FILE_NAME, MANIFESTS_PREFIX].some((name) => existsSync(join(directory, name)));
  return hasBackup ? undefined : 'its directory is missing, or has no backup';
}

function withMemoryProblem(copy: DataCopy): DataCopy {
  if (copy.place !== 'other_disk' || !isInMemory(directoryOfStore(copy.location)!)) return copy;
  return { ...copy, problem: copy.problem ?? 'it is in memory, so a reboot loses it' };
}
