/**
 * Leader election for control planes (control/metadata/leadership.ts). A control plane stays a standby, with no open
 * port, while another one leads.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { notifyReady } from '../../base/process/systemd.ts';
import {
  awaitVacancy,
  type PostgresLocation,
  sendHeartbeat,
  type StandbyOptions,
} from '../../control/metadata/leadership.ts';
import { IN_USE } from '../../control/metadata/metadata-database.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { describeOffset, isSkewed, judgeClock } from '../link/clocks.ts';
import { noteControlPlanes } from '../link/control-addresses.ts';
import type { LinkServer } from '../link/link-server.ts';
import { HEARTBEAT_MS, MISSED_HEARTBEATS_MAX } from '../link/protocol.ts';
import type { RoleContext } from './role.ts';

const SILENCE_MS = (MISSED_HEARTBEATS_MAX - 2) * HEARTBEAT_MS;
const FULL_DISK_TICKS = 5;

interface LeaderParts {
  readonly metadata: Metadata;
  readonly link: LinkServer;
  readonly disk: DiskMonitor;
  readonly host: string;
}

/**
 * Waits until no control plane leads, then calls `open` to become the leader. Waits and retries if another standby wins
 * the race.
 */
export async function standBy<T>(
  location: PostgresLocation & Pick<StandbyOptions, 'isDiskFull'>,
  open: () => T,
  { progress, signal, standsBy }: RoleContext,
): Promise<T> {
  const onWaiting = (leaderHost: string): void => {
    progress(`standing by: the control plane on ${leaderHost} is the leader`);
    standsBy(true);
    void notifyReady();
  };
  for (;;) {
    const isOurs = await awaitVacancy({ ...location, silenceMs: SILENCE_MS, onWaiting, signal });
    try {
      const opened = open();
      standsBy(false);
      return opened;
    } catch (error) {
      if (!isOurs || !toStrataError(error).message.includes(IN_USE)) throw error;
    }
  }
}

/**
 * Sends the leader's heartbeats to the standby control planes. Rejects, so that the leader resigns, if it has lost
 * contact with a majority of the safekeepers and a standby exists that might reach them. A leader that has never
 * reached a majority does not resign. Otherwise, two control planes would keep replacing each other during a safekeeper
 * outage. The leader also resigns if its clock is wrong or its disk is full, and a standby is better off.
 */
export async function keepLeading(
  location: PostgresLocation,
  { metadata, link, disk, host }: LeaderParts,
  { cleanup }: RoleContext,
): Promise<never> {
  const closing = new AbortController();
  cleanup.add(() => closing.abort());
  let hadMajority = false;
  let fullTicks = 0;
  const resign = (problem: string, next: string): never => {
    // Closing the metadata database releases leadership. Do it now, because the shutdown may block on unreachable
    // storage.
    metadata.close();
    throw new StrataError('unavailable', `${problem}, so a standby takes over: ${next}, and start it again`);
  };
  for (; ; await sleep(HEARTBEAT_MS, undefined, { signal: closing.signal })) {
    const { databaseOffsetMs, standbys, addresses, isReadOnly } = sendHeartbeat(metadata, location);
    const standbyOffsetsMs = standbys.map(({ offsetMs }) => offsetMs);
    const clock = judgeClock({ databaseOffsetMs, standbyOffsetsMs, hostOffsetsMs: offsetsOfHosts(link, host) });
    const hasStandby = standbys.length > 0;
    const metadataProblem = isReadOnly ? 'is read-only' : metadata.writeProblem;
    link.leader = { hasStandby, clockErrorMs: clock.errorMs, metadataProblem };
    if (clock.resigns) {
      const problem = `the clock of this control plane is ${describeOffset(-clock.errorMs!)} the other clocks`;
      resign(problem, 'correct the clock');
    }
    fullTicks = disk.level === 'ok' ? 0 : fullTicks + 1;
    if (fullTicks > FULL_DISK_TICKS && standbys.some(({ offsetMs, isDiskFull }) => !isDiskFull && !isSkewed(offsetMs)))
      resign('the disk of this control plane is full', 'free some space');
    if (location.address)
      link.controlAddresses = noteControlPlanes(metadata, [location.address, ...addresses], Date.now());
    const members = link.safekeeperGroups.flatMap(({ configuration }) => configuration.members);
    const nodes = new Map(link.nodes('safekeeper').map((node) => [node.row.number, node]));
    const silentTicks = members.map((id) => nodes.get(id)?.silentTicks ?? Infinity);
    const decision = decideLeadership({ silentTicks, hadMajority, hasStandby });
    ({ hadMajority } = decision);
    if (decision.resigns) {
      const problem = `this control plane reaches only ${decision.reachedCount} of ${members.length} safekeepers`;
      resign(problem, 'check the network');
    }
  }
}

function offsetsOfHosts(link: LinkServer, ownHost: string): number[] {
  const offsetsMs = new Map<string, number>();
  for (const { row, clockOffsetMs } of link.nodes())
    if (clockOffsetMs !== undefined && row.host !== ownHost) offsetsMs.set(row.host, clockOffsetMs);
  return [...offsetsMs.values()];
}

/**
 * Decides whether the leading control plane should resign. `silentTicks` has, for each member safekeeper, the number of
 * timer ticks since its last heartbeat.
 */
export function decideLeadership(facts: {
  readonly silentTicks: readonly number[];
  readonly hadMajority: boolean;
  readonly hasStandby: boolean;
}): { readonly reachedCount: number; readonly hadMajority: boolean; readonly resigns: boolean } {
  const { silentTicks, hadMajority, hasStandby } = facts;
  // Count a safekeeper as unreachable one heartbeat before it would be declared down. A leading control plane that is
  // cut off by a network partition then resigns in time, before it declares the agents that it cannot reach to be down.
  const reachedCount = silentTicks.filter((ticks) => ticks < MISSED_HEARTBEATS_MAX - 1).length;
  const hasMajority = reachedCount > silentTicks.length / 2;
  return { reachedCount, hadMajority: hadMajority || hasMajority, resigns: !hasMajority && hadMajority && hasStandby };
}
