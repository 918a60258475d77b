/**
 * Repairs the safekeepers' WAL for suspended branches. A safekeeper that was down while a branch was written, or has
 * lost its disk, catches up from the others. A running compute's proposer does this for its own branch. For other
 * branches, a temporary proposer is elected, which yields to any leader and so never disturbs a compute. WAL that a
 * majority has lost is rebuilt (log-rebuild.ts).
 *
 * Committed WAL on disk is also verified periodically (verification-schedule.ts), and corrupt ranges are repaired from
 * the other safekeepers (safekeeper/wal-repair.ts).
 *
 * Each safekeeper reports the LSNs of all its timelines in one message, so checking thousands of timelines is cheap.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { RebuiltLog } from '../../api/files/rebuilt-wal.ts';
import { SafekeeperClient, type TimelineProgress } from '../../api/safekeeper.ts';
import { addressesOf, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { hasChanged, timeLimitSignal } from '../../base/time-limit.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { electProposer } from '../../proposer/proposer.ts';
import type { LogRebuild } from './log-rebuild.ts';
import { PASS_INTERVAL_MS, VerificationSchedule } from './verification-schedule.ts';

export interface WalRepairerOptions {
  readonly safekeepers: SafekeeperDirectory;
  readonly pageserver: Pick<PageserverClient, 'timelineIdentity' | 'listTimelines'>;
  readonly token: Token;
  readonly log: Logger;
  /** Rebuilds WAL that a majority of the safekeepers has lost. If undefined, the repairer does not attempt rebuilds. */
  readonly rebuild?: LogRebuild;
  readonly onRebuilt?: (rebuilt: RebuiltLog) => void;
  /** Called once for each timeline whose rebuild needs an operator to accept data loss. */
  readonly onLoss?: (reason: string) => void;
  readonly intervalMs?: number;
}

const SECOND_PASS_MS = 1_000;
/**
 * Number of timelines whose lost WAL is rebuilt concurrently. Each rebuild waits for the object store, and there may be
 * thousands.
 */
const REBUILT_AT_A_TIME = 16;
const REPAIR_TIMEOUT_MS = 120_000;
/**
 * The time that one repair pass can spend verifying the safekeepers' WAL on disk. Once it is used up, the pass starts
 * on no further timeline.
 */
const VERIFY_BUDGET_MS = 1_000;

interface Unequal {
  readonly timelineId: string;
  /**
   * The safekeepers' commit LSNs for the timeline, joined into one string for comparison with the next repair pass. If
   * the string has not changed by then, no safekeeper is catching up and no compute is writing.
   */
  readonly positions: string;
}

export class WalRepairer {
  readonly #options: WalRepairerOptions;
  #seen = new Map<string, string>();
  /**
   * The number of timelines on each safekeeper at the last repair pass. If a safekeeper now has fewer, it has lost or
   * deleted timelines.
   */
  #counts: readonly number[] | undefined;
  readonly #reportedLosses = new Set<string>();
  #clients: readonly SafekeeperClient[] = [];
  readonly #stopWatching: () => void;
  readonly #closing = new AbortController();
  readonly #timer: NodeJS.Timeout;
  #repairing: Promise<void> | undefined;
  #corruptionRepairs: Promise<void> | undefined;
  /** By the safekeeper's node ID. */
  readonly #schedules = new Map<number, VerificationSchedule>();
  #passCount = 0;

  constructor(options: WalRepairerOptions) {
    this.#options = options;
    this.#connect();
    this.#stopWatching = options.safekeepers.watch(() => this.#connect());
    this.#timer = setInterval(() => void this.repair(), options.intervalMs ?? PASS_INTERVAL_MS);
    this.#timer.unref();
  }

  /**
   * Runs one WAL repair pass. A timeline is repaired if its safekeepers have different commit LSNs or uncommitted WAL,
   * and those LSNs have not changed since the previous pass. Nothing else is then settling them. Never rejects.
   */
  repair(): Promise<void> {
    this.#repairing ??= this.#repair().finally(() => (this.#repairing = undefined));
    return this.#repairing;
  }

