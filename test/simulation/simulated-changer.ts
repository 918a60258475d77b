/**
 * The simulated coordinator of a membership change. It reads the configuration, gives new members an empty log, and
 * advances step by step with compare-and-set. It may die between any two steps, and several coordinators may run at
 * once. Each continues from the configuration that it finds.
 *
 * It follows the order of src/platform/safekeepers.ts:
 * - Step 1: Ask the new members whether they have the log, and for their incarnation.
 * - Step 2: Set the joint configuration, or renew a joint configuration that another coordinator left behind.
 * - Step 3: Give an empty log to the members that had none, valid only for that incarnation. The log begins where the
 *   WAL on the old members' disks begins.
 * - Step 4: Wait until a leader has settled the joint configuration. If a new member has lost its log meanwhile, start
 *   over.
 * - Step 5: Set the final configuration, or return to the old members after a timeout.
 *
 * Step 2 comes between steps 1 and 3. Therefore, what a new member acknowledged before it lost its log counts for no
 * configuration that can become final.
 */
import { type AcceptorState, blankState } from '../../src/consensus/acceptor.ts';
import {
  abandonedConfiguration,
  type Configuration,
  finalConfiguration,
  jointConfiguration,
  renewedConfiguration,
} from '../../src/consensus/configuration.ts';
import { historyUpTo } from '../../src/consensus/term-history.ts';
import { LOG_START } from './log-records.ts';
import type { Random } from './random.ts';
import type { Scheduler } from './scheduler.ts';
import type { Bug, SimulatedAcceptor } from './simulated-acceptor.ts';
import type { Trace } from './trace.ts';

const MAX_STEP_MS = [20, 20, 60, 400];
const ABANDON_RATE = 0.1;
const MAX_POLLS = 60;

export interface ChangerWorld {
  readonly scheduler: Scheduler;
  readonly random: Random;
  readonly bug: Bug | undefined;
  readonly trace: Trace;
  readonly isHealing: boolean;
  /**
   * If true, acceptors remove old WAL. A new member's log then begins at the oldest WAL that the other members still
   * have.
   */
  readonly removesWal: boolean;
  /**
   * The current safekeeper membership configuration, as stored by the simulated control plane, which assigns its
   * versions.
   */
  readonly configuration: Configuration;
  compareAndSet(expectedVersion: number, next: Configuration): boolean;
  isSettled(version: number): boolean;
  acceptor(nodeId: number): SimulatedAcceptor;
  drawMembers(): number[];
}

interface Report {
  readonly nodeId: number;
  readonly incarnation: string;
  readonly hasLog: boolean;
}

/**
 * Starts a coordinator, which begins a membership change or finishes an abandoned one. It dies at each step with
 * probability `deathRate`.
 */
export function startChanger(name: string, deathRate: number, world: ChangerWorld): void {
  const { scheduler, random, trace } = world;
  const steps = change(name, deathRate === 0, world);
  const step = (): void => {
    if (random.chance(deathRate) || (world.isHealing && deathRate > 0)) {
      trace(name, () => 'dies');
      return;
    }
    if (steps.next().done !== true)
      scheduler.after(random.between(0, deathRate === 0 ? 20 : random.pick(MAX_STEP_MS)), step);
  };
  step();
}

