/**
 * Detects a safekeeper that starts with an old copy of its disk, such as a restored snapshot. Such a disk is intact,
 * but has forgotten votes and acknowledged WAL, so only a record outside of it, a *witness*, can expose it.
 *
 * The disk's *epoch* is a number that the safekeeper raises whenever its timelines have changed, at most once in
 * `INTERVAL_MS`. It is written in the format of control-file.ts, to three places in this order:
 *
 *   <data dir>/epoch                      the disk
 *   /dev/shm/strata-<uid>-epochs/<hash>   a witness that outlasts the process and an outage of the object store
 *   objects safekeepers/<node id>/epoch…  a witness that outlasts the host (object-store/object-series.ts)
 *
 * A witness is thus never ahead of the genuine disk, and a disk that is behind a witness is an old copy. A safekeeper
 * does not start until at least one witness has answered, unless its disk is empty.
 */
import { createHash } from 'node:crypto';
import {
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statfsSync,
  writeFileSync,
} from 'node:fs';
import { readdir } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { LOCK_FILE_NAME } from '../base/disk/directory-lock.ts';
import { readDecoded, replaceFile } from '../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { ObjectSeries } from '../object-store/object-series.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { epochToHex } from '../object-store/ownership.ts';
import { decodeControlFile, encodeControlFile, type EpochRecord } from './control-file.ts';

export const WITNESS_DIRECTORY = `/dev/shm/strata-${process.geteuid?.() ?? 0}-epochs`;

const FILE_NAME = 'epoch';
const INTERVAL_MS = 1_000;
const READ_TIMEOUT_MS = 5_000;
/**
 * The timeout for reading the disk's epoch from the object store when /dev/shm has no record of it. The safekeeper
 * cannot start without that read.
 */
const ONLY_WITNESS_TIMEOUT_MS = 15_000;
const WRITE_TIMEOUT_MS = 10_000;
const CLOSE_TIMEOUT_MS = 1_000;
/** How long an unused epoch file stays in /dev/shm although this process cannot see its data directory. */
const ABANDONED_MS = 3_600_000;
/** The type of tmpfs in statfs(2). */
const TMPFS_MAGIC = 0x01021994;

export interface DiskEpochOptions {
  /** The installation's ID. Containers that share /dev/shm may have the same data directory and node ID. */
  readonly installation: string;
  readonly nodeId: number;
  readonly dataDir: string;
  readonly store: ObjectStore;
  /**
   * True on one machine, where restoring the whole platform rolls back the disk and the object store together. Such a
   * disk is accepted.
   */
  readonly mayRollBackWithStore: boolean;
  /**
   * Called if the disk is an old copy, before any timeline is loaded. It must durably prevent the disk's timelines from
   * being served.
   */
  readonly discard: () => Promise<void>;
  /**
   * Called if the disk is found to be an old copy when the safekeeper is already running. The safekeeper must then
   * restart.
   */
  readonly onOutdated: () => void;
  readonly log: Logger;
}

/**
 * Thrown if the disk's epoch can be verified against neither /dev/shm nor the object store. The disk may be an old
 * copy, so the safekeeper must not start yet.
 */
export class UnconfirmedDiskError extends StrataError {
  constructor(dataDir: string, cause: StrataError) {
    const problem = `the safekeeper waits for the object store, to check that ${dataDir} is not an old copy`;
    super('unavailable', `${problem} (${cause.message})`, { cause });
  }
}

export class DiskEpoch {
  /** True if the start found that the object store has lost an epoch, as an empty store or an old copy has. */
  isStoreBehind = false;
  readonly #options: DiskEpochOptions;
  readonly #memory: MemoryWitness;
  readonly #stored: ObjectSeries;
  readonly #closing = new AbortController();
  readonly #cancelling = new AbortController();
  /** The epoch that is durable on the disk. */
  #epoch = 0;
  /** The epoch that the object store is known to have. */
  #uploadedEpoch = 0;
  /**
   * The disk's epoch at startup, while it has been verified only against /dev/shm. That record is stale if the disk was
   * in use on another host, so the object store's epoch is still checked before it is overwritten.
   */
  #uncheckedEpoch: number | undefined;
  #isOutdated = false;
  #hasChanged = false;
  readonly #failing = new Set<string>();
  #raising: Promise<void> | undefined;
  #uploading: Promise<void> | undefined;

  private constructor(options: DiskEpochOptions) {
    this.#options = options;
    this.#memory = new MemoryWitness(options);
    this.#stored = new ObjectSeries(options.store, this.#objectName);
  }

  /**
   * Checks whether the safekeeper's disk is an old copy, and calls `discard` if so. Throws `UnconfirmedDiskError` if
   * neither /dev/shm nor the object store can tell.
   */
  static async open(options: DiskEpochOptions): Promise<DiskEpoch> {
    const disk = new DiskEpoch(options);
    await disk.#check();
    return disk;
  }

