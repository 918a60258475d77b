/**
 * `strata object-store move`: moves a running platform from a directory to another object store
 * (docs/internals/recovery/move.md).
 *
 * Invariant: one transaction of the metadata chooses the new store and its encryption. No process writes to the
 * previous store between the last pass of the copy and that transaction.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { mkdirSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import pRetry from 'p-retry';
import type { Storage } from '../../api/control.ts';
import type { Job, JobRunner } from '../../api/jobs/job.ts';
import type { StartOptions } from '../../api/start-options.ts';
import { isInMemory } from '../../base/disk/memory-file-system.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { formatProgress } from '../../base/format.ts';
import { pauseForTest } from '../../base/process/test-pause.ts';
import { unlessAborted, withTimeLimit } from '../../base/time-limit.ts';
import type { StoreMover } from '../../control/admin/copy-routes.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { StoreCopy } from '../../object-store/moving/store-copy.ts';
import {
  absoluteLocation,
  directoryOfStore,
  openObjectStore,
  withDetectedFeatures,
} from '../../object-store/open-object-store.ts';
import { chooseBackups } from '../../orchestration/admin/backup-setting.ts';
import { assertApart } from '../../orchestration/admin/backups.ts';
import { explained, START_RETRY, storeIdAt, writeIdentity } from '../../orchestration/storage/object-store.ts';
import type { PlatformKeys } from '../../orchestration/storage/platform-keys.ts';
import { storeAccessOf } from '../../orchestration/storage/store-access.ts';
import { findAllCommits } from '../../orchestration/upload/crashed-commits.ts';
import type { Host } from '../host/prepare-host.ts';
import type { PlatformStore } from './platform-store.ts';
import { adoptNewStore, partialCopyId, recordMove, retirePreviousStore } from './previous-store.ts';

export interface StoreMoveOptions {
  readonly options: StartOptions;
  readonly host: Host;
  readonly metadata: Metadata;
  readonly keys: PlatformKeys;
  readonly store: PlatformStore;
  readonly jobs: JobRunner<'store_move'>;
  readonly storage: Storage;
  /** Uploads all that a recovery needs, and keeps doing so. It is repeated until it succeeds. */
  readonly makeRecoverable: (signal: AbortSignal) => Promise<void>;
}

/** Writes are held once a pass is this quick, or after this many passes. */
const QUICK_PASS_MS = 2_000;
const PASSES_MAX = 10;
/** Below the time for which the creation of a branch waits for its upload. */
const HOLD_MS_MAX = 20_000;
const RETRY_MS = 2_000;

export class StoreMove implements StoreMover {
  readonly #options: StoreMoveOptions;
  readonly #settings: Settings;
  readonly #scratch: string;
  readonly #closing = new AbortController();
  /** The uploads outlive the request, and must not inherit its ID. */
  readonly #outsideRequests = AsyncLocalStorage.snapshot();
  #running: Promise<unknown> | undefined;

  constructor(options: StoreMoveOptions) {
    this.#options = options;
    this.#settings = new Settings(options.metadata);
    this.#scratch = scratchOf(options.host.directory.path);
  }

