import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { quietSample, World } from '../../../test/harness/fake-world.ts';
import { RECENT_START_MS, WAIT_LIMIT_MS } from '../admission/wake-queue.ts';
import { withComputes } from '../diff/branch-rows.ts';
import { examine } from '../doctor.ts';

/** A project with `count` suspended endpoints, on a host that has memory for `capacity` computes. */
async function setUp(world: World, count: number, capacity: number) {
  const { control, computes } = world;
  const { lifecycle, records } = control.endpoints;
  const { project, branch: main } = await control.projects.create({});
  await control.operations.idle();
  await lifecycle.suspendIf(records.writerOf(main.id)!.id, async () => true);
  const branches = [];
  for (let index = 0; index < count; index++) {
    branches.push((await control.branches.create(project, { name: `b${index}` }, [{ type: 'read_write' }])).branch);
  }
  await control.operations.idle();
  computes.capacity = capacity;
  const ids = branches.map(({ id }) => records.writerOf(id)!.id);
  /** Advances the clock, and lets the wake queue react. */
  const pass = async (ms: number): Promise<void> => {
    world.nowMs += ms;
    lifecycle.wakes.check();
    for (let turns = 0; turns < 20; turns++) await turn();
  };
  const visit = async (index: number, signal?: AbortSignal) => (await lifecycle.admit(ids[index]!, signal)).settled();
  const running = () => ids.flatMap((id, index) => (computes.running(id) === undefined ? [] : index));
  return { project, branches, ids, lifecycle, pass, visit, running };
}

test('a wake that does not fit suspends the least recently used idle endpoint', async () => {
  await using world = new World();
  const { lifecycle, pass, visit, running } = await setUp(world, 3, 2);
  for (const index of [0, 1, 0]) {
    await visit(index);
    await pass(5000);
  }
  await visit(2);
  assert.deepEqual(running(), [0, 2]);
  await pass(0);
  assert.equal(lifecycle.wakes.status.earlySuspendCount, 1);
});