function* change(name: string, isLast: boolean, world: ChangerWorld): Generator<void, void, void> {
  const { random, bug, trace } = world;
  const set = (expectedVersion: number, next: Configuration): boolean => {
    const isSet = world.compareAndSet(expectedVersion, next);
    trace(name, () => `${isSet ? 'sets' : 'is too late to set'} ${describeConfiguration(next)}`);
    return isSet;
  };
  for (let round = 0; isLast || round < 3; round++) {
    const found = world.configuration;
    if (isLast && found.newMembers === undefined) return;
    if (found.newMembers !== undefined && !isLast && random.chance(ABANDON_RATE)) {
      set(found.version, abandonedConfiguration(found));
      return;
    }
    const target = found.newMembers ?? world.drawMembers();
    const newcomers = target.filter((nodeId) => !found.members.includes(nodeId));
    yield;
    const reports = newcomers.map((nodeId) => report(world.acceptor(nodeId))).filter((each) => each !== undefined);
    if (reports.length < newcomers.length && (isLast || random.chance(0.7))) {
      yield; // Try again later, because one of the new members is down.
      continue;
    }
    const isWhole = target.every((nodeId) => newcomers.includes(nodeId) || world.acceptor(nodeId).hasLog);
    if (found.newMembers === undefined && !isWhole) {
      // Wait until every safekeeper that stays a member has the timeline's log, before beginning the membership change.
      // Afterwards there could be too few members to rebuild a missing log.
      yield;
      continue;
    }
    yield;
    if (bug === 'skip-joint-phase' && found.newMembers === undefined) {
      const next = { version: found.version + 1, members: target };
      if (set(found.version, next)) yield* give(world, reports, next);
      return;
    }
    const joint = found.newMembers === undefined ? jointConfiguration(found, target) : renewedConfiguration(found);
    const isFirst = found.newMembers === undefined;
    const isRenewed = isFirst || bug !== 'give-without-renewing';
    if (isRenewed && !set(found.version, joint)) {
      yield;
      continue;
    }
    const current = isRenewed ? joint : found;
    yield* give(world, reports, current);
    const isSettled = yield* settle(world, current, newcomers);
    if (isSettled === true) set(current.version, finalConfiguration(current));
    else if (isSettled === false && isLast) set(current.version, abandonedConfiguration(current));
    if (isSettled !== undefined && !isLast) return;
  }
}

function report(acceptor: SimulatedAcceptor): Report | undefined {
  const { index: nodeId, incarnation, hasLog } = acceptor;
  return acceptor.isUp ? { nodeId, incarnation, hasLog } : undefined;
}

function* give(
  world: ChangerWorld,
  reports: readonly Report[],
  configuration: Configuration,
): Generator<void, void, void> {
  for (const { nodeId, incarnation, hasLog } of reports) {
    if (hasLog) continue;
    yield;
    const state = newLog(world, configuration);
    // Give up, because no available member knows the LSN at which the new member's log can begin.
    if (state === undefined) return;
    if (world.removesWal) yield;
    world.trace(`a${nodeId}`, () => `is given an empty log from ${state.commitLsn} on, in life ${incarnation}`);
    world.acceptor(nodeId).give(incarnation, state);
  }
}

/**
 * Returns the initial log state for a safekeeper that joins the membership, as
 * orchestration/quorum/membership-change.ts computes it.
 */
function newLog(world: ChangerWorld, configuration: Configuration): AcceptorState | undefined {
  const blank = blankState(LOG_START, configuration);
  if (!world.removesWal) return blank;
  let latest: { readonly resumeLsn: number; readonly from: SimulatedAcceptor } | undefined;
  for (const from of configuration.members.map((member) => world.acceptor(member))) {
    const resumeLsn = from.resumePoint;
    if (resumeLsn !== undefined && resumeLsn > (latest?.resumeLsn ?? 0)) latest = { resumeLsn, from };
  }
  if (latest === undefined) return undefined;
  const { resumeLsn, from } = latest;
  if (resumeLsn === LOG_START) return blank;
  from.offload(Math.min(resumeLsn, from.commitLsn));
  const history = historyUpTo(from.history, resumeLsn);
  return { ...blank, term: history.at(-1)!.term, history, commitLsn: resumeLsn };
}

/**
 * Waits until a leader has settled the joint configuration, so that the final configuration can be set. Returns:
 * - true once the joint configuration is settled;
 * - undefined if a new member has no log, so that the membership change must start over;
 * - false after a timeout, or if another coordinator has changed the configuration.
 */
function* settle(
  world: ChangerWorld,
  { version }: Configuration,
  newcomers: readonly number[],
): Generator<void, boolean | undefined, void> {
  for (let look = 0; look < MAX_POLLS; look++) {
    yield;
    if (world.configuration.version !== version) return false;
    if (world.isSettled(version) || world.bug === 'finish-before-settled') return true;
    const isMissing = newcomers.some((nodeId) => report(world.acceptor(nodeId))?.hasLog === false);
    if (isMissing && look % 4 === 3) return undefined;
  }
  return false;
}

export function describeConfiguration({ version, members, newMembers }: Configuration): string {
  return (
    `configuration ${version}: ` + `{${members.join()}}${newMembers === undefined ? '' : ` and {${newMembers.join()}}`}`
  );
}