  async begin(location: string, encrypts: boolean): Promise<string> {
    if (this.#running !== undefined) throw new StrataError('conflict', 'the object store is already being moved');
    const begun = Promise.withResolvers<string>();
    const run = async (): Promise<void> => {
      const url = await this.#claim(location, encrypts);
      await this.#options.jobs.perform('store_move', {}, async (job) => {
        begun.resolve(job.id);
        await this.#switch(job, location, url, encrypts);
        await this.#finish(job);
      });
    };
    this.#running = run()
      .finally(() => (this.#running = undefined))
      .catch(begun.reject);
    return begun.promise;
  }

  async close(): Promise<void> {
    this.#closing.abort(new StrataError('unavailable', 'the platform was stopped'));
    await this.#running;
  }

  /** Checks the move, and marks the new store as this platform's partial copy. Returns its URL with its features. */
  async #claim(given: string, encrypts: boolean): Promise<string> {
    const { host, keys, store } = this.#options;
    const [location, { url: current }] = [absoluteLocation(given), store.place];
    if (directoryOfStore(current) === undefined) {
      const next = 'to change buckets, see "Move to another object store" in docs/operations/object-stores.md';
      throw new StrataError('conflict', `the platform already uses the bucket ${store.objects.description}: ${next}`);
    }
    if (!encrypts && keys.dataKey !== undefined)
      throw new StrataError('conflict', 'the object store is encrypted, and stays so: omit --no-encrypt');
    if (encrypts) keys.assertCanEncrypt();
    const directory = directoryOfStore(location);
    if (directory !== undefined) {
      assertApart(directory, { dataDirectory: host.directory.path, objectStoreUrl: current });
      // The next start would reject a store that overlaps the scheduled backups.
      const backups = chooseBackups(undefined, this.#settings, current);
      if (backups !== undefined) {
        const objectStoreUrl = absoluteLocation(backups.location);
        assertApart(directory, { dataDirectory: host.directory.path, objectStoreUrl });
      }
      if (isInMemory(directory) && !isInMemory(host.directory.path))
        throw new StrataError('bad-request', `${directory} is in memory, so a reboot would lose it: choose a disk`);
    }
    const id = partialCopyId(this.#settings);
    try {
      const isResumed = (await storeIdAt(location)) === id;
      const target = await openObjectStore(location, { retry: START_RETRY, mayCreate: true });
      if (!isResumed && (await target.list('', { limit: 1 })).objects.length > 0)
        throw new StrataError('conflict', `${location} is not empty: choose another bucket, prefix or directory`);
      await writeIdentity(target, id, {});
      if (directory !== undefined) host.confinement.hide(directory);
      return await withDetectedFeatures(location, { retry: START_RETRY });
    } catch (thrown) {
      const error = explained(location, thrown);
      if (directory !== undefined || error.code !== 'forbidden') throw error;
      const whose =
        'the platform uses its own credentials, not those of this command: ' +
        'put them in ~/.aws/credentials of the user that runs the platform, which needs no restart';
      throw new StrataError(error.code, `${error.message}; ${whose}`, { cause: error });
    }
  }

  async #switch(job: Job, location: string, url: string, encrypts: boolean): Promise<void> {
    const { options, metadata, storage, keys, store } = this.#options;
    const signal = AbortSignal.any([job.signal, this.#closing.signal]);
    const before = store.place;
    try {
      await job.step('copy');
      await findAllCommits(metadata, storage, signal);
      const source = await openObjectStore(before.url, { access: { dataKey: keys.dataKey } });
      const target = await openObjectStore(url, { access: { dataKey: encrypts ? keys.futureDataKey() : undefined } });
      mkdirSync(this.#scratch, { recursive: true, mode: 0o700 });
      const copy = new StoreCopy(source, target, this.#scratch);
      job.progress = () => formatProgress(copy.progress);
      for (let count = 0, tookMs = Infinity; count < PASSES_MAX && tookMs > QUICK_PASS_MS; count++) {
        const startMs = performance.now();
        await copy.pass(signal);
        tookMs = performance.now() - startMs;
      }
      await job.step('switch');
      const outcome = 'the new store is slower than the writes, or does not respond';
      await withTimeLimit({ step: 'copying the last objects', limitMs: HOLD_MS_MAX, outcome }, async (expiry) => {
        const limited = AbortSignal.any([signal, expiry]);
        await unlessAborted(store.change({ ...before, isHeld: true }), limited);
        await copy.pass(limited);
      });
      await pauseForTest('store_move:held');
      // The copy relies on what it has written, so it would not notice that the store was emptied meanwhile.
      if ((await storeIdAt(url)) !== partialCopyId(this.#settings))
        throw new StrataError('conflict', `${location} has lost objects during the copy`);
      this.#commit(job, location, url, encrypts);
    } catch (error) {
      // If the metadata database is lost, the commit may have taken effect. The writes then stay held.
      if (job.isCommitted) metadata.assertHeld();
      // A process that hangs must not delay the report.
      if (store.place !== before) void store.change(before).catch(() => {});
      await rm(this.#scratch, { recursive: true, force: true });
      const { code, message } = toStrataError(error);
      const next = 'the platform still uses its previous store; run the command again to continue';
      throw new StrataError(code, `could not move the object store (${message}): ${next}`, { cause: error });
    }
    await pauseForTest('store_move:committed');
    // Every process has been told, even if `platform.json` cannot be written.
    await store
      .change({ url, access: storeAccessOf(url, this.#settings, options) })
      .catch((error: unknown) => this.#options.host.log.error({ err: error }, 'could not announce the new store'));
  }

  #commit(job: Job, location: string, url: string, encrypts: boolean): void {
    const { metadata, keys, store } = this.#options;
    const settings = this.#settings;
    if (store.ownership?.replaced !== undefined) throw store.ownership.replaced;
    metadata.transaction(() => {
      job.commit();
      if (encrypts) keys.startEncrypting();
      recordMove(settings, absoluteLocation(location));
      const backups = chooseBackups(undefined, settings, store.place.url);
      if (backups?.isPaused === false) chooseBackups(backups, settings, url);
      settings.delete('last-recovery');
    });
  }

  /** There is no way back, so it tries until the platform stops. The next start then finishes the move. */
  async #finish(job: Job): Promise<void> {
    const { host, keys, makeRecoverable } = this.#options;
    const { signal } = this.#closing;
    job.progress = () => 'uploading the metadata and the recent commits';
    const adopt = async (): Promise<void> => {
      if (!(await adoptNewStore(this.#settings, keys))) throw new Error('the new store has lost its contents');
      await pauseForTest('store_move:adopted');
      await this.#outsideRequests(makeRecoverable, signal);
    };
    // p-retry would give up after a TypeError. With its option `signal`, an abort would also fail a finished attempt.
    await pRetry(() => adopt().catch((error: unknown) => Promise.reject(toStrataError(error))), {
      retries: Infinity,
      minTimeout: 0,
      onFailedAttempt: async ({ error }) => {
        job.progress = () => `the platform uses the new store, and retries: ${error.message}`;
        await sleep(RETRY_MS, undefined, { signal });
      },
    });
    await cleanUp(this.#settings, host);
  }
}

/** Call it at the start, before the store is opened. */
export async function finishInterruptedMove(settings: Settings, keys: PlatformKeys, host: Host): Promise<void> {
  if (await adoptNewStore(settings, keys)) await cleanUp(settings, host);
  else await rm(scratchOf(host.directory.path), { recursive: true, force: true });
}

async function cleanUp(settings: Settings, { directory, progress }: Host): Promise<void> {
  await rm(scratchOf(directory.path), { recursive: true, force: true });
  await retirePreviousStore(settings, directory.path).catch((error: unknown) =>
    progress(`could not retire the previous object store; the next start tries again: ${toStrataError(error).message}`),
  );
}

function scratchOf(dataDirectory: string): string {
  return join(dataDirectory, 'object-store.moving');
}
