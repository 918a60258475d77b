/**
 * Moves all timelines from one set of safekeepers to another, while computes keep writing. Each step is durable and
 * idempotent, so a change interrupted by a crash is simply run again from step 1.
 *
 * - Step 1: ask each new member for its timelines and its incarnation, an ID that changes at each process start.
 * - Step 2: renew the joint configuration (consensus/configuration.ts) by compare-and-set.
 * - Step 3: send that configuration to the safekeepers, reaching at least a majority of the old members. They then
 *   create no timeline under an older configuration, so their timeline lists are complete.
 * - Step 4: give each new member an empty log for every timeline that it lacked, valid only for the incarnation from
 *   step 1. The log starts where the WAL on the old members' disks starts, because earlier WAL may no longer exist
 *   anywhere. All earlier WAL is committed, so this equals the state of a member that had all of it and never voted.
 * - Step 5: have each timeline's leader settle the configuration (consensus/proposer.ts). This is the running compute's
 *   proposer, or else a temporary one that yields to any other. Wait until the new members have all committed WAL.
 * - Step 6: set the final configuration by compare-and-set.
 *
 * A new member may have acknowledged WAL and then lost its disk. Because step 2 comes between steps 1 and 4, those
 * acknowledgements do not count for any configuration that can become final. If a new member later turns out to lack a
 * timeline, the change restarts at step 1. The simulation follows the same order
 * (test/simulation/simulated-changer.ts).
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { SafekeeperClient, type TimelineIdentity } from '../../api/safekeeper.ts';
import { type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Token } from '../../base/trust/credentials.ts';
import { electionLimit, electProposer } from '../../proposer/proposer.ts';
import { type AcceptorState, blankState } from '../../consensus/acceptor.ts';
import {
  type Configuration,
  finalConfiguration,
  isQuorum,
  nodesOf,
  renewedConfiguration,
} from '../../consensus/configuration.ts';
import type { TermHistory } from '../../consensus/messages.ts';
import { historyUpTo } from '../../consensus/term-history.ts';
import type { Lsn } from '../../postgres/lsn.ts';

export interface ChangeWorld {
  readonly directory: SafekeeperDirectory;
  /**
   * Replaces the safekeeper membership configuration by compare-and-set. On success, the new configuration is durable
   * and visible in `directory`. Returns false if the current version is not `expectedVersion`.
   */
  replace(expectedVersion: number, next: Configuration): boolean;
  settledVersion(timelineId: string): number;
  /** Looks up a timeline's identity and whether it has WAL. Returns undefined if the timeline no longer exists. */
  identityOf(timelineId: string): Promise<(TimelineIdentity & { readonly hasWal: boolean }) | undefined>;
  readonly token: Token;
  readonly log: Logger;
  progress(done: number, total: number): void;
}

interface Newcomer {
  readonly nodeId: number;
  readonly incarnation: string;
  readonly timelineIds: ReadonlySet<string>;
}

/**
 * Thrown when a safekeeper that is joining has lost a timeline. The membership change then restarts from the beginning.
 */
class Restart extends Error {}

const CONCURRENCY = 4;
const POLL_MS = 20;
const ELECTION_TIMEOUT_MS = 20_000;
const RETRY_MS = 200;
const LEADER_CHECK_MS = 5_000;

/**
 * Completes the membership change, and resolves once the configuration is no longer joint. Rejects with `unavailable`
 * if too few safekeepers respond, and can then be retried.
 */
export async function finishChange(world: ChangeWorld, signal: AbortSignal): Promise<void> {
  for (;;) {
    signal.throwIfAborted();
    const found = world.directory.current.configuration;
    if (found.newMembers === undefined) return;
    try {
      await finishOnce(world, found, signal);
    } catch (error) {
      if (!(error instanceof Restart)) throw error;
      world.log.warn({ reason: error.message }, 'restarting the safekeeper membership change');
      await sleep(RETRY_MS, undefined, { signal });
    }
  }
}

async function finishOnce(world: ChangeWorld, found: Configuration, signal: AbortSignal): Promise<void> {
  const clients = new Clients(world);
  try {
    const newcomerIds = found.newMembers!.filter((nodeId) => !found.members.includes(nodeId));
    const newcomers = await Promise.all(newcomerIds.map((nodeId) => askNewcomer(clients, nodeId, found)));
    const joint = renewedConfiguration(found);
    if (!world.replace(found.version, joint)) return;
    const { timelineIds, reachable } = await tellMembers(clients, joint);
    let done = 0;
    let unidentified: StrataError | undefined;
    world.progress(done, timelineIds.length);
    await untilFailure(signal, clients, async (moving, fail) =>
      forEachLimited(timelineIds, CONCURRENCY, async (timelineId) => {
        moving.throwIfAborted();
        const identity = await world.identityOf(timelineId).catch((error: unknown) => toStrataError(error));
        // A timeline that is broken, or has no pageserver, must not block the other timelines from being copied to the
        // new safekeepers.
        if (identity instanceof StrataError) {
          unidentified = identity;
          return;
        }
        if (identity !== undefined)
          await moveTimeline(world, clients, { identity, joint, reachable, newcomers }, moving).catch(fail);
        world.progress(++done, timelineIds.length);
      }),
    );
    if (unidentified !== undefined) throw unidentified;
    world.replace(joint.version, finalConfiguration(joint));
  } finally {
    clients.close();
  }
}

