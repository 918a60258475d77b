/**
 * Rebuilds a timeline's WAL that was lost with the disks of a majority of safekeepers. The sources are the object
 * store, any surviving safekeeper and the pageserver.
 *
 * A safekeeper counts as lost only if it reports that it lacks the timeline. An unreachable one may return with
 * everything, so nothing is done until all have responded. An operator can abandon a safekeeper (lost-safekeepers.ts),
 * which then restarts with an empty disk and reports the loss. If neither the pageserver nor the object store has any
 * WAL of a timeline, it was never used, and its first proposer creates it.
 *
 * - Offloaded WAL is committed, so the rebuilt WAL ends where that does, with the matching term history. If a survivor
 *   has more, all of it may have been acknowledged together with a lost safekeeper, so the survivor's WAL is copied
 *   instead. Either way, the lost majority gets the longest WAL that exists, so every later leader has it.
 * - WAL that only batches have is first copied into segments, and so counts as offloaded.
 * - WAL that the pageserver has ingested is committed too. If the pageserver is ahead of all other sources, its pages
 *   are made durable, and the WAL restarts where they end. The WAL between the offloaded end and that point is gone,
 *   but is not needed to continue.
 * - A survivor's WAL is first verified record by record (survivor-check.ts). Corrupt ranges are taken from the object
 *   store or another survivor. A range with no intact copy is skipped if the pageserver has ingested it, and the WAL
 *   then begins after it. Otherwise the WAL ends there. A corrupt survivor gets the new WAL too, and its old files are
 *   moved aside. It gets the WAL first, so that a crash leaves a majority that still needs the rebuild.
 * - The new term is far above every known term, so that no earlier proposer, whose votes were lost with the disks, can
 *   continue. It is at least the current time in milliseconds, because the WAL may be lost again before the new term is
 *   offloaded.
 *
 * Commits that are in none of these sources are lost. The result reports the LSN and the time of the last commit that
 * was preserved. WAL that a survivor has, or says that it acknowledged, is abandoned only after an operator accepts the
 * reported loss (`acceptedLsn`). Only at an operator's request does WAL that is corrupt on a majority count as lost.
 */
