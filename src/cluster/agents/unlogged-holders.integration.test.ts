/** Runs the table of computes and the agents' reports over a real link. The agents start no Postgres. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { startLinkServer } from '../../../test/harness/link-pair.ts';
import { WalSealer } from '../../agent/wal-sealer.ts';
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';
import type { ComputeSpec } from '../../api/control.ts';
import { encodeSavedUnlogged } from '../../api/files/saved-unlogged.ts';
import type { Compute } from '../../compute/compute.ts';
import type { HeldOrigin } from '../../compute/wal/held-unlogged.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { FORK_INIT } from '../../postgres/relation.ts';
import { finalize } from '../link/cluster-version.ts';
import { ComputeTable } from './compute-table.ts';
import { UnloggedReporter } from './unlogged-reporter.ts';
import type { HeadState } from './unlogged-upgrade.ts';

const specOf = (timelineId: string) =>
  ({ endpointId: `ep-${timelineId}`, branchId: 'br', projectId: 'shop', tenantId: 't', timelineId }) as ComputeSpec;
const ROWS = { timelineId: 'a', endpointId: 'ep-a' };
const TIMELINE = 'c'.repeat(32);
const END = 800 as Lsn;
const PLAIN: HeadState = { lsn: END, shutdownLsn: END, relations: [], decodingFiles: [] };
const INIT_FORK = { spc: 1663, db: 5, rel: 16384, fork: FORK_INIT, sourceFork: FORK_INIT, blocks: 0 };
const CACHED: HeadState = { ...PLAIN, relations: [INIT_FORK] };
const RUNNING: HeadState = { ...CACHED, shutdownLsn: 0 as Lsn };
const LIST = encodeSavedUnlogged(TIMELINE, END, { unloggedLsn: END, forks: [] });
const STORED: HeadState = { ...CACHED, decodingFiles: [LIST] };
const WAY_OUT =
  /only agent-1 on .* is down: start that agent, or abandon the rows with "strata cluster remove agent-1"/;

/** Placement prefers the second agent, which has more memory. Endpoint `ep-a` was last started on the first. */
async function twoAgents() {
  const cluster = await startLinkServer();
  const { server: link, metadata, log } = cluster;
  const sealer = new WalSealer(async () => {}, new AbortController().signal, log);
  const storage = { head: PLAIN };
  const headOf = async (timelineId: string) => (timelineId === TIMELINE ? storage.head : PLAIN);
  const isRemoved = (timelineId: string) => timelineId === 'removed';
  const newTable = () =>
    new ComputeTable({ link, metadata, sealer, complete: async (spec) => spec, headOf, isRemoved, log });
  const table = newTable();
  const join = async (limitBytes: number) => {
    const own = await cluster.dial('agent');
    const disk = { held: [] as HeldOrigin[], discarded: Promise.withResolvers<string>() };
    const reporter = new UnloggedReporter(own, { list: () => disk.held }, log);
    const memory = { limitBytes, availableBytes: limitBytes, wakeBytes: 10, computes: [] };
    const start = async ({ endpointId }: ComputeSpec) => ({ result: { endpointId }, memory, usedExtensions: [] });
    const services = { host: { start }, computeFiles: { discardWal: disk.discarded.resolve } };
    const up = once(link, 'up');
    const offer = () => own.offer({ services, report: async () => ({ sequence: 1, memory }) });
    offer();
    await up;
    const hold = (held: HeldOrigin[]): Promise<void> => {
      disk.held = held;
      return reporter.confirm();
    };
    return { own, disk, reporter, hold, offer, node: link.nodes().at(-1)! };
  };
  const [first, second] = [await join(1), await join(1000)];
  table.recordPlacement('ep-a', first.node);
  const startedOn = async (spec: ComputeSpec, by = table) => {
    await by.start(spec);
    return by.agentOf(spec.endpointId)!.name;
  };
  return {
    link,
    metadata,
    storage,
    table,
    newTable,
    first,
    second,
    startedOn,
    [Symbol.asyncDispose]: cluster[Symbol.asyncDispose],
  };
}

/** The upgrade is not finalized, and one agent has the previous release. The first last ran `spec`, and `ep-b`. */
async function upgrading(earlier: 'first' | 'second', head: HeadState) {
  const cluster = await twoAgents();
  const { link, metadata, storage, table, first } = cluster;
  new Settings(metadata).set('cluster-version', String(LINK_VERSIONS.oldest));
  const { own, node } = cluster[earlier];
  own.unlogged = undefined;
  own.sendHeartbeat();
  const until = (condition: () => boolean) => link.until(condition, new AbortController().signal);
  await until(() => node.session?.heartbeat?.unlogged === undefined);
  storage.head = head;
  const spec = specOf(TIMELINE);
  for (const id of [spec.endpointId, 'ep-b']) table.recordPlacement(id, first.node);
  const withdraw = (): Promise<void> => {
    first.own.withdraw();
    return until(() => first.node.state === 'starting');
  };
  return { ...cluster, spec, withdraw };
}

/** Begins the stop of an agent that runs timeline `a` with unlogged tables, and `b` without. */
async function beginStop({ link, first }: Awaited<ReturnType<typeof twoAgents>>) {
  const primaries = ['a', 'b'].map(
    (timelineId) => ({ timelineId, localRelations: { hasUnlogged: async () => timelineId === 'a' } }) as Compute,
  );
  const suspended = Promise.withResolvers<void>();
  const stopped = first.reporter.stop({ primaries, suspendAll: () => suspended.promise });
  await link.until(() => first.node.state === 'starting', new AbortController().signal);
  return async (): Promise<void> => {
    primaries.length = 0;
    suspended.resolve();
    await stopped;
    await first.own.close();
  };
}

