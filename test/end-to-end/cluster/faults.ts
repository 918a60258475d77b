/** The failures that docs/operations/failures.md lists, as faults that a test can inject and remove. */
import { rmSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { NodeRole } from '../../../src/api/cluster-options.ts';
import type { TestCluster } from '../../harness/cluster.ts';

export interface Fault {
  readonly name: string;
  /**
   * What must keep working during the fault. `all` means everything, `commits` means only commits on an active
   * endpoint, and `nothing` means that any operation can fail.
   */
  readonly leaves: 'all' | 'commits' | 'nothing';
  readonly begin: () => unknown;
  /** Ends the fault. The test then restarts any roles that have exited. */
  readonly end?: () => unknown;
}

export interface FaultWorld {
  readonly cluster: TestCluster;
  readonly pick: <T>(items: readonly T[]) => T;
  /** The hosts that the endpoint under test currently depends on: one for each kind of cluster process. */
  readonly active: readonly string[];
  readonly endpointId: string;
  readonly moveProject: () => Promise<unknown>;
}

export const SAFEKEEPERS = ['safekeeper-1', 'safekeeper-2', 'safekeeper-3'];

export function randomFault(world: FaultWorld): Fault {
  const { cluster, pick, active, endpointId, moveProject } = world;
  const ofHost = (host: string): Fault => pick(hostFaults(cluster, host));
  const kill = (host: string): Fault => hostFaults(cluster, host)[0]!;
  const move: Fault = { name: 'move the project', leaves: 'all', begin: moveProject };
  const delayMs = pick([20, 100, 300, 600]);
  const moving: Fault = { ...move, begin: () => Promise.race([moveProject().catch(() => {}), sleep(delayMs)]) };
  const spared = pick(SAFEKEEPERS);
  return pick<Fault>([
    ...[...active, ...active].map(ofHost),
    move,
    together([moving, ofHost(pick(['pageserver-1', 'pageserver-2', cluster.leader]))]),
    together(active.map(kill)),
    isolation(cluster, [...active.filter((host) => /^(agent|proxy)/.test(host)), spared]),
    { ...together(SAFEKEEPERS.filter((host) => host !== spared).map(kill)), leaves: 'nothing' },
    {
      name: 'kill Postgres',
      leaves: 'all',
      begin: () => cluster.postmasters(endpointId).map((pid) => process.kill(pid, 'SIGKILL')),
    },
    {
      name: 'crash the metadata database',
      leaves: 'commits',
      begin: () => cluster.crashMetadata(),
      end: () => cluster.startMetadata(),
    },
    {
      name: 'hang S3',
      leaves: 'commits',
      begin: () => cluster.signalObjectStore('SIGSTOP'),
      end: () => cluster.signalObjectStore('SIGCONT'),
    },
  ]);
}

function hostFaults(cluster: TestCluster, name: string): Fault[] {
  const host = cluster.hosts.get(name);
  const fault = (verb: string, begin: Fault['begin'], end: Fault['begin'] = () => {}): Fault => ({
    name: `${verb} ${name}`,
    leaves: 'all',
    begin,
    end,
  });
  const replaceDisk = async (): Promise<void> => {
    rmSync(host.realDataDir, { recursive: true, maxRetries: 20 });
    await cluster.launch(name, { STRATA_JOIN_TOKEN: await cluster.joinToken(name.replace(/-\d+$/, '') as NodeRole) });
  };
  return [
    fault('kill', () => cluster.kill(name)),
    fault('stop', () => cluster.stop(name)),
    fault(
      'hang',
      () => cluster.signal(name, 'SIGSTOP'),
      () => cluster.signal(name, 'SIGCONT'),
    ),
    fault(
      'cut off',
      () => host.setCut(true),
      () => host.setCut(false),
    ),
    fault(
      'mute',
      () => host.muteTowardsHosts(true),
      () => host.muteTowardsHosts(false),
    ),
    ...(name.startsWith('control') ? [] : [fault('wipe', () => cluster.kill(name), replaceDisk)]),
  ];
}

/** Cuts off the roles of one machine from all other roles, but not from clients. */
function isolation({ hosts }: TestCluster, names: readonly string[]): Fault {
  let reconnect: (() => void) | undefined;
  return {
    name: `isolate ${names.join(', ')}`,
    leaves: 'all',
    begin: () => (reconnect = hosts.isolate(names)),
    end: () => reconnect?.(),
  };
}

function together(faults: readonly Fault[]): Fault {
  return {
    name: faults.map(({ name }) => name).join(', '),
    leaves: 'all',
    begin: async () => {
      for (const { begin } of faults) await begin();
    },
    end: () => Promise.all(faults.map(async ({ end }) => end?.())),
  };
}
