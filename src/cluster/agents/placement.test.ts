import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { HostMemory } from '../../api/settings/host-resources.ts';
import { type Candidate, chooseAgent, combinedMemory, freeBytes, type PlacementWishes } from './placement.ts';

/**
 * Returns the memory report of a host with `free` bytes available and one running compute, which reserves 100 bytes.
 */
function memory(free: number): HostMemory {
  const computes = [{ endpointId: 'ep', usedBytes: 1, reservedBytes: 100 }];
  return { limitBytes: 100 + free, availableBytes: 10_000, wakeBytes: 100, computes };
}

function agent(name: string, free: number, others: Partial<Candidate> = {}): Candidate {
  return { name, host: name, memory: memory(free), startCount: 0, isUnsound: false, ...others };
}

const choose = (wishes: PlacementWishes, ...agents: Candidate[]) => chooseAgent(agents, wishes)?.name;

test('each host adds to the number of computes that start at a time, and an older agent lifts the limit', () => {
  const startsOf = (...hosts: (number | undefined)[]) =>
    combinedMemory(hosts.map((startsMax) => ({ ...memory(0), startsMax }))).startsMax;
  assert.deepEqual([startsOf(4, 16), startsOf(4, undefined), startsOf()], [20, Infinity, undefined]);
});

test('placement picks the agent with the most free memory, after deducting starting computes', () => {
  assert.equal(choose({}), undefined);
  assert.equal(choose({}, agent('a', 300), agent('b', 500)), 'b');
  assert.equal(choose({}, agent('a', 300), agent('b', 500, { startCount: 3 })), 'a');
  assert.equal(choose({}, agent('a', 300), agent('b', 500, { isUnsound: true })), 'a');
  assert.equal(choose({ preferred: 'b' }, agent('a', 300), agent('b', 500, { hasLapsed: true })), 'a');
  assert.equal(choose({}, agent('a', 0), agent('b', 500, { hasLapsed: true })), 'b');
});

test('placement reuses an agent where Postgres failed to start only as a last resort', () => {
  assert.equal(choose({ preferred: 'a', failedOn: 'a' }, agent('a', 500), agent('b', 300)), 'b');
  assert.equal(choose({ failedOn: 'a' }, agent('a', 500)), 'a');
});

test("the agent with the endpoint's cache is preferred if it has enough memory", () => {
  assert.equal(choose({ preferred: 'a' }, agent('a', 100), agent('b', 500)), 'a');
  assert.equal(choose({ preferred: 'a' }, agent('a', 99), agent('b', 500)), 'b');
  assert.equal(choose({ preferred: 'a' }, agent('a', -50), agent('b', 50)), 'b');
});

test("a replica avoids its primary's host unless no other host has enough memory", () => {
  const sameHost = [agent('a', 900), agent('b', 800, { host: 'a' })];
  assert.equal(choose({ avoidedHost: 'a' }, ...sameHost, agent('c', 100)), 'c');
  assert.equal(choose({ avoidedHost: 'a' }, ...sameHost, agent('c', 99)), 'a');
});

test('a shard goes to the host with enough memory and the fewest shards of its branch', () => {
  const agents = [agent('a', 900), agent('b', 500), agent('c', 99)];
  assert.equal(choose({ shardHosts: ['a'], preferred: 'a' }, ...agents), 'b');
  assert.equal(choose({ shardHosts: ['a', 'b'], preferred: 'b' }, ...agents), 'b');
  assert.equal(choose({ shardHosts: ['a', 'b', 'b'] }, ...agents), 'a');
});

test('cluster free memory counts only room for whole computes, and skips overcommitted hosts', () => {
  const free = (...hosts: number[]): number => freeBytes(combinedMemory(hosts.map(memory)));
  assert.deepEqual([free(), free(90, 90), free(250, 190), free(-300, 100), free(-30, 50)], [0, 0, 300, 100, -30]);
});