test('a wake fails for lack of memory rather than suspend a busy or always-on endpoint', async () => {
  await using world = new World();
  const { project, ids, lifecycle, pass, visit, running } = await setUp(world, 6, 5);
  for (const index of [0, 1, 2, 3]) await visit(index);
  world.computes.samples.set(ids[0]!, { ...quietSample, clientCount: 1 });
  world.computes.samples.set(ids[1]!, { ...quietSample, subscriptionNames: ['orders'] });
  world.computes.samples.set(ids[2]!, { ...quietSample, autovacuumWorkerCount: 1 });
  lifecycle.update(project.id, ids[3]!, { suspend_timeout_seconds: -1 });
  // Admit a client that has not finished authenticating, which also prevents its endpoint from being suspended.
  await lifecycle.admit(ids[4]!);
  const failed = assert.rejects(visit(5), {
    code: 'out-of-memory',
    message: /after waiting 30 s \(it needs 100 MB, and 500 MB of the limit of 500 MB is reserved; 5 computes.*: close/,
  });
  await pass(0);
  for (let step = 0; step < 9; step++) await pass(WAIT_LIMIT_MS / 10);
  assert.equal(lifecycle.wakes.status.waitingCount, 1);
  await pass(WAIT_LIMIT_MS / 10);
  await failed;
  assert.deepEqual(running(), [0, 1, 2, 3, 4]);
  const findings = await examine(world.control, false);
  assert.match(findings.find(({ about }) => about === 'compute memory')!.problem, /1 wake has failed/);
});

test('a wake waits for memory beyond 30 seconds while the wakes before it are admitted', async () => {
  await using world = new World();
  const { ids, lifecycle, pass, visit, running } = await setUp(world, 4, 1);
  for (const id of ids) world.computes.samples.set(id, { ...quietSample, clientCount: 1 });
  await visit(0);
  const visits = Promise.all([1, 2, 3].map((index) => visit(index)));
  await pass(0);
  for (const index of [0, 1, 2]) {
    await pass(WAIT_LIMIT_MS - 5000);
    world.computes.samples.set(ids[index]!, quietSample);
    for (let step = 0; step < 4; step++) await pass(1000);
    assert.deepEqual(running(), [index + 1]);
  }
  await visits;
  assert.equal(lifecycle.wakes.status.rejectedCount, 0);
});

test('a wake waits for memory while a recently started compute runs queries, but not indefinitely', async () => {
  await using world = new World();
  const { ids, lifecycle, pass, visit } = await setUp(world, 2, 1);
  world.computes.samples.set(ids[0]!, { ...quietSample, clientCount: 1, isRunningQuery: true });
  await visit(0);
  const failed = assert.rejects(visit(1), { code: 'out-of-memory', message: /after waiting 620 s/ });
  await pass(0);
  for (let waitedMs = 0; waitedMs < RECENT_START_MS; waitedMs += 10_000) await pass(10_000);
  assert.equal(lifecycle.wakes.status.waitingCount, 1);
  for (let step = 0; step < 3; step++) await pass(10_000);
  await failed;
});

test("the wake of a project's default branch goes before the queued wakes of its other branches", async () => {
  await using world = new World();
  const { project, ids, lifecycle, pass, visit } = await setUp(world, 2, 1);
  const main = world.control.endpointFor(project.id);
  const holder = await lifecycle.admit(ids[0]!);
  const client = new AbortController();
  const earlier = assert.rejects(visit(1, client.signal), { name: 'AbortError' });
  await pass(0);
  void lifecycle.admit(main.id);
  holder.settled();
  await pass(5000);
  assert.notEqual(world.computes.running(main.id), undefined);
  client.abort();
  await earlier;
});

test('a production wake evicts an always-on branch, but neither production nor a compute of an operation', async () => {
  await using world = new World();
  const { project, branches, ids, lifecycle, pass, visit, running } = await setUp(world, 4, 3);
  for (const id of ids) world.computes.samples.set(id, { ...quietSample, clientCount: 1 });
  const operation = Promise.withResolvers<void>();
  const held = lifecycle.withCompute(branches[0]!, () => operation.promise);
  for (const index of [1, 2]) await visit(index);
  for (const index of [1, 3]) world.metadata.update('branches', branches[index]!.id, { protected: 1 });
  lifecycle.update(project.id, ids[2]!, { suspend_timeout_seconds: -1 });
  const woken = visit(3);
  for (let step = 0; step < 6; step++) await pass(1000);
  await woken;
  assert.deepEqual([running(), lifecycle.wakes.status.evictions?.count], [[0, 1, 3], 1]);

  const main = lifecycle.admit(world.control.endpointFor(project.id).id);
  for (let step = 0; step < 6; step++) await pass(1000);
  assert.deepEqual(running(), [0, 1, 3]);
  operation.resolve();
  await held;
  for (let step = 0; step < 4; step++) await pass(1000);
  await main;
  assert.deepEqual(running(), [1, 3]);
});

test('a long queue of wakes is served without further events', async () => {
  await using world = new World();
  const { lifecycle, ids, pass, visit, running } = await setUp(world, 80, 1);
  const visits = Promise.all(ids.map((_, index) => visit(index)));
  while (lifecycle.wakes.status.waitingCount < 79) await pass(0);
  world.computes.capacity = 80;
  await visits;
  assert.equal(running().length, 80);
});

test('a queued wake is cancelled when its last client leaves or its endpoint is deleted', async () => {
  await using world = new World();
  const { project, ids, lifecycle, pass, visit, running } = await setUp(world, 3, 1);
  const holder = await lifecycle.admit(ids[0]!);
  const clients = [new AbortController(), new AbortController()];
  const left = clients.map(({ signal }) => assert.rejects(visit(1, signal), { name: 'AbortError' }));
  const deleted = assert.rejects(visit(2), { code: 'not-found' });
  await pass(0);
  const counts = [lifecycle.wakes.status.waitingCount];
  for (const leave of [
    () => clients[0]!.abort(),
    () => clients[1]!.abort(),
    () => lifecycle.remove(world.control.endpoints.records.get(project.id, ids[2]!)),
  ]) {
    leave();
    await turn();
    await pass(0);
    counts.push(lifecycle.wakes.status.waitingCount);
  }
  await Promise.all([...left, deleted]);
  assert.deepEqual(counts, [2, 2, 1, 0]);
  holder.settled();
  await pass(5000);
  assert.deepEqual(running(), [0]);
  assert.equal(world.metadata.byId('endpoints', ids[1]!)!.pending_state, null);
});

for (const isElastic of [false, true]) {
  const name = isElastic ? 'pods start all at once' : 'computes start a few at a time, unless their client has left';
  test(name, async (context) => {
    await using world = new World();
    const { ids, pass, visit } = await setUp(world, 5, 10);
    const { computes } = world;
    const [memory, start] = [computes.memory.bind(computes), computes.start.bind(computes)];
    const released = Promise.withResolvers<void>();
    const begun: number[] = [];
    computes.memory = async () => ({ ...(await memory()), startsMax: 2, isElastic });
    computes.start = (spec) => {
      begun.push(ids.indexOf(spec.endpointId));
      return released.promise.then(() => start(spec));
    };
    context.mock.timers.enable({ apis: ['setInterval'] });
    const client = new AbortController();
    const visits = Promise.allSettled(ids.map((_, index) => visit(index, index === 3 ? client.signal : undefined)));
    await pass(0);
    client.abort();
    await turn();
    await pass(0);
    const concurrentCount = begun.length;
    released.resolve();
    await visits;
    context.mock.timers.reset();
    assert.deepEqual([concurrentCount, begun], isElastic ? [5, [0, 1, 2, 3, 4]] : [2, [0, 1, 2, 4]]);
  });
}

test('two operations that each need more computes than fit in memory do not deadlock', async () => {
  await using world = new World();
  const { branches, pass, running } = await setUp(world, 6, 2);
  let finishedCount = 0;
  for (const own of [branches.slice(0, 3), branches.slice(3)]) {
    void withComputes(world.control, own, async (ids) => {
      if (ids.every((id) => world.computes.running(id) !== undefined)) finishedCount++;
    });
  }
  for (let step = 0; step < 5; step++) await pass(1000);
  assert.equal(finishedCount, 2);
  assert.equal(running().length, 2);
});

test('a restarting endpoint gets its memory back before a wake that was already queued', async () => {
  await using world = new World();
  const { project, ids, lifecycle, pass, visit, running } = await setUp(world, 3, 2);
  for (const id of ids) world.computes.samples.set(id, { ...quietSample, clientCount: 1 });
  for (const index of [0, 1]) await visit(index);
  const client = new AbortController();
  const waiting = visit(2, client.signal).catch(() => {});
  await pass(0);
  lifecycle.restart(project.id, ids[0]!);
  for (let step = 0; step < 3; step++) await pass(1000);
  assert.deepEqual(running().slice(0, 2), [0, 1]);
  client.abort();
  await waiting;
});

test('an overloaded host suspends its own idle endpoint even if another host has free memory', async () => {
  await using world = new World();
  const { pass, visit, running } = await setUp(world, 3, 10);
  for (const index of [0, 1, 2]) {
    await visit(index);
    await pass(5000);
  }
  const read = world.computes.memory.bind(world.computes);
  world.computes.memory = async () => {
    const all = await read();
    const overloaded = { ...all, limitBytes: all.wakeBytes, computes: all.computes.slice(1) };
    return { ...all, hosts: [{ ...all, computes: all.computes.slice(0, 1) }, overloaded] };
  };
  await pass(5000);
  assert.deepEqual(running(), [0, 2]);
});