import assert from 'node:assert/strict';
import pLimit from 'p-limit';
import type { SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import type { ListedTimeline, PageserverClient, PageserverTimelineStatus } from '../../api/pageserver.ts';
import {
  describeCorruption,
  type PlannedRebuild,
  type RebuildCorruption,
  type RebuiltLog,
} from '../../api/files/rebuilt-wal.ts';
import {
  type SafekeeperAddress,
  SafekeeperClient,
  type TimelineIdentity,
  type WalSource,
} from '../../api/safekeeper.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { hasChanged, timeLimitSignal } from '../../base/time-limit.ts';
import type { Token } from '../../base/trust/credentials.ts';
import type { TermHistory } from '../../consensus/messages.ts';
import { contradiction, highestCommonPoint } from '../../consensus/term-history.ts';
import { formatLsn, type Lsn, segmentOffset, segmentStart } from '../../postgres/lsn.ts';
import { toPgVersion } from '../../postgres/version.ts';
import { WalBoundaryTracker } from '../../postgres/wal/boundary-tracker.ts';
import { WalReader } from '../../postgres/wal/reader.ts';
import { foldBatches } from '../../safekeeper/batches/batch-fold.ts';
import { StoredBatches } from '../../safekeeper/batches/stored-batches.ts';
import type { OffloadedName } from '../../safekeeper/offloaded-segment.ts';
import type { OffloadedWal } from '../../safekeeper/offloaded-wal.ts';
import { offloadedOrigin, safekeeperOrigin } from '../../safekeeper/verified-wal.ts';
import { type OffloadedEnd, planRebuild, type RebuildPlan, type SafekeeperView } from './rebuild-plan.ts';
import { checkSurvivor, commitTimeMs } from './survivor-check.ts';

export interface LogRebuildOptions {
  readonly safekeepers: SafekeeperDirectory;
  readonly pageserver: Pick<
    PageserverClient,
    'timelineIdentity' | 'timelineStatus' | 'listTimelines' | 'timestampOfLsn' | 'flush'
  >;
  readonly token: Token;
  readonly wal: OffloadedWal;
  readonly log: Logger;
}

const LOST: SafekeeperView = { kind: 'absent' };
const UPLOAD_WAIT_MS = 30_000;
/**
 * A rebuild of lost WAL waits for the pageserver to upload the timeline. If nothing has been uploaded after this long,
 * the rebuild assumes that the pageserver does not upload at all, and stops waiting.
 */
const FIRST_UPLOAD_WAIT_MS = 3_000;
const POLL_MS = 200;
/** Timeout for verifying all of a surviving safekeeper's WAL before a rebuild. */
const CHECK_TIMEOUT_MS = 10 * 60_000;

interface Decision {
  readonly plan: Extract<RebuildPlan, { kind: 'rebuild' }>;
  readonly offloaded: OffloadedEnd | undefined;
  /**
   * The safekeepers from which a rebuild of lost WAL can read. The first is the surviving safekeeper whose WAL is
   * copied. Any further ones have a part of the same WAL.
   */
  readonly sources: readonly WalSource[];
  readonly damage: readonly RebuildCorruption[];
  /** Time of the last commit in the WAL that was read from the surviving safekeeper. */
  readonly lastCommitMs: number | undefined;
}

interface QuorumView {
  readonly timeline: TimelineIdentity;
  readonly members: readonly Member[];
  readonly views: readonly SafekeeperView[];
  /** True if an operator requested the rebuild of the lost WAL. See `planRebuild`. */
  readonly isAsked: boolean;
}

interface Member {
  readonly nodeId: number;
  readonly address: SafekeeperAddress;
  readonly client: SafekeeperClient;
}

export class LogRebuild {
  readonly #options: LogRebuildOptions;
  readonly #batches: StoredBatches;
  readonly #stopWatching: () => void;
  #members: readonly Member[] = [];
  readonly #mutex = pLimit(1);

  constructor(options: LogRebuildOptions) {
    this.#options = options;
    this.#batches = new StoredBatches(options.wal.store, options.wal.epoch);
    this.#connect();
    this.#stopWatching = options.safekeepers.watch(() => this.#connect());
  }

  close(): void {
    this.#stopWatching();
    for (const { client } of this.#members) client.close();
  }

  #connect(): void {
    const { token, safekeepers } = this.#options;
    const { configuration, addresses } = safekeepers.current;
    for (const { client } of this.#members) client.close();
    this.#members = configuration.members.map((nodeId) => {
      const address = addresses.get(nodeId)!;
      return { nodeId, address, client: new SafekeeperClient({ address, token }) };
    });
  }

  /**
   * Returns the IDs of the timelines that have WAL in the pageserver or the object store. It makes no request per
   * timeline, because thousands of branches may never have been written to.
   */
  async written(timelines: readonly ListedTimeline[]): Promise<string[]> {
    const loaded = timelines.filter((timeline) => timeline.kind === 'loaded');
    const isUnwritten = loaded.some(({ lastRecordLsn, startLsn }) => lastRecordLsn === startLsn);
    const offloaded = new Set(
      isUnwritten ? [...(await this.#batched()), ...(await this.#options.wal.timelineIds())] : [],
    );
    return loaded
      .filter(({ timelineId, lastRecordLsn, startLsn }) => lastRecordLsn > startLsn || offloaded.has(timelineId))
      .map(({ timelineId }) => timelineId);
  }

  /** Returns the IDs of the timelines that have WAL in batches. */
  async #batched(): Promise<Set<string>> {
    await this.#batches.refresh();
    return new Set(this.#batches.known.flatMap(({ pieces }) => pieces.map(({ head }) => head.timelineId)));
  }

  /** Runs `work` while no other rebuild of lost WAL is running. */
  exclusively<T>(work: () => Promise<T>): Promise<T> {
    return this.#mutex(work);
  }

  /**
   * Previews a rebuild of lost WAL, treating the safekeepers in `lost` as if their disks were empty. Returns undefined
   * if no rebuild would be needed. Throws `unavailable` if unreachable safekeepers make that impossible to tell.
   */
  async preview(timelineId: string, lost: ReadonlySet<number>): Promise<PlannedRebuild | undefined> {
    const found = await this.#look(timelineId, lost, true);
    if (found === undefined) return undefined;
    const status = await this.#options.pageserver.timelineStatus(timelineId);
    const decision = await this.#decide(found, status);
    const { commitLsn = 0 } = status;
    const { lostLsn = 0 } = decision.plan;
    const heardLsn = Math.max(commitLsn, lostLsn);
    return { ...(await this.#result(found, decision)), heardLsn: heardLsn === 0 ? undefined : heardLsn };
  }

  /**
   * Rebuilds the timeline's WAL if a majority of the safekeepers has lost it. Returns undefined if no rebuild is
   * needed. Throws `unavailable` if unreachable safekeepers make that impossible to tell, and names them.
   *
   * `acceptedLsn` is the LSN after which the operator accepts losing WAL. Throws `conflict` if the rebuild would end
   * before it. Without `acceptedLsn`, throws `conflict` if the rebuild would lose any WAL that a surviving safekeeper
   * acknowledged.
   */
  async rebuild(timelineId: string, acceptedLsn?: Lsn): Promise<RebuiltLog | undefined> {
    const { log, safekeepers: directory } = this.#options;
    const found = await this.#look(timelineId, new Set(), acceptedLsn !== undefined);
    if (found === undefined) return undefined;
    const { timeline, members, views } = found;
    const decision = await this.#decide(found, await this.#madeDurable(timelineId));
    const { plan, sources, damage } = decision;
    const { targets, source, copied, keptLsn: retainedLsn, logStartLsn } = plan;
    assertAccepted(timelineId, decision, acceptedLsn);
    const { configuration } = directory.current;
    const state =
      plan.state.configuration.version > configuration.version ? plan.state : { ...plan.state, configuration };
    const safekeepers = targets.map((index) => members[index]!.nodeId);
    log.warn(
      { timelineId, safekeepers, source, keptLsn: formatLsn(retainedLsn), term: state.term, damage },
      'a majority of the safekeepers has lost the WAL of this timeline; rebuilding it',
    );
    // A segment that ends in an abandoned record would otherwise pass for the new WAL, which would never be uploaded.
    await this.#options.wal.truncate(timeline, retainedLsn);
    for (const index of targets) {
      await members[index]!.client.rebuildTimeline({
        timeline: identityOf(timeline),
        logStartLsn,
        state,
        replace: views[index]!.kind === 'present',
        ...(copied === undefined ? {} : { copy: { endLsn: retainedLsn, sources } }),
      });
    }
    return { ...(await this.#result(found, decision)), atMs: Date.now() };
  }

  async #result({ timeline, members }: QuorumView, decision: Decision): Promise<Omit<RebuiltLog, 'atMs'>> {
    const { plan, damage } = decision;
    const { source, keptLsn: retainedLsn, targets, lostLsn } = plan;
    return {
      timelineId: timeline.timelineId,
      keptLsn: retainedLsn,
      lastCommitMs: await this.#lastCommit(timeline.timelineId, decision),
      source,
      safekeepers: targets.map((index) => members[index]!.nodeId),
      ...(lostLsn === undefined ? {} : { lostLsn }),
      ...(damage.length === 0 ? {} : { damage }),
    };
  }

  /** Collects each safekeeper's status for the timeline. Returns undefined unless a majority has lost its WAL. */
  async #look(timelineId: string, lost: ReadonlySet<number>, isAsked: boolean): Promise<QuorumView | undefined> {
    const { pageserver, wal, safekeepers } = this.#options;
    if (safekeepers.current.configuration.newMembers !== undefined)
      throw new StrataError('unavailable', 'a safekeeper membership change is in progress');
    const members = this.#members;
    const timeline = await pageserver.timelineIdentity(timelineId);
    if (!timeline.hasWal && !(await this.#batched()).has(timelineId) && !(await wal.hasAny(timeline))) return undefined;
    const views = await Promise.all(
      members.map(async (member) => (lost.has(member.nodeId) ? LOST : viewOf(member, timeline, isAsked))),
    );
    const plan = planRebuild(views, timeline, timeline.startLsn, undefined, Date.now(), undefined, isAsked);
    if (plan.kind === 'none') return undefined;
    if (plan.kind === 'wait') throw unreachableError(timelineId, views, members);
    return { timeline, members, views, isAsked };
  }

  async #decide(
    { timeline, views, members, isAsked }: QuorumView,
    status: PageserverTimelineStatus,
  ): Promise<Decision> {
    const { wal, token } = this.#options;
    const { lastRecordLsn, lastRecordStartLsn } = status;
    await foldBatches(wal, this.#batches, new Map([[timeline.timelineId, lastRecordLsn]]));
    const offloaded = await findOffloadedEnd(wal, timeline, lastRecordLsn);
    const nowMs = Date.now();
    const first = planRebuild(views, timeline, lastRecordLsn, offloaded, nowMs, undefined, isAsked);
    assert(first.kind === 'rebuild', 'the views are those that asked for it');
    const best = first.copied === undefined ? undefined : views[first.copied]!;
    if (best?.kind !== 'present') return { plan: first, offloaded, sources: [], damage: [], lastCommitMs: undefined };

    let checkedBytes = 0;
    const signal = timeLimitSignal({
      step: `checking the WAL of timeline ${timeline.timelineId}`,
      limitMs: CHECK_TIMEOUT_MS,
      isProgressing: hasChanged(() => checkedBytes),
      outcome: 'it was cancelled; try again',
    });
    const sources = sourcesOf(views, members, first.copied!);
    const { tenantId, timelineId } = timeline;
    const check = await checkSurvivor({
      timeline,
      origins: [
        ...sources.map(({ nodeId, address, endLsn }) =>
          safekeeperOrigin(`safekeeper ${nodeId}`, timeline, { address, token }, endLsn, signal),
        ),
        offloadedOrigin(timeline, wal),
      ],
      resumePoint: () => members[first.copied!]!.client.resumePoint(tenantId, timelineId),
      localStartLsn: best.status.localStartLsn,
      flushLsn: best.status.flushLsn,
      ingested: { endLsn: lastRecordLsn, startLsn: lastRecordStartLsn },
      offloadedLsn: offloaded?.endLsn,
      onRead: (sizeBytes) => (checkedBytes += sizeBytes),
    });
    const { damage, soundLsn, lastCommitMs } = check;
    if (offloaded !== undefined && soundLsn < offloaded.endLsn) {
      // Refuse to end the rebuilt WAL before the offloaded WAL ends. New WAL would reuse those LSNs, and readers would
      // get the old offloaded objects instead, because these are never rewritten.
      const where = damage.map(describeCorruption).join('; ');
      throw new StrataError(
        'unavailable',
        `timeline ${timelineId} is intact only up to ${formatLsn(soundLsn)}, ` +
          `but was offloaded up to ${formatLsn(offloaded.endLsn)}: restore the corrupt WAL. ${where}`,
      );
    }
    const plan = planRebuild(views, timeline, lastRecordLsn, offloaded, nowMs, check, isAsked);
    assert(plan.kind === 'rebuild', 'the views are those that asked for it');
    return { plan, offloaded, sources, damage, lastCommitMs };
  }

  /** Returns the time of the last commit that the WAL rebuild preserves, if it is known. */
  async #lastCommit(timelineId: string, { plan, offloaded, lastCommitMs }: Decision): Promise<number | undefined> {
    const { source, keptLsn: retainedLsn } = plan;
    if (source === 'object store' && offloaded?.lastCommitMs !== undefined) return offloaded.lastCommitMs;
    if (source === 'another safekeeper' && lastCommitMs !== undefined) return lastCommitMs;
    const { pageserver } = this.#options;
    try {
      const { lastRecordLsn } = await pageserver.timelineStatus(timelineId);
      const timestampUs = await pageserver.timestampOfLsn(timelineId, Math.min(retainedLsn, lastRecordLsn));
      // The pageserver has reported the time of its last commit within the preserved WAL, but it knows only the commits
      // that it has ingested. That time is the one of the last preserved commit in two cases:
      // - The pageserver has ingested all the preserved WAL.
      // - The WAL is copied from a safekeeper. Any later commit in the copied WAL would have been returned above.
      const isKnown = lastRecordLsn >= retainedLsn || source === 'another safekeeper';
      return timestampUs === undefined || !isKnown ? undefined : Math.floor(timestampUs / 1000);
    } catch {
      return undefined; // Ignore errors, because the commit time is only informational.
    }
  }

  /**
   * Flushes and uploads everything that the pageserver has ingested. The rebuild relies on those pages, so they must
   * survive a pageserver crash.
   */
  async #madeDurable(timelineId: string): Promise<PageserverTimelineStatus> {
    const { pageserver } = this.#options;
    await pageserver.flush(timelineId);
    // Request a second flush that waits for the upload. Such a request moves this timeline to the front of the upload
    // queue, which may hold thousands of timelines. Ignore its result, because the loop below polls the upload's
    // progress.
    void pageserver.flush(timelineId, { isStored: true }).catch(() => {});
    const deadlineMs = performance.now() + UPLOAD_WAIT_MS;
    for (;;) {
      const status = await pageserver.timelineStatus(timelineId);
      const { lastRecordLsn, diskConsistentLsn, remoteConsistentLsn, startLsn } = status;
      const isUploaded = remoteConsistentLsn >= lastRecordLsn;
      const neverUploads =
        remoteConsistentLsn === startLsn && performance.now() > deadlineMs - UPLOAD_WAIT_MS + FIRST_UPLOAD_WAIT_MS;
      if (diskConsistentLsn >= lastRecordLsn && (isUploaded || neverUploads)) return status;
      if (performance.now() > deadlineMs) {
        const has =
          `has ingested up to ${formatLsn(lastRecordLsn)}, ` +
          `but is durable only up to ${formatLsn(Math.min(diskConsistentLsn, remoteConsistentLsn))}`;
        throw new StrataError('unavailable', `the pageserver ${has}: the WAL is rebuilt once all of it is durable`);
      }
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  }
}

/**
 * Follows the timeline's offloaded WAL from `ingestedLsn` up to its first gap, and returns the end of the last complete
 * record. Returns undefined if the object store has no WAL at `ingestedLsn`.
 */
export async function findOffloadedEnd(
  wal: OffloadedWal,
  timeline: TimelineIdentity,
  ingestedLsn: Lsn,
): Promise<OffloadedEnd | undefined> {
  const objects = await wal.list(timeline);
  let endLsn = ingestedLsn;
  let last: OffloadedName | undefined;
  for (const object of objects.sort((a, b) => a.fromLsn - b.fromLsn || a.endLsn - b.endLsn)) {
    if (object.fromLsn <= endLsn && object.endLsn >= endLsn) [endLsn, last] = [object.endLsn, object];
  }
  if (last === undefined) return undefined;
  let firstLsn = last.fromLsn;
  for (const object of objects.toReversed()) {
    if (object.fromLsn < firstLsn && object.endLsn >= firstLsn) firstLsn = object.fromLsn;
  }
  const start = firstLsn > timeline.startLsn && segmentOffset(firstLsn) !== 0 ? { logStartLsn: firstLsn } : {};
  // Find the end of the last complete record by searching backwards, one segment at a time. An offloaded segment
  // usually ends inside a record, which may begin several segments earlier.
  for (let fromLsn = last.fromLsn; fromLsn >= firstLsn;) {
    const found = await readBackwards(wal, timeline, fromLsn, endLsn);
    if (found !== undefined) return { ...found, ...start };
    if (fromLsn === firstLsn) return undefined;
    fromLsn = Math.max(firstLsn, segmentStart(fromLsn - 1));
  }
  return undefined;
}

/** Finds the last record boundary between `fromLsn` and `endLsn`. Returns undefined if no record ends in that range. */
async function readBackwards(
  wal: OffloadedWal,
  timeline: TimelineIdentity,
  fromLsn: Lsn,
  endLsn: Lsn,
): Promise<OffloadedEnd | undefined> {
  const parts: Buffer[] = [];
  let history: TermHistory = [];
  for (let lsn = fromLsn; lsn < endLsn;) {
    const segment = await wal.find(timeline, lsn);
    if (segment === undefined) return undefined;
    parts.push(segment.bytes.subarray(lsn - segment.fromLsn));
    history = segment.history;
    lsn = segment.endLsn;
  }
  const bytes = Buffer.concat(parts).subarray(0, endLsn - fromLsn);
  const tracker = new WalBoundaryTracker(fromLsn);
  let firstLsn = fromLsn;
  for (let at = 0; at < bytes.length; at += 8192) {
    tracker.push(bytes.subarray(at, at + 8192));
    if (firstLsn === fromLsn) firstLsn = tracker.endLsn;
  }
  if (tracker.endLsn === fromLsn) return undefined;
  const beginLsn = fromLsn === timeline.startLsn ? fromLsn : firstLsn;
  const retained = history.filter((entry) => entry.startLsn < tracker.endLsn);
  return { endLsn: tracker.endLsn, history: retained, lastCommitMs: lastCommit(timeline, beginLsn, bytes, fromLsn) };
}

function lastCommit(timeline: TimelineIdentity, beginLsn: Lsn, bytes: Buffer, fromLsn: Lsn): number | undefined {
  const version = toPgVersion(timeline.pgVersion);
  const reader = new WalReader(beginLsn, version);
  reader.push(beginLsn, bytes.subarray(beginLsn - fromLsn));
  let lastMs: number | undefined;
  for (let record = reader.next(); record !== undefined; record = reader.next()) {
    lastMs = commitTimeMs(record, version) ?? lastMs;
  }
  return lastMs;
}

/**
 * Returns the surviving safekeeper with the most advanced WAL, followed by the others that share a prefix of that WAL.
 */
function sourcesOf(views: readonly SafekeeperView[], members: readonly Member[], copied: number): WalSource[] {
  const best = views[copied]!;
  assert(best.kind === 'present', 'who is copied has it');
  const { history, flushLsn } = best.status;
  const source = (index: number, endLsn: Lsn): WalSource => {
    const { nodeId, address } = members[index]!;
    return { nodeId, address, endLsn };
  };
  const others = views.flatMap((view, index) => {
    if (view.kind !== 'present' || index === copied) return [];
    if (contradiction(history, view.status.history) !== undefined) return [];
    return [source(index, Math.min(flushLsn, highestCommonPoint(history, view.status)))];
  });
  return [source(copied, flushLsn), ...others];
}

/**
 * Throws if the rebuild would abandon WAL that surviving safekeepers have or had acknowledged, unless the operator has
 * accepted that loss.
 */
function assertAccepted(timelineId: string, { plan, damage }: Decision, acceptedLsn: Lsn | undefined): void {
  const { keptLsn: retainedLsn, lostLsn } = plan;
  const retained = formatLsn(retainedLsn);
  if (lostLsn !== undefined && acceptedLsn === undefined) {
    const where = damage.filter(({ remedy }) => remedy === 'none').map(describeCorruption);
    throw new StrataError(
      'conflict',
      `timeline ${timelineId} can be recovered only up to ${retained}, ` +
        `but may have been acknowledged up to ${formatLsn(lostLsn)}${where.map((each) => `; ${each}`).join('')}: ` +
        `restore the disk, or run "strata safekeepers rebuild", which reports what would be kept for each branch`,
    );
  }
  if (acceptedLsn !== undefined && retainedLsn < acceptedLsn) {
    throw new StrataError(
      'conflict',
      `timeline ${timelineId} can be kept only up to ${retained}, ` +
        `not up to ${formatLsn(acceptedLsn)} as reported earlier: check again what would be kept`,
    );
  }
}

/**
 * Queries one safekeeper about the timeline. A safekeeper that has the WAL but cannot read it counts as unreachable,
 * because that WAL may still be repaired. If an operator requested the rebuild (`isAsked`), corrupt WAL counts as lost
 * instead.
 */
async function viewOf(
  { client }: Member,
  { tenantId, timelineId }: TimelineIdentity,
  isAsked: boolean,
): Promise<SafekeeperView> {
  try {
    return { kind: 'present', status: await client.status(tenantId, timelineId) };
  } catch (error) {
    const { code, message } = toStrataError(error);
    if (code === 'not-found') return LOST;
    const logs = isAsked ? await client.walStatus().catch(() => []) : [];
    const isDamaged = logs.some((each) => each.timelineId === timelineId && each.damage !== undefined);
    return isDamaged ? LOST : { kind: 'silent', reason: message };
  }
}

function identityOf({ tenantId, timelineId, startLsn, pgVersion, systemId }: TimelineIdentity): TimelineIdentity {
  return { tenantId, timelineId, startLsn, pgVersion, systemId };
}

function unreachableError(
  timelineId: string,
  views: readonly SafekeeperView[],
  members: readonly Member[],
): StrataError {
  const silent = views.flatMap((view, index) =>
    view.kind === 'silent' ? [`safekeeper ${members[index]!.nodeId} (${view.reason})`] : [],
  );
  return new StrataError(
    'unavailable',
    `timeline ${timelineId} may be lost on a majority, ` +
      `but this is unknown until these safekeepers respond: ${silent.join(', ')}`,
  );
}