async function askNewcomer(clients: Clients, nodeId: number, configuration: Configuration): Promise<Newcomer> {
  const client = clients.of(nodeId);
  const { incarnation } = await client.configure(configuration);
  const timelineIds = new Set((await client.list()).map(({ timelineId }) => timelineId));
  return { nodeId, incarnation, timelineIds };
}

/**
 * Sends the joint configuration to all safekeepers, and lists their timelines. Throws unless a majority of the old
 * members responds.
 */
async function tellMembers(
  clients: Clients,
  joint: Configuration,
): Promise<{ timelineIds: string[]; reachable: number[] }> {
  const lists = new Map<number, string[]>();
  let reason = '';
  await Promise.all(
    nodesOf(joint).map(async (nodeId) => {
      const client = clients.of(nodeId);
      try {
        await client.configure(joint);
        lists.set(
          nodeId,
          (await client.list()).map(({ timelineId }) => timelineId),
        );
      } catch (error) {
        reason = `safekeeper ${nodeId}: ${toStrataError(error).message}`;
      }
    }),
  );
  if (!isQuorum({ version: joint.version, members: joint.members }, (nodeId) => lists.has(nodeId))) {
    throw new StrataError('unavailable', `too few of safekeepers ${joint.members.join(', ')} respond (${reason})`);
  }
  const reachable = joint.members.filter((nodeId) => lists.has(nodeId));
  return { timelineIds: [...new Set([...lists.values()].flat())], reachable };
}

interface Move {
  readonly identity: TimelineIdentity & { readonly hasWal: boolean };
  readonly joint: Configuration;
  /**
   * The safekeepers of the old configuration that responded earlier in the membership change. They form a majority. The
   * other old safekeepers are not contacted, because each would cost one timeout per timeline.
   */
  readonly reachable: readonly number[];
  readonly newcomers: readonly Newcomer[];
}

async function moveTimeline(world: ChangeWorld, clients: Clients, move: Move, signal: AbortSignal): Promise<void> {
  const { identity, joint, newcomers } = move;
  const { timelineId } = identity;
  const without = newcomers.filter(({ timelineIds }) => !timelineIds.has(timelineId));
  const given = without.length === 0 ? undefined : await newLog(clients, identity, move);
  for (const { nodeId, incarnation } of without) {
    await clients
      .of(nodeId)
      .giveTimeline(identity, incarnation, given!)
      .catch((error: unknown) => {
        if (toStrataError(error).code === 'conflict') throw new Restart(toStrataError(error).message);
        throw error;
      });
  }
  const { hasWal, ...timeline } = identity;
  for (;;) {
    signal.throwIfAborted();
    if (world.directory.current.configuration.version !== joint.version)
      throw new Restart('it was changed concurrently');
    if (world.settledVersion(timelineId) >= joint.version) {
      // Wait only a limited time for the joining safekeepers to catch up, because the proposer that sends them WAL may
      // have stopped. If they are still behind, elect a new proposer below.
      const deadlineMs = performance.now() + LEADER_CHECK_MS;
      if (await caughtUp(clients, timeline, move, () => performance.now() < deadlineMs, signal)) return;
    }
    const electionSignal = AbortSignal.any([signal, electionLimit(ELECTION_TIMEOUT_MS)]);
    const { directory: safekeepers, token, log } = world;
    const election = { safekeepers, token, timeline, mayCreate: !hasWal, yieldsToLeader: true, log };
    try {
      const proposer = await electProposer({ ...election, signal: electionSignal });
      try {
        while (world.settledVersion(timelineId) < joint.version && !proposer.fenced) {
          await sleep(POLL_MS, undefined, { signal: electionSignal });
        }
        if (!proposer.fenced) await caughtUp(clients, timeline, move, () => !proposer.fenced, signal);
      } finally {
        await proposer.close();
      }
    } catch (error) {
      if (error instanceof Restart) throw error;
      signal.throwIfAborted();
      if ((await world.identityOf(timelineId)) === undefined) return;
      // The timeline could not be moved to the new safekeepers yet, so wait and retry. One cause is that another
      // proposer leads the timeline, and will itself complete the configuration change. The other is that too few
      // safekeepers are responding.
      const { code, message } = toStrataError(error);
      if (code !== 'conflict') log.info({ timelineId, reason: message }, 'could not move a timeline yet');
      await sleep(RETRY_MS, undefined, { signal });
    }
  }
}

/**
 * Builds the initial consensus state (term, term history and commit LSN) of one timeline for a joining safekeeper.
 * Throws `unavailable` if no safekeeper has reported where the joining safekeeper's WAL can start.
 */