test('a primary starts on the agent that holds its unlogged rows, until that agent has used them', async () => {
  await using cluster = await twoAgents();
  const { first, table, newTable, startedOn } = cluster;
  await first.hold([ROWS]);
  await assert.rejects(table.start(specOf('a'), cluster.second.node), /only agent-1 has the rows/);
  assert.equal(await startedOn({ ...specOf('a'), endpointId: 'ep-replica', readOnly: {} } as ComputeSpec), 'agent-2');
  assert.equal(await startedOn(specOf('a')), 'agent-1');
  await first.hold([]);
  await first.own.close();
  assert.equal(await startedOn(specOf('a'), newTable()), 'agent-2');
});

test('rows that a stopped agent holds prevent a start elsewhere, until the agent is removed', async () => {
  await using cluster = await twoAgents();
  const { link, first, table, newTable, startedOn } = cluster;
  const finishStop = await beginStop(cluster);
  const waiting = assert.rejects(table.start(specOf('a')), WAY_OUT);
  first.disk.held = [ROWS];
  await finishStop();
  await waiting;
  const successor = newTable();
  await assert.rejects(successor.start({ ...specOf('a'), endpointId: 'ep-new' }), WAY_OUT);
  link.remove([first.node]);
  assert.equal(await startedOn(specOf('a'), successor), 'agent-2');
});

for (const ending of ['has stored them', 'crashes']) {
  test(`only a primary with unlogged tables waits for its stopping agent, until that ${ending}`, async () => {
    await using cluster = await twoAgents();
    const { first, table, startedOn } = cluster;
    const finishStop = await beginStop(cluster);
    const waiting = startedOn(specOf('a'));
    assert.equal(await startedOn(specOf('b')), 'agent-2');
    assert.equal(table.lastAgentOf('ep-a'), first.node);
    await (ending === 'crashes' ? first.own.close() : finishStop());
    assert.equal(await waiting, 'agent-2');
  });
}

test('rows that a later primary has outdated bind no endpoint, and are discarded', async () => {
  await using cluster = await twoAgents();
  const { first, table, newTable, startedOn } = cluster;
  table.recordPlacement('ep-a', cluster.second.node);
  await first.hold([ROWS]);
  assert.equal(await startedOn(specOf('a')), 'agent-2');
  assert.equal(await first.disk.discarded.promise, 'a');
  await first.own.close();
  assert.equal(await startedOn(specOf('a'), newTable()), 'agent-2');
});

test('an agent discards the rows of a branch that was removed while it was down', async () => {
  await using cluster = await twoAgents();
  await cluster.first.hold([ROWS, { timelineId: 'removed', endpointId: 'ep-removed' }]);
  assert.equal(await cluster.first.disk.discarded.promise, 'removed');
});

test('rows in the cache of an earlier release bind their endpoint, until the upgrade is finalized', async () => {
  await using cluster = await upgrading('first', CACHED);
  const { link, metadata, table, newTable, first, second, spec, startedOn } = cluster;
  await assert.rejects(table.start(spec, second.node), /only agent-1 has the rows/);
  await cluster.withdraw();
  assert.throws(() => finalize(metadata, link.nodes()), /cannot finalize while agent-1 is starting/);
  const waiting = startedOn(spec);
  assert.equal(await startedOn(specOf('b')), 'agent-2');
  first.offer();
  assert.equal(await waiting, 'agent-1');
  finalize(metadata, link.nodes());
  assert.equal(await startedOn(spec, newTable()), 'agent-2');
});

test('a primary with unlogged tables does not leave an earlier agent that stops, until that is removed', async () => {
  await using cluster = await upgrading('first', RUNNING);
  const { link, storage, table, newTable, first, spec, startedOn } = cluster;
  await cluster.withdraw();
  const waiting = assert.rejects(table.start(spec), WAY_OUT);
  assert.equal(await startedOn(specOf('b')), 'agent-2');
  storage.head = CACHED;
  await first.own.close();
  await waiting;
  await assert.rejects(newTable().start(spec), WAY_OUT);
  assert.equal(await startedOn({ ...spec, endpointId: 'ep-replica', readOnly: {} } as ComputeSpec), 'agent-2');
  link.remove([first.node]);
  assert.equal(await startedOn(spec), 'agent-2');
});

test('an endpoint with unlogged tables fails over if its earlier agent or its Postgres has crashed', async () => {
  await using cluster = await upgrading('first', CACHED);
  const { storage, table, newTable, first, spec, startedOn } = cluster;
  await first.own.close();
  assert.equal(await startedOn(spec), 'agent-2');
  table.recordPlacement(spec.endpointId, first.node);
  storage.head = RUNNING;
  assert.equal(await startedOn(spec, newTable()), 'agent-2');
});

test('stored rows are not left to an agent of the earlier release', async () => {
  await using cluster = await upgrading('second', STORED);
  const { newTable, first, spec, startedOn } = cluster;
  assert.equal(await startedOn(spec), 'agent-1');
  await first.own.close();
  await assert.rejects(newTable().start(spec), /only an upgraded agent can read the rows .*: start or upgrade one/);
});
