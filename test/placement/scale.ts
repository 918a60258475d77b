/**
 * Measures the control plane's CPU time in a simulated cluster with 20 pageservers, 77 agents, 3 safekeepers and 5,000
 * computes. The result includes the CPU time of the simulation itself.
 */
import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { ComputeTable, type ComputeTableOptions } from '../../src/cluster/agents/compute-table.ts';
import type { ClusterNode } from '../../src/cluster/link/cluster-node.ts';
import type { Metadata } from '../../src/control/metadata/metadata.ts';
import { type LeaderParts, World } from './world.ts';

const AGENTS = 77;
const COMPUTES_PER_AGENT = 65;

export async function measureScale(
  metadata: Metadata,
  projectCount: number,
  report: (line: string) => void,
): Promise<void> {
  const { computes, agents, link } = runningComputes(projectCount);
  // Let the simulated control plane look up running computes in the `ComputeTable`, as roles/control-storage.ts does in
  // a real cluster.
  const alter = (parts: LeaderParts): void => {
    parts.awake = () => new Set(computes.agentsByTenant().keys());
    parts.announce = async ({ tenantId }) => void computes.agentsByTenant().get(tenantId);
  };
  const world = metadata.transaction(() => new World(metadata, { seed: 1, pageserverCount: 20, projectCount, alter }));
  metadata.transaction(() => world.tenantIds.forEach((id, at) => world.preload(id, world.pageservers[at % 20]!)));
  const measure = async (name: string, count: number, work: () => unknown): Promise<void> => {
    const [start, startTick] = [process.cpuUsage(), world.now];
    await work();
    const { user, system } = process.cpuUsage(start);
    report(`${name}: ${((user + system) / 1000 / count).toFixed(2)} ms of CPU (${world.now - startTick} ticks)`);
  };
  const served = async (tenantIds: readonly string[]): Promise<void> => {
    while (!tenantIds.every((id) => world.isServed(id))) {
      assert(world.now < 1000, 'a project is not served');
      await world.tick();
    }
  };
  await measure('leader change', 1, () => {
    world.changeLeader();
    return served(world.tenantIds);
  });
  await world.run(10);
  await measure('idle tick', 10, () => world.run(10));
  await measure('heartbeat of an agent', AGENTS * 5, () => {
    for (const agent of Array.from({ length: 5 }, () => agents).flat()) {
      link.emit('report', agent);
      for (const { tenantId } of computes.givenTo(agent)) world.leader.routes.get(tenantId);
    }
  });
  const lost = [...world.pageservers[0]!.held.keys()];
  world.kill(world.pageservers[0]!, Infinity);
  await measure(`failover of ${lost.length} projects`, 1, () => served(lost));
  world.leader.attachments.close();
}

/** Builds a real `ComputeTable`, and fills it with the computes that stub agents report in their heartbeats. */
function runningComputes(projectCount: number) {
  const agents = Array.from({ length: AGENTS }, (_agent, at) => {
    const computes = Array.from({ length: COMPUTES_PER_AGENT }, (_compute, index) => {
      const id = index * AGENTS + at;
      return { running: { endpointId: String(id) }, tenantId: `tenant-${id % projectCount}`, isPointInTime: true };
    });
    const session = { heartbeat: { report: { sequence: 1, computes, usedExtensions: [] } } };
    return { row: { role: 'agent' }, state: 'up', health: {}, session } as unknown as ClusterNode;
  });
  const link = Object.assign(new EventEmitter(), { nodes: () => agents });
  const metadata = { all: () => [] };
  const computes = new ComputeTable({ link, metadata, log: { info: () => {} } } as unknown as ComputeTableOptions);
  computes.lastAgentOf = (endpointId) => agents[Number(endpointId) % AGENTS];
  computes.sendAllowedExtensions = async () => {};
  computes.follow(() => true);
  return { computes, agents, link };
}
