/**
 * All timelines of a safekeeper. Each has a directory `<data dir>/<tenant id>/<timeline id>/` with a control file and
 * WAL segments.
 *
 * A timeline exists once its control file does. A directory without one is left from an unfinished creation and is
 * removed at startup, unless a flush mark shows that the control file was lost. A deleted timeline leaves a tombstone,
 * so that a late proposer cannot recreate it empty.
 *
 * A timeline whose files fail their checksums is not served; other timelines are unaffected. Its leader sees it as
 * absent and recreates it, as after a disk loss, and the corrupt files are then moved aside. Until the other
 * safekeepers have elected such a leader, the files stay untouched, because they may hold the only copy of some WAL.
 */
import assert from 'node:assert/strict';
import { randomBytes, randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readdir, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { Logger } from '../base/log.ts';
import { StrataError } from '../base/errors.ts';
import type { RepairRequest, RebuildRequest, TimelineIdentity } from '../api/safekeeper.ts';
import type {
  CreateRequest,
  PageserverFeedback,
  TimelineList,
  TimelineProgress,
  TimelineWalStatus,
  WalUpload,
} from '../api/safekeeper-protocol.ts';
import { type AcceptorState, blankState } from '../consensus/acceptor.ts';
import { type Configuration, NO_CONFIGURATION } from '../consensus/configuration.ts';
import { lastLogTerm } from '../consensus/term-history.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { forEachLimited } from '../base/concurrency/all-done.ts';
import { syncDirectory } from '../base/disk/durable-file.ts';
import type { Token } from '../base/trust/credentials.ts';
import { CONTROL_FILE_NAME, type ControlFile, readControlFile, writeControlFile } from './control-file.ts';
import { CreatedLogs } from './created-logs.ts';
import { FLUSH_MARK_NAME, FlushMark } from './flush-mark.ts';
import { RetainedWal } from './retained-wal.ts';
import { repairWal } from './wal-repair.ts';
import type { OffloadedWal } from './offloaded-wal.ts';
import type { Offloader } from './offloader.ts';
import { OUTDATED_CONTROL_NAME, OUTDATED_REASON } from './outdated-logs.ts';
import { copyWal, fetchWal } from './wal-rebuild.ts';
import { Timeline } from './timeline.ts';
import { assertSameIdentity, checkIdentity, checkState, isId } from './timeline-checks.ts';
import { EXTENT_FILE_NAME, readWalExtent, type WalExtent, wholeExtent, writeWalExtent } from './wal-extent.ts';
import { WalStore } from './wal-store.ts';

/** How long the commit LSN in the control file may lag while commits continue. */
const SAVE_DELAY_MS = 5_000;
const LOAD_CONCURRENCY = 16;
/** The suffix of the directory in which the replacement for an existing log is built. */
const REPLACEMENT_SUFFIX = '.replacement';

/** The WAL in the object store, and the offloader that uploads it. */
export interface Offloading {
  readonly wal: OffloadedWal;
  readonly offloader: Offloader;
  /** A move of the object store can add it to a running safekeeper. */
  batches?: ContinuousUpload | undefined;
}

/** Uploads recent WAL before the offloader does (batches/batch-uploader.ts). */
export interface ContinuousUpload {
  /** Call when a timeline is added or advances. */
  notice(timeline: Timeline): void;
  /** Call with the time on the host of the timeline's primary. */
  noteClock(timeline: Timeline, clockMs: number): void;
  /** Call when a timeline has been shut down, to be replaced or because it is deleted. */
  forget(timelineId: string, isDeleted: boolean): void;
  status(timeline: Timeline): WalUpload;
  /** Uploads without the usual wait, and resolves when all WAL that is now on the disk is stored. */
  store(signal: AbortSignal): Promise<void>;
  /** Returns true if a known batch has WAL of the timeline. */
  hasAny(timelineId: string): boolean;
  /** Replaces the batches at the next sweep, because one is corrupt or missing. */
  replace(): void;
}

export interface TimelinesOptions {
  readonly offloading?: Offloading | undefined;
  /** Called with the path of any timeline whose files disappear. */
  readonly onLost?: (path: string) => void;
  /** See `SafekeeperConfig`. */
  readonly isInCluster?: boolean | undefined;
}

export class Timelines {
  /**
   * A random ID (16 hex digits) that changes at each start of the safekeeper. A proposer that has found a timeline
   * missing sends this ID with its request to create the timeline. The request is rejected if the safekeeper has
   * restarted in between.
   */
  readonly incarnation = randomBytes(8).toString('hex');
  readonly #nodeId: number;
  readonly #dataDir: string;
  readonly #log: Logger;
  readonly #offloading: Offloading | undefined;
  readonly #onLost: (what: string) => void;
  readonly #forgotLeasesAtMs: number | undefined;
  readonly #timelines = new Map<string, Timeline>();
  readonly #byId = new Map<string, Timeline>();
  #listed: Required<TimelineList> = { id: randomUUID(), timelines: [] };
  readonly #tombstones = new Set<string>();
  /** The reason why each corrupt timeline could not be loaded. */
  readonly #damaged = new Map<string, string>();
  readonly #creations = new Map<string, Promise<Timeline>>();
  readonly #watchers = new Set<(timeline: Timeline) => void>();
  readonly #unsaved = new Set<Timeline>();
  /** The newest configuration that this safekeeper has received. Individual timelines may have an older one. */
  #configuration = NO_CONFIGURATION;
  #configuring: Promise<void> = Promise.resolve();
  #created: CreatedLogs | undefined;
  #saveTimer: NodeJS.Timeout | undefined;

  private constructor(nodeId: number, dataDir: string, log: Logger, options: TimelinesOptions) {
    this.#nodeId = nodeId;
    this.#dataDir = dataDir;
    this.#log = log;
    this.#offloading = options.offloading;
    this.#onLost = options.onLost ?? (() => {});
    this.#forgotLeasesAtMs = options.isInCluster === true ? performance.now() : undefined;
  }

  /** Loads all timelines. */
  static async load(nodeId: number, dataDir: string, log: Logger, options: TimelinesOptions = {}): Promise<Timelines> {
    const timelines = new Timelines(nodeId, dataDir, log, options);
    await makeDirectory(dataDir);
    const control = await readControlFile(dataDir);
    if (control?.kind === 'safekeeper') timelines.#configuration = control.configuration;
    const found: { tenantId: string; timelineId: string }[] = [];
    for (const tenantId of (await readdir(dataDir)).filter(isId)) {
      await finishReplacements(join(dataDir, tenantId));
      for (const timelineId of (await readdir(join(dataDir, tenantId))).filter(isId))
        found.push({ tenantId, timelineId });
    }
    await forEachLimited(found, LOAD_CONCURRENCY, ({ tenantId, timelineId }) => timelines.#load(tenantId, timelineId));
    const timelineIds = found.map(({ timelineId }) => timelineId);
    if (options.isInCluster !== true) return timelines;
    // Continue even if the list of created timelines cannot be opened, for example on a full disk. Every missing
    // timeline then counts as lost, rather than as never created here.
    timelines.#created = await CreatedLogs.open(dataDir, timelineIds).catch((error: unknown) => {
      log.warn({ err: error }, 'could not record which logs this safekeeper has');
      return undefined;
    });
    return timelines;
  }

  /** Returns the timeline. Throws `not-found` if it does not exist, and `unavailable` if it failed to load. */
  get(tenantId: string, timelineId: string): Timeline {
    const key = keyOf(tenantId, timelineId);
    const timeline = this.#timelines.get(key);
    if (timeline !== undefined) return timeline;
    this.#assertNotCorrupt(key);
    throw new StrataError('not-found', `this safekeeper has no timeline ${timelineId} of tenant ${tenantId}`);
  }

  /** Like `get`, but finds the timeline without its tenant ID. */
  getById(timelineId: string): Timeline {
    const timeline = this.#byId.get(timelineId);
    if (timeline !== undefined) return timeline;
    for (const key of this.#damaged.keys()) if (key.endsWith(`/${timelineId}`)) this.#assertNotCorrupt(key);
    throw new StrataError('not-found', `this safekeeper has no timeline ${timelineId}`);
  }

  /** Returns true if this safekeeper is certain that it never stored the timeline, as opposed to having lost it. */
  neverHad(timelineId: string): boolean {
    return this.#created?.neverHad(timelineId) ?? false;
  }

  /**
   * Call once this safekeeper has caught up with the other safekeepers, and so has every timeline that is in use. Marks
   * its list of created timelines as complete, which `neverHad` requires.
   */
  async noteCaughtUp(): Promise<void> {
    await this.#created?.markComplete();
  }

  #assertNotCorrupt(key: string): void {
    const damage = this.#damaged.get(key);
    if (damage !== undefined) throw new StrataError('unavailable', `the WAL of timeline ${key} is corrupt: ${damage}`);
  }

  /**
   * Returns the timeline, or undefined if it is missing or corrupt. Throws `not-found` if it was deleted, and
   * `conflict` if its stored identity differs from `identity`.
   */
  async find(identity: TimelineIdentity): Promise<Timeline | undefined> {
    checkIdentity(identity);
    const key = keyOf(identity.tenantId, identity.timelineId);
    const known = this.#timelines.get(key) ?? (await this.#creations.get(key));
    if (known !== undefined) {
      assertSameIdentity(known.identity, identity);
      return known.isDamaged ? undefined : known;
    }
    this.#assertNotDeleted(key);
    return undefined;
  }

  #assertNotDeleted(key: string): void {
    if (this.#tombstones.has(key)) throw new StrataError('not-found', `timeline ${key} was deleted`);
  }

  /** Returns the timeline, and creates it from `state` if it is missing. Throws the same errors as `find`. */
  async getOrCreate(identity: TimelineIdentity, state = blankState(identity.startLsn)): Promise<Timeline> {
    const known = await this.find(identity);
    if (known !== undefined) return known;
    checkState(identity, state);
    const { version } = this.#configuration;
    if (state.configuration.version < version) {
      const told = `configuration ${state.configuration.version}`;
      throw new StrataError('conflict', `this safekeeper has configuration ${version}, which is newer than ${told}`);
    }
    const key = keyOf(identity.tenantId, identity.timelineId);
    const other = this.#creations.get(key); // If a concurrent call is already creating this timeline, share its result.
    if (other !== undefined) return other;
    const here = this.#timelines.get(key);
    if (here?.isDamaged === false) return here;
    const isDamaged = here !== undefined || this.#damaged.has(key);
    if (isDamaged && state.votesFrom === undefined) {
      const { timelineId } = identity;
      throw new StrataError(
        'unavailable',
        `the local WAL of timeline ${timelineId} is corrupt; it is discarded only after the other safekeepers have ` +
          'elected a leader without it',
      );
    }
    // The new copy of the timeline's WAL starts empty, at the commit LSN in `state`. This safekeeper does not need to
    // store any earlier WAL.
    const makeWal = async (directory: string): Promise<WalExtent> => {
      await new WalStore(directory, identity, state.commitLsn).create();
      return wholeExtent(state.commitLsn);
    };
    const create = async (): Promise<Timeline> => {
      if (isDamaged) await this.#putAside(identity);
      return this.#create(identity, state, makeWal, true);
    };
    const creation = create().finally(() => this.#creations.delete(key));
    this.#creations.set(key, creation);
    return creation;
  }

  async delete(tenantId: string, timelineId: string): Promise<void> {
    if (!isId(tenantId) || !isId(timelineId))
      throw new StrataError('bad-request', 'IDs must be 32 lower-case hex digits');
    const key = keyOf(tenantId, timelineId);
    // Record the deletion in memory first, so that no concurrent request can create the timeline again.
    this.#tombstones.add(key);
    const timeline = this.#timelines.get(key) ?? (await this.#creations.get(key)?.catch(() => undefined));
    this.#timelines.delete(key);
    this.#damaged.delete(key);
    this.#byId.delete(timelineId);
    if (timeline === undefined) {
      const directory = join(this.#dataDir, tenantId, timelineId);
      await makeDirectory(directory);
      await writeControlFile(directory, { kind: 'deleted', tenantId, timelineId });
      // Remove files left by a failed deletion, or by a corrupt timeline that was never loaded.
      await removeDeleted(directory);
      this.#offloading?.batches?.forget(timelineId, true);
      await this.#offloading?.wal.removeBefore({ tenantId, timelineId }, Infinity);
      return;
    }
    this.#unsaved.delete(timeline);
    this.#offloading?.offloader.forget(timeline);
    await timeline.delete().finally(() => this.#offloading?.batches?.forget(timelineId, true));
    // Delete the timeline's WAL from the object store. A safekeeper that has not deleted the timeline yet could still
    // upload more. It will remove those uploads when it deletes the timeline in turn.
    await this.#offloading?.wal.removeBefore({ tenantId, timelineId }, Infinity);
    this.#log.info({ tenantId, timelineId }, 'timeline deleted');
  }

  get configuration(): Configuration {
    return this.#configuration;
  }

  /**
   * Durably records the configuration if it is newer. No timeline is created under an older configuration afterwards.
   */
  async configure(configuration: Configuration): Promise<void> {
    this.#configuring = this.#configuring
      .catch(() => {})
      .then(async () => {
        if (configuration.version <= this.#configuration.version) return;
        await writeControlFile(this.#dataDir, { kind: 'safekeeper', configuration });
        this.#configuration = configuration;
      });
    await this.#configuring;
  }

  /** Returns each timeline's WAL positions on this safekeeper, with any offload failure or corruption. */
  walStatus(): TimelineWalStatus[] {
    const known = Array.from(this.#timelines.values(), (timeline): TimelineWalStatus => {
      const { kept: retained, damage, failure } = timeline;
      return {
        ...progressOf(timeline),
        localStartLsn: retained.localStartLsn,
        offloadedLsn: retained.offloadedLsn,
        isOffloadFailing: this.#offloading?.offloader.isFailing(timeline) ?? false,
        ...this.uploadOf(timeline),
        ...(retained.feedback === undefined ? {} : { feedback: retained.feedback }),
        ...(timeline.status.votesFrom === undefined ? {} : { isBarred: true }),
        ...(damage !== undefined ? { damage } : failure === undefined ? {} : { failure: failure.message }),
      };
    });
    const lost = Array.from(this.#damaged, ([key, damage]): TimelineWalStatus => {
      const [tenantId, timelineId] = key.split('/') as [string, string];
      const unknown = { commitLsn: 0, flushLsn: 0, localStartLsn: 0, offloadedLsn: 0, isOffloadFailing: true };
      return { tenantId, timelineId, ...unknown, damage };
    });
    return [...known, ...lost];
  }

  async storeWal(signal: AbortSignal): Promise<void> {
    await this.#offloading?.batches?.store(signal);
  }

  uploadOf(timeline: Timeline): { readonly upload?: WalUpload } {
    const upload = this.#offloading?.batches?.status(timeline);
    if (upload === undefined) return {};
    const isFailing = upload.isFailing || (upload.delayMs > 0 && this.#offloading!.offloader.isFailing(timeline));
    return { upload: { ...upload, isFailing } };
  }

  noteClock(timeline: Timeline, clockMs: number): void {
    this.#offloading?.batches?.noteClock(timeline, clockMs);
  }

  /** Uploads any WAL on this disk that the object store has lost. */
  async offloadAgain(tenantId: string, timelineId: string): Promise<void> {
    const timeline = this.get(tenantId, timelineId);
    await timeline.open();
    timeline.kept.forgetOffloaded();
    await timeline.kept.save();
    this.#offloading?.offloader.notice(timeline);
    this.#offloading?.batches?.notice(timeline);
    this.#offloading?.batches?.replace();
  }

  /**
   * Verifies the timeline's committed WAL, and repairs it from other safekeepers (wal-repair.ts), using `token` to read
   * from them. Returns the number of repaired locations.
   */
  async repair({ tenantId, timelineId, sources }: RepairRequest, token: Token): Promise<number> {
    const timeline = this.get(tenantId, timelineId);
    timeline.throwIfFailed();
    const key = keyOf(tenantId, timelineId);
    const isHere = (): boolean => this.#timelines.get(key) === timeline && !timeline.isFailed;
    const onDamage = (lsn: Lsn, reason: string): void =>
      this.#log.error(
        { timelineId, lsn: formatLsn(lsn), reason },
        'committed WAL on this disk is corrupt; repairing it from other safekeepers. Check the disk',
      );
    return repairWal({ timeline, sources, token, isHere, onDamage });
  }

  /** Returns the progress of all timelines except corrupt ones. */
  list(): TimelineProgress[] {
    return Array.from(this.#timelines.values())
      .filter((timeline) => !timeline.isDamaged)
      .map(progressOf);
  }

  /** Like `list`, but leaves the timelines out if they equal those of the earlier result with the ID `knownId`. */
  listUnless(knownId: string): TimelineList {
    const [timelines, before] = [this.list(), this.#listed.timelines];
    if (timelines.length !== before.length || timelines.some((each, at) => !isSameProgress(each, before[at]!)))
      this.#listed = { id: randomUUID(), timelines };
    return knownId === this.#listed.id ? { id: knownId } : this.#listed;
  }

  /** Records a pageserver's feedback. Entries for unknown timelines are ignored. */
  feedback(entries: readonly PageserverFeedback[]): void {
    for (const entry of entries) {
      const timeline = this.#byId.get(entry.timelineId);
      if (timeline === undefined) continue;
      timeline.receiveFeedback(entry);
      this.#offloading?.offloader.notice(timeline);
    }
  }

  /** Calls `callback` whenever a timeline is created or advances, until the returned function is called. */
  watch(callback: (timeline: Timeline) => void): () => void {
    this.#watchers.add(callback);
    return () => this.#watchers.delete(callback);
  }

  /** Saves and closes all timelines. All clients must have disconnected. */
  async close(): Promise<void> {
    clearTimeout(this.#saveTimer);
    for (const timeline of this.#timelines.values()) await timeline.close();
  }

  async #load(tenantId: string, timelineId: string): Promise<void> {
    const directory = join(this.#dataDir, tenantId, timelineId);
    const key = keyOf(tenantId, timelineId);
    let control: ControlFile | undefined;
    let extent: WalExtent | undefined;
    try {
      control = await readControlFile(directory);
      extent = await readWalExtent(directory);
      if (control === undefined && existsSync(join(directory, OUTDATED_CONTROL_NAME))) throw new Error(OUTDATED_REASON);
      if (control === undefined && (await new FlushMark(directory, () => {}).read()) !== undefined)
        throw new Error(`${directory} has acknowledged WAL but no ${CONTROL_FILE_NAME}`);
      const named = control === undefined ? key : nameIn(control);
      if (named !== key)
        throw new Error(`${directory} has the ${CONTROL_FILE_NAME} of ${named}: check whether the directory was moved`);
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      this.#log.error(
        { tenantId, timelineId, reason },
        'the WAL of a timeline is corrupt: it is not served until other safekeepers have repaired it',
      );
      this.#damaged.set(key, reason);
      return;
    }
    if (control === undefined) {
      await rm(directory, { recursive: true });
    } else if (control.kind !== 'timeline') {
      this.#tombstones.add(key);
      this.#offloading?.batches?.forget(timelineId, true);
      await removeDeleted(directory);
    } else {
      const { identity, acceptor } = control;
      const timeline = this.#add(directory, identity, acceptor, extent ?? wholeExtent(identity.startLsn), false);
      this.#offloading?.offloader.notice(timeline);
    }
  }

  /**
   * Keeps a proposer from recreating an existing timeline as an empty one: throws if the object store already has WAL
   * for a supposedly new timeline. A proposer can make that mistake if a majority of safekeepers lost the WAL before
   * the pageserver ingested it.
   */
  async assertUnused(identity: TimelineIdentity, { state, isLate }: CreateRequest): Promise<void> {
    if (isLate === true) {
      if (this.neverHad(identity.timelineId)) return;
      throw new StrataError('unavailable', `this safekeeper may have had timeline ${identity.timelineId} before`);
    }
    if (state.votesFrom !== undefined || this.#offloading === undefined) return;
    const { wal, batches } = this.#offloading;
    if (batches?.hasAny(identity.timelineId) !== true && !(await wal.hasAny(identity))) return;
    throw new StrataError(
      'unavailable',
      `timeline ${identity.timelineId} is missing on this safekeeper, but the object store has WAL for it: ` +
        'it must be rebuilt',
    );
  }

  /**
   * Rebuilds this safekeeper's copy of a timeline's WAL, after a majority of safekeepers has lost it. `state` becomes
   * the acceptor state. An existing copy is moved to a sibling directory.
   *
   * Without `copy`, the rebuilt WAL ends at the commit LSN in `state`, and only its last segment is downloaded from the
   * object store.
   *
   * With `copy`, the WAL that survives on this or other safekeepers is copied up to `copy.endLsn`. That LSN can be past
   * the commit LSN, because any flushed WAL might have been acknowledged. `token` authenticates to the other
   * safekeepers.
   */
  async rebuild(
    { timeline: identity, logStartLsn, state, copy, replace }: RebuildRequest,
    token: Token,
  ): Promise<void> {
    const known = await this.find(identity);
    const { tenantId, timelineId } = identity;
    const key = keyOf(tenantId, timelineId);
    if (known !== undefined && !replace) {
      throw new StrataError('conflict', `this safekeeper already has timeline ${timelineId}`);
    }
    if (this.#creations.has(key))
      throw new StrataError('locked', `timeline ${timelineId} is being created on this safekeeper`);
    const endLsn = copy?.endLsn ?? state.commitLsn;
    const end = { lastLogTerm: lastLogTerm(state.history, endLsn), flushLsn: endLsn };
    const wal = this.#offloading?.wal;
    const makeWal = (directory: string): Promise<WalExtent> =>
      copy === undefined
        ? fetchWal(directory, identity, logStartLsn, endLsn, wal)
        : copyWal(directory, identity, logStartLsn, end, { safekeepers: copy.sources, token, wal }, this.#log);
    const isHere = this.#timelines.has(key) || this.#damaged.has(key);
    const isEnd = copy === undefined;
    const creation = (
      isHere ? this.#replace(identity, state, makeWal, isEnd) : this.#create(identity, state, makeWal, isEnd)
    ).finally(() => this.#creations.delete(key));
    this.#creations.set(key, creation);
    await creation;
    this.#log.warn({ timelineId, endLsn: formatLsn(endLsn), term: state.term }, 'the WAL was rebuilt');
  }

  /**
   * Replaces a timeline's WAL with a rebuilt copy. The old WAL is served until the copy is complete, and a crash leaves
   * one or the other (`finishReplacements`).
   */
  async #replace(
    identity: TimelineIdentity,
    acceptor: AcceptorState,
    makeWal: (directory: string) => Promise<WalExtent>,
    isEnd: boolean,
  ): Promise<Timeline> {
    const directory = join(this.#dataDir, identity.tenantId, identity.timelineId);
    const made = `${directory}${REPLACEMENT_SUFFIX}`;
    const extent = await this.#make(made, identity, acceptor, makeWal);
    // From here on, a concurrent deletion of the timeline waits until its WAL has been replaced by the rebuilt copy.
    this.#assertNotDeleted(keyOf(identity.tenantId, identity.timelineId));
    await this.#putAside(identity);
    await rename(made, directory);
    await syncDirectory(dirname(directory));
    return this.#made(directory, identity, acceptor, extent, isEnd);
  }

  /** Shuts the timeline down and moves its files to a sibling directory. */
  async #putAside({ tenantId, timelineId }: TimelineIdentity): Promise<void> {
    const key = keyOf(tenantId, timelineId);
    const timeline = this.#timelines.get(key);
    this.#timelines.delete(key);
    this.#damaged.delete(key);
    this.#byId.delete(timelineId);
    if (timeline !== undefined) {
      this.#unsaved.delete(timeline);
      this.#offloading?.offloader.forget(timeline);
      await timeline.retire().finally(() => this.#offloading?.batches?.forget(timelineId, false));
    }
    const directory = join(this.#dataDir, tenantId, timelineId);
    await rename(directory, `${directory}.aside-${Date.now()}`);
    await syncDirectory(join(this.#dataDir, tenantId));
  }

  /**
   * Creates a timeline's files, and returns the timeline. Pass true for `isEnd` if the WAL is known to end at the
   * commit LSN. That skips the scan for the end of the WAL when the timeline is opened.
   */
  async #create(
    identity: TimelineIdentity,
    acceptor: AcceptorState,
    makeWal: (directory: string) => Promise<WalExtent>,
    isEnd: boolean,
  ): Promise<Timeline> {
    const { tenantId, timelineId } = identity;
    this.#assertNotDeleted(keyOf(tenantId, timelineId));
    const directory = join(this.#dataDir, tenantId, timelineId);
    assert((await readControlFile(directory)) === undefined, 'a log is made where none is');
    const extent = await this.#make(directory, identity, acceptor, makeWal);
    return this.#made(directory, identity, acceptor, extent, isEnd);
  }

  /**
   * Writes all of a timeline's files into `directory`. The control file is written last, because a timeline counts as
   * existing once it has that file.
   */
  async #make(
    directory: string,
    identity: TimelineIdentity,
    acceptor: AcceptorState,
    makeWal: (directory: string) => Promise<WalExtent>,
  ): Promise<WalExtent> {
    // Remove the files of a failed earlier attempt. They could otherwise be mistaken for WAL that follows the end of
    // the new copy.
    await rm(directory, { recursive: true, force: true });
    await makeDirectory(directory);
    await this.#created?.add([identity.timelineId]);
    const extent = await makeWal(directory);
    if (extent.localStartLsn !== identity.startLsn) await writeWalExtent(directory, extent);
    await writeControlFile(directory, { kind: 'timeline', identity, acceptor });
    return extent;
  }

  #made(
    directory: string,
    identity: TimelineIdentity,
    acceptor: AcceptorState,
    extent: WalExtent,
    isEnd: boolean,
  ): Timeline {
    const { tenantId, timelineId, startLsn } = identity;
    const timeline = this.#add(directory, identity, acceptor, extent, isEnd);
    this.#log.info({ tenantId, timelineId, startLsn: formatLsn(startLsn) }, 'timeline created');
    for (const callback of this.#watchers) callback(timeline);
    return timeline;
  }

  #add(
    directory: string,
    identity: TimelineIdentity,
    state: AcceptorState,
    extent: WalExtent,
    isNew: boolean,
  ): Timeline {
    const timeline: Timeline = new Timeline({
      nodeId: this.#nodeId,
      directory,
      identity,
      state,
      kept: new RetainedWal(directory, extent, () => this.#maybeTrim(timeline)),
      offloadedWal: this.#offloading?.wal,
      isNew,
      forgotLeasesAtMs: this.#forgotLeasesAtMs,
      log: this.#log,
      onProgress: (moved) => this.#progressed(moved),
      onLost: () => this.#onLost(directory),
    });
    this.#timelines.set(keyOf(identity.tenantId, identity.timelineId), timeline);
    this.#byId.set(identity.timelineId, timeline);
    this.#offloading?.batches?.notice(timeline);
    return timeline;
  }

  #progressed(timeline: Timeline): void {
    for (const callback of this.#watchers) callback(timeline);
    this.#unsaved.add(timeline);
    this.#offloading?.batches?.notice(timeline);
    this.#offloading?.offloader.notice(timeline);
    this.#saveTimer ??= setTimeout(() => void this.#saveAll(), SAVE_DELAY_MS);
  }

  /** Schedules a check for deletable WAL, unless the timeline has been deleted or replaced meanwhile. */
  #maybeTrim(timeline: Timeline): void {
    if (this.#byId.get(timeline.identity.timelineId) === timeline) this.#offloading?.offloader.notice(timeline);
  }

  async #saveAll(): Promise<void> {
    const timelines = [...this.#unsaved];
    this.#unsaved.clear();
    for (const timeline of timelines) {
      await timeline.save();
      this.#maybeTrim(timeline); // the newly saved commit LSN may allow more local WAL to be deleted
    }
    this.#saveTimer = undefined;
    if (this.#unsaved.size > 0) this.#saveTimer = setTimeout(() => void this.#saveAll(), SAVE_DELAY_MS);
  }
}

export function progressOf(timeline: Timeline): TimelineProgress {
  const { tenantId, timelineId } = timeline.identity;
  return { tenantId, timelineId, commitLsn: timeline.commitLsn, flushLsn: timeline.flushLsn };
}

function isSameProgress(a: TimelineProgress, b: TimelineProgress): boolean {
  const isSameTimeline = a.timelineId === b.timelineId && a.tenantId === b.tenantId;
  return isSameTimeline && a.commitLsn === b.commitLsn && a.flushLsn === b.flushLsn;
}

function nameIn(control: ControlFile): string {
  if (control.kind === 'safekeeper' || control.kind === 'epoch') return 'the safekeeper itself';
  const { tenantId, timelineId } = control.kind === 'timeline' ? control.identity : control;
  return keyOf(tenantId, timelineId);
}

function keyOf(tenantId: string, timelineId: string): string {
  return `${tenantId}/${timelineId}`;
}

/**
 * Cleans up after a crash that occurred while a timeline's WAL was being replaced by a rebuilt copy. If the rebuilt
 * copy is complete and the old WAL has already been moved aside, installs the copy. Otherwise, deletes the copy.
 */
async function finishReplacements(tenantDirectory: string): Promise<void> {
  const names = await readdir(tenantDirectory);
  if (!names.some((name) => name.endsWith(REPLACEMENT_SUFFIX))) return;
  for (const name of names.filter((each) => each.endsWith(REPLACEMENT_SUFFIX))) {
    const [made, timelineId] = [join(tenantDirectory, name), name.slice(0, -REPLACEMENT_SUFFIX.length)];
    const isWhole = (await readControlFile(made).catch(() => undefined)) !== undefined;
    if (isWhole && !names.includes(timelineId)) await rename(made, join(tenantDirectory, timelineId));
    else await rm(made, { recursive: true });
  }
  await syncDirectory(tenantDirectory);
}

/**
 * Finishes the interrupted deletion of a timeline. Removes its remaining files, and leaves only the tombstone that
 * marks it as deleted.
 */
async function removeDeleted(directory: string): Promise<void> {
  for (const name of await readdir(directory)) {
    if (/^[0-9A-F]{24}(\.cut.*)?$/.test(name) || name === FLUSH_MARK_NAME || name.startsWith(EXTENT_FILE_NAME))
      await rm(join(directory, name));
  }
}

/** Like `mkdir -p`, but also fsyncs the parents of the new directories. */
async function makeDirectory(directory: string): Promise<void> {
  const first = await mkdir(directory, { recursive: true, mode: 0o700 });
  if (first === undefined) return;
  for (let made = directory; made.length >= first.length; made = dirname(made)) await syncDirectory(dirname(made));
}