async function newLog(
  clients: Clients,
  { tenantId, timelineId, startLsn }: TimelineIdentity,
  { joint, reachable }: Move,
): Promise<AcceptorState> {
  const absent = new Set<number>();
  let reason = '';
  let latest: { readonly resumeLsn: Lsn; readonly history: TermHistory } | undefined;
  await Promise.all(
    reachable.map(async (nodeId) => {
      try {
        const client = clients.of(nodeId);
        // Request the safekeeper's status first. That makes it open the timeline's files and find where the WAL ends.
        await client.status(tenantId, timelineId);
        const resumeLsn = await client.resumePoint(tenantId, timelineId);
        // The joining safekeeper's WAL will start at `resumeLsn`, so it needs the term history up to that LSN. Request
        // the status again now, because the earlier response may not reach that far.
        const { history, flushLsn } = await client.status(tenantId, timelineId);
        if (flushLsn < resumeLsn) throw new StrataError('unavailable', 'its WAL was rebuilt concurrently');
        if (latest === undefined || resumeLsn > latest.resumeLsn) latest = { resumeLsn, history };
      } catch (error) {
        const { code, message } = toStrataError(error);
        if (code === 'not-found') absent.add(nodeId);
        else reason = `safekeeper ${nodeId}: ${message}`;
      }
    }),
  );
  const found = latest as { readonly resumeLsn: Lsn; readonly history: TermHistory } | undefined;
  if (found === undefined) {
    // If a majority of the old safekeepers lacks the timeline, its creation might still be in progress. Give the
    // joining safekeeper an empty WAL for it.
    const isAbsent = isQuorum({ version: joint.version, members: joint.members }, (nodeId) => absent.has(nodeId));
    if (isAbsent) return blankState(startLsn, joint);
    throw new StrataError(
      'unavailable',
      `no safekeeper reported where the WAL of timeline ${timelineId} can start (${reason})`,
    );
  }
  const { resumeLsn } = found;
  if (resumeLsn <= startLsn) return blankState(startLsn, joint);
  const history = historyUpTo(found.history, resumeLsn);
  return { term: history.at(-1)!.term, history, commitLsn: resumeLsn, generation: 0, configuration: joint };
}

/**
 * Waits for the joining safekeepers to catch up to the timeline's current commit LSN, and returns true if they do.
 * Gives up as soon as `mayWait` returns false.
 */
async function caughtUp(
  clients: Clients,
  { tenantId, timelineId }: TimelineIdentity,
  { reachable, newcomers }: Move,
  mayWait: () => boolean,
  signal: AbortSignal,
): Promise<boolean> {
  const known = await Promise.allSettled(
    reachable.map(async (nodeId) => clients.of(nodeId).status(tenantId, timelineId)),
  );
  const commitLsns = known.map((each): Lsn => (each.status === 'fulfilled' ? each.value.commitLsn : 0));
  for (const { nodeId } of newcomers) {
    for (;;) {
      const status = await clients
        .of(nodeId)
        .status(tenantId, timelineId)
        .catch((error: unknown) => toStrataError(error));
      if (status instanceof StrataError) {
        if (status.code === 'not-found') throw new Restart(`safekeeper ${nodeId} has lost timeline ${timelineId}`);
      } else if (status.isVoter && status.flushLsn >= Math.max(...commitLsns)) {
        break;
      }
      if (!mayWait()) return false;
      await sleep(POLL_MS, undefined, { signal });
    }
  }
  return true;
}

/**
 * Moves timelines to new safekeepers concurrently, under a shared abort signal. The first failure aborts the other
 * moves, which may be waiting for a hung safekeeper. Rejects with that first error once all moves have ended.
 */
async function untilFailure(
  signal: AbortSignal,
  clients: Clients,
  work: (moving: AbortSignal, fail: (error: unknown) => never) => Promise<void>,
): Promise<void> {
  const aborter = new AbortController();
  let first: { readonly error: unknown } | undefined;
  const fail = (error: unknown): never => {
    first ??= { error };
    aborter.abort();
    clients.close(); // Closing the clients rejects their pending calls immediately.
    throw error;
  };
  try {
    await work(AbortSignal.any([signal, aborter.signal]), fail);
  } catch (error) {
    throw first === undefined ? error : first.error;
  }
}

class Clients {
  readonly #world: ChangeWorld;
  readonly #clients = new Map<number, SafekeeperClient>();

  constructor(world: ChangeWorld) {
    this.#world = world;
  }

  of(nodeId: number): SafekeeperClient {
    let client = this.#clients.get(nodeId);
    if (client === undefined) {
      const { directory, token } = this.#world;
      const address = directory.current.addresses.get(nodeId);
      if (address === undefined) throw new StrataError('unavailable', `safekeeper ${nodeId} is not running`);
      client = new SafekeeperClient({ address, token });
      this.#clients.set(nodeId, client);
    }
    return client;
  }

  close(): void {
    for (const client of this.#clients.values()) client.close();
  }
}