  /**
   * Call when the safekeeper's timelines have changed. Schedules a raise of the disk's epoch, so that earlier copies of
   * the disk can be recognized as outdated.
   */
  changed(): void {
    this.#hasChanged = true;
    if (!this.#closing.signal.aborted) this.#raising ??= this.#keepRaising();
  }

  /**
   * Stops the periodic raising of the disk's epoch, and raises it a last time if the disk has changed. Gives up on the
   * upload after `CLOSE_TIMEOUT_MS`.
   */
  async close(): Promise<void> {
    this.#closing.abort();
    const timer = setTimeout(() => this.#cancelling.abort(), CLOSE_TIMEOUT_MS);
    await this.#raising;
    if (this.#hasChanged) await (this.#raising = this.#raise());
    await this.#uploading;
    clearTimeout(timer);
  }

  async #check(): Promise<void> {
    const { dataDir, mayRollBackWithStore, discard, log } = this.#options;
    this.#epoch = (await readDecoded(join(dataDir, FILE_NAME), decodeEpoch))?.epoch ?? 0;
    const memory = this.#memory.read();
    const stored = await this.#download(memory ? READ_TIMEOUT_MS : ONLY_WITNESS_TIMEOUT_MS).catch(toStrataError);
    let witnessedEpoch: number;
    if (typeof stored === 'number') {
      const isRolledBack = mayRollBackWithStore && stored < (memory?.uploadedEpoch ?? 0);
      witnessedEpoch = isRolledBack ? stored : Math.max(stored, memory?.epoch ?? 0);
      this.#uploadedEpoch = stored;
      this.isStoreBehind = stored === 0 || stored < (memory?.uploadedEpoch ?? 0);
    } else if (memory !== undefined) {
      log.warn({ reason: stored.message }, "checking the disk against this host's memory, without the object store");
      witnessedEpoch = memory.epoch;
      this.#uploadedEpoch = memory.uploadedEpoch ?? 0;
      if (witnessedEpoch <= this.#epoch) this.#uncheckedEpoch = this.#epoch;
    } else {
      // An empty disk needs no verification, because all of its timelines count as lost anyway.
      if ((await readdir(dataDir)).every((name) => name === LOCK_FILE_NAME)) return;
      throw new UnconfirmedDiskError(dataDir, stored);
    }
    // If the disk is an old copy, discard its timelines and give it the recorded epoch. Do not raise that epoch, so
    // that the original disk is still accepted if it is put back.
    if (witnessedEpoch > this.#epoch) await discard().then(() => this.#write(witnessedEpoch));
    this.#memory.removeAbandoned();
    await this.#publish();
  }

  async #keepRaising(): Promise<void> {
    do await this.#raise();
    while ((await this.#pause()) && this.#hasChanged);
    this.#raising = undefined;
  }

  async #raise(): Promise<void> {
    if (this.#isOutdated) return;
    this.#hasChanged = false;
    // Make the new epoch at least the current time. Another copy of this disk may have written a higher epoch that was
    // never recorded elsewhere, and the new epoch must exceed that one too.
    const epoch = Math.max(this.#epoch + 1, Date.now());
    if (await this.#attempt('on the disk', () => this.#write(epoch))) await this.#publish();
    else this.#hasChanged = true;
  }

  async #write(epoch: number): Promise<void> {
    await replaceFile(join(this.#options.dataDir, FILE_NAME), encodeControlFile({ kind: 'epoch', epoch }));
    this.#epoch = epoch;
  }

  /**
   * Records the disk's epoch in /dev/shm and in the object store. Does not wait for the upload, so that an outage of
   * the object store cannot delay the next increase of the epoch.
   */
  async #publish(): Promise<void> {
    await this.#remember();
    if (this.#isUploadDue) this.#uploading ??= this.#keepUploading();
  }

  #remember(): Promise<boolean> {
    return this.#attempt("in this host's memory", () => this.#memory.write(this.#epoch, this.#uploadedEpoch));
  }

  get #isUploadDue(): boolean {
    return !this.#isOutdated && (this.#uploadedEpoch < this.#epoch || this.#uncheckedEpoch !== undefined);
  }

  async #keepUploading(): Promise<void> {
    let mayContinue: boolean;
    do mayContinue = (await this.#attempt('in the object store', () => this.#upload())) || (await this.#pause());
    while (mayContinue && this.#isUploadDue);
    this.#uploading = undefined;
  }

  async #upload(): Promise<void> {
    if (this.#uncheckedEpoch !== undefined) {
      if ((await this.#download(READ_TIMEOUT_MS)) > this.#uncheckedEpoch) return this.#giveUp();
      this.#uncheckedEpoch = undefined;
    }
    const epoch = this.#epoch;
    const options = { timeoutMs: WRITE_TIMEOUT_MS, signal: this.#cancelling.signal };
    await this.#stored.write(encodeControlFile({ kind: 'epoch', epoch }), options);
    this.#uploadedEpoch = epoch;
    await this.#remember();
  }

  /**
   * Stops a running safekeeper whose disk has turned out to be an old copy. Resets the disk's epoch to 0, because it
   * may have passed the object store's by now. The next start then detects the old copy, and discards its timelines.
   */
  async #giveUp(): Promise<void> {
    this.#options.log.error('the disk is an old copy, so the safekeeper must restart');
    this.#isOutdated = true;
    this.#closing.abort();
    await this.#raising;
    await this.#write(0).finally(this.#options.onOutdated);
  }

  get #objectName(): string {
    // The safekeepers of a recovered platform have the same IDs as those of the store's previous owner.
    const { nodeId, store } = this.#options;
    const owner = store.ownerEpoch ?? 0;
    return `safekeepers/${nodeId}/${FILE_NAME}${owner === 0 ? '' : `-${epochToHex(owner)}`}`;
  }

  async #download(timeoutMs: number): Promise<number> {
    const values = await this.#stored.read({ timeoutMs, signal: this.#cancelling.signal });
    return Math.max(0, ...values.map((bytes) => decodeEpoch(bytes)?.epoch ?? 0));
  }

  /**
   * Calls `record` to store the disk's epoch, and resolves to false if that fails. Logs only the first of consecutive
   * failures for each location `where`.
   */
  async #attempt(where: string, record: () => Promise<void> | void): Promise<boolean> {
    try {
      await record();
      this.#failing.delete(where);
      return true;
    } catch (error) {
      const reason = toStrataError(error).message;
      if (!this.#failing.has(where)) this.#options.log.warn({ reason }, `could not record the disk's epoch ${where}`);
      this.#failing.add(where);
      return false;
    }
  }

  /** Waits for `INTERVAL_MS`. Resolves to false if the safekeeper is stopping. */
  #pause(): Promise<boolean> {
    return sleep(INTERVAL_MS, true, { signal: this.#closing.signal }).catch(() => false);
  }
}

/**
 * The record of a safekeeper's disk epoch in /dev/shm. The file may vanish at any time, as with a reboot or a new
 * container, or when systemd removes a user's shared memory at logout. The safekeeper then depends on the object store
 * for its next start.
 */
class MemoryWitness {
  readonly #dataDir: string;
  readonly #path: string;

  constructor({ installation, nodeId, dataDir }: DiskEpochOptions) {
    this.#dataDir = resolve(dataDir);
    const hash = createHash('sha256').update(`${installation} ${nodeId} ${this.#dataDir}`).digest('hex');
    this.#path = join(WITNESS_DIRECTORY, hash.slice(0, 32));
  }

  read(): EpochRecord | undefined {
    try {
      openWitnessDirectory();
      return decodeEpoch(readFileSync(this.#path));
    } catch {
      return undefined;
    }
  }

  write(epoch: number, uploadedEpoch: number): void {
    openWitnessDirectory();
    const partial = `${this.#path}.partial`;
    try {
      const bytes = encodeControlFile({ kind: 'epoch', epoch, uploadedEpoch, dataDir: this.#dataDir });
      writeFileSync(partial, bytes, { mode: 0o600 });
      renameSync(partial, this.#path);
    } catch (error) {
      // Delete the epoch file if it cannot be updated. With an outdated epoch, it would make an old disk copy look
      // current.
      for (const path of [this.#path, partial]) rmSync(path, { force: true });
      throw error;
    }
  }

  /** Removes the epoch files in /dev/shm whose data directory is gone, unless the object store lacks their epoch. */
  removeAbandoned(): void {
    try {
      openWitnessDirectory();
      for (const name of readdirSync(WITNESS_DIRECTORY)) {
        const path = join(WITNESS_DIRECTORY, name);
        if (Date.now() - lstatSync(path).mtimeMs < ABANDONED_MS) continue;
        const found = decodeEpoch(readFileSync(path));
        if (found?.dataDir !== undefined && found.uploadedEpoch === found.epoch && !existsSync(found.dataDir))
          rmSync(path, { force: true });
      }
    } catch {
      // Ignore errors: another safekeeper is removing the same files, or the directory does not exist.
    }
  }
}

/** Creates the directory if it is missing. Throws unless it is in memory, and only this user can access it. */
function openWitnessDirectory(): void {
  if (statfsSync('/dev/shm').type !== TMPFS_MAGIC) throw new Error('/dev/shm is not a tmpfs');
  mkdirSync(WITNESS_DIRECTORY, { recursive: true, mode: 0o700 });
  const status = lstatSync(WITNESS_DIRECTORY);
  if (!status.isDirectory() || status.uid !== process.geteuid?.() || (status.mode & 0o077) !== 0)
    throw new Error(`${WITNESS_DIRECTORY} is not a private directory of this user: remove it`);
}

/** Decodes a stored disk epoch. Returns undefined if the bytes are corrupt. */
function decodeEpoch(bytes: Buffer): EpochRecord | undefined {
  try {
    const control = decodeControlFile(bytes);
    return control.kind === 'epoch' ? control : undefined;
  } catch {
    return undefined;
  }
}