  /**
   * Repairs lagging safekeepers now, instead of waiting for the periodic passes. Another disk loss during that wait
   * could leave a single copy of the WAL. Runs two passes in quick succession, because a timeline is repaired only
   * after two passes have seen it lagging. Never rejects.
   */
  async repairSoon(): Promise<void> {
    const { signal } = this.#closing;
    // A repair pass that is already running may have seen an outdated state. Let it finish, and then run two new
    // passes.
    await this.#repairing;
    if (!signal.aborted) await this.repair();
    if (await sleep(SECOND_PASS_MS, true, { signal }).catch(() => false)) await this.repair();
  }

  #connect(): void {
    const { token, safekeepers } = this.#options;
    for (const client of this.#clients) client.close();
    this.#clients = addressesOf(safekeepers.current).map((address) => new SafekeeperClient({ address, token }));
    this.#seen.clear();
    this.#counts = undefined;
  }

  async close(): Promise<void> {
    this.#stopWatching();
    clearInterval(this.#timer);
    this.#closing.abort();
    await this.#repairing;
    for (const client of this.#clients) client.close();
    await this.#corruptionRepairs;
  }

  /** Resolves when the background verification and repair of the safekeepers' WAL files has finished. */
  async verified(): Promise<void> {
    await this.#corruptionRepairs;
  }

  async #repair(): Promise<void> {
    await this.#look().catch((error: unknown) => {
      this.#options.log.warn({ reason: toStrataError(error).message }, 'could not check the safekeepers');
    });
  }

  async #look(): Promise<void> {
    // Skip repair during a membership change, which synchronizes the safekeepers itself.
    if (this.#options.safekeepers.current.configuration.newMembers !== undefined) return;
    const lists = await Promise.all(this.#clients.map((client) => client.list().catch(() => undefined)));
    const answers = lists.filter((list) => list !== undefined);
    // Skip this WAL repair pass if a safekeeper is down. The safekeeper is repaired when it returns.
    if (answers.length < lists.length) return;
    // Do not verify the WAL on disk in the first repair pass, because the safekeepers are busy just after startup.
    if (this.#passCount++ > 0)
      this.#corruptionRepairs ??= this.#repairCorruption(answers).finally(() => (this.#corruptionRepairs = undefined));
    await this.#rebuildLost(answers);
    const unequal = unequalTimelines(answers);
    const stuck = unequal.filter(({ timelineId, positions }) => this.#seen.get(timelineId) === positions);
    this.#seen = new Map(unequal.map(({ timelineId, positions }) => [timelineId, positions]));
    for (const { timelineId } of stuck) {
      if (this.#closing.signal.aborted) return;
      await this.#repairOne(timelineId).catch((error: unknown) => {
        // A `conflict` error is not a failure. It means that another proposer leads the timeline, and that proposer
        // will repair it.
        if (toStrataError(error).code === 'conflict') return;
        this.#options.log.warn({ timelineId, err: error }, 'could not synchronize the safekeepers');
      });
    }
  }

  /**
   * Verifies and repairs the WAL on each safekeeper's disk. `lists` has each member's timelines, in configuration
   * order.
   */
  async #repairCorruption(lists: readonly (readonly TimelineProgress[])[]): Promise<void> {
    const { safekeepers, token, log } = this.#options;
    const members = safekeepers.current.configuration.members.map((nodeId, index) => ({
      nodeId,
      address: safekeepers.current.addresses.get(nodeId)!,
      timelines: lists[index]!,
    }));
    const startedAtMs = performance.now();
    for (const { nodeId, address, timelines } of members) {
      const schedule = this.#schedules.get(nodeId) ?? new VerificationSchedule();
      this.#schedules.set(nodeId, schedule);
      // Use a separate connection, so that a slow verification does not block other calls.
      const client = new SafekeeperClient({ address, token });
      const onClosing = (): void => client.close();
      this.#closing.signal.addEventListener('abort', onClosing);
      try {
        for (const timeline of schedule.due(timelines, performance.now())) {
          const { tenantId, timelineId } = timeline;
          const nowMs = performance.now();
          if (this.#closing.signal.aborted || nowMs - startedAtMs > VERIFY_BUDGET_MS) return;
          // If the safekeeper does not respond, stop without marking the timeline as verified, so that the next repair
          // pass tries again.
          const failure = await client.status(tenantId, timelineId).then(() => undefined, toStrataError);
          if (failure?.code === 'unavailable' || failure?.code === 'timeout') break;
          schedule.noteVerified(timeline, nowMs);
          const sources = members
            .filter((member) => member.nodeId !== nodeId)
            .map((member) => ({
              nodeId: member.nodeId,
              address: member.address,
              endLsn: member.timelines.find((each) => each.timelineId === timelineId)?.commitLsn ?? 0,
            }));
          const count = await client.mendWal({ tenantId, timelineId, sources }).catch((error: unknown) => {
            const { code, message } = toStrataError(error);
            // `not-found` and `conflict` mean that the timeline was deleted or recreated meanwhile.
            if (code !== 'not-found' && code !== 'conflict' && !this.#closing.signal.aborted)
              log.error({ timelineId, nodeId, reason: message }, 'could not repair corrupt WAL on a safekeeper');
            return 0;
          });
          if (count > 0)
            log.warn({ timelineId, nodeId, count }, 'repaired corrupt WAL on a safekeeper from the other safekeepers');
        }
      } finally {
        this.#closing.signal.removeEventListener('abort', onClosing);
        client.close();
      }
    }
  }

  async #rebuildLost(lists: readonly (readonly TimelineProgress[])[]): Promise<void> {
    const { rebuild, onRebuilt, onLoss, pageserver, log } = this.#options;
    const counts = lists.map((list) => list.length);
    const before = this.#counts;
    if (rebuild === undefined || (before !== undefined && counts.every((count, index) => count >= before[index]!)))
      return;
    const quorum = Math.floor(lists.length / 2) + 1;
    const known = lists.map((list) => new Set(list.map(({ timelineId }) => timelineId)));
    const missing = (await pageserver.listTimelines()).filter(
      ({ timelineId }) => known.filter((ids) => !ids.has(timelineId)).length >= quorum,
    );
    let failedCount = 0;
    await rebuild.exclusively(async () => {
      await forEachLimited(await rebuild.written(missing), REBUILT_AT_A_TIME, async (timelineId) => {
        if (this.#closing.signal.aborted) return;
        try {
          const rebuilt = await rebuild.rebuild(timelineId);
          if (rebuilt !== undefined) onRebuilt?.(rebuilt);
        } catch (error) {
          failedCount++;
          const { code, message } = toStrataError(error);
          log.error({ timelineId, reason: message }, 'could not rebuild lost WAL');
          if (code !== 'conflict' || this.#reportedLosses.has(timelineId)) return;
          this.#reportedLosses.add(timelineId);
          onLoss?.(message);
        }
      });
    });
    if (failedCount === 0) this.#counts = counts;
  }

  async #repairOne(timelineId: string): Promise<void> {
    const { safekeepers, pageserver, token, log } = this.#options;
    let copiedSoFar = (): string | undefined => undefined;
    const signal = AbortSignal.any([
      this.#closing.signal,
      timeLimitSignal({
        step: `synchronizing the safekeepers of timeline ${timelineId}`,
        limitMs: REPAIR_TIMEOUT_MS,
        isProgressing: hasChanged(() => copiedSoFar()),
        outcome: 'it was cancelled',
      }),
    ]);
    const timeline = await pageserver.timelineIdentity(timelineId, signal);
    const election = { safekeepers, token, timeline, mayCreate: false, yieldsToLeader: true, signal, log };
    const proposer = await electProposer(election);
    copiedSoFar = () => proposer.ackedLsns.join();
    try {
      await proposer.waitEqual(signal);
      log.info({ timelineId }, 'safekeepers are in sync again');
    } finally {
      await proposer.close();
    }
  }
}

function unequalTimelines(lists: readonly (readonly TimelineProgress[])[]): Unequal[] {
  if (lists.length === 1) return [];
  const byTimeline = new Map<string, TimelineProgress[]>();
  for (const progress of lists.flat()) {
    const known = byTimeline.get(progress.timelineId);
    if (known === undefined) byTimeline.set(progress.timelineId, [progress]);
    else known.push(progress);
  }
  const unequal: Unequal[] = [];
  for (const [timelineId, all] of byTimeline) {
    // After a clean shutdown, all commit LSNs are equal. WAL beyond them can have a crashed primary's last commits,
    // which reach the object store only after an election.
    const isSettled = ({ commitLsn, flushLsn }: TimelineProgress) =>
      commitLsn === all[0]!.commitLsn && flushLsn <= commitLsn;
    const isEqual = all.length === lists.length && all.every(isSettled);
    if (!isEqual) unequal.push({ timelineId, positions: all.map(({ commitLsn }) => commitLsn).join() });
  }
  return unequal;
}
