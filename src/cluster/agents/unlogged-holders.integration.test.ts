/** Runs the table of computes and the agents' reports over a real link. The agents start no Postgres. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { startLinkServer } from '../../../test/harness/link-pair.ts';
import { WalSealer } from '../../agent/wal-sealer.ts';
import type { ComputeSpec } from '../../api/control.ts';
import type { Compute } from '../../compute/compute.ts';
import type { HeldOrigin } from '../../compute/wal/held-unlogged.ts';
import { ComputeTable } from './compute-table.ts';
import { UnloggedReporter } from './unlogged-reporter.ts';

const specOf = (timelineId: string) =>
  ({ endpointId: `ep-${timelineId}`, branchId: 'br', projectId: 'shop', tenantId: 't', timelineId }) as ComputeSpec;
const ROWS = { timelineId: 'a', endpointId: 'ep-a' };

/** Placement prefers the second agent, which has more memory. Endpoint `ep-a` was last started on the first. */
async function twoAgents() {
  const cluster = await startLinkServer();
  const { server: link, metadata, log } = cluster;
  const sealer = new WalSealer(async () => {}, new AbortController().signal, log);
  const newTable = () => new ComputeTable({ link, metadata, sealer, complete: async (spec) => spec, log });
  const table = newTable();
  const join = async (limitBytes: number) => {
    const own = await cluster.dial('agent');
    const disk = { held: [] as HeldOrigin[], discarded: Promise.withResolvers<string>() };
    const reporter = new UnloggedReporter(own, { list: () => disk.held }, log);
    const memory = { limitBytes, availableBytes: limitBytes, wakeBytes: 10, computes: [] };
    const start = async ({ endpointId }: ComputeSpec) => ({ result: { endpointId }, memory, usedExtensions: [] });
    const services = { host: { start }, computeFiles: { discardWal: disk.discarded.resolve } };
    const up = once(link, 'up');
    own.offer({ services, report: async () => ({ sequence: 1, memory }) });
    await up;
    const hold = (held: HeldOrigin[]): Promise<void> => {
      disk.held = held;
      return reporter.confirm();
    };
    return { own, disk, reporter, hold, node: link.nodes().at(-1)! };
  };
  const [first, second] = [await join(1), await join(1000)];
  table.recordPlacement('ep-a', first.node);
  const startedOn = async (spec: ComputeSpec, by = table) => {
    await by.start(spec);
    return by.agentOf(spec.endpointId)!.name;
  };
  return { link, table, newTable, first, second, startedOn, [Symbol.asyncDispose]: cluster[Symbol.asyncDispose] };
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
  const wayOut =
    /only agent-1 on .* is down: start that agent, or abandon the rows with "strata cluster remove agent-1"/;
  const waiting = assert.rejects(table.start(specOf('a')), wayOut);
  first.disk.held = [ROWS];
  await finishStop();
  await waiting;
  const successor = newTable();
  await assert.rejects(successor.start({ ...specOf('a'), endpointId: 'ep-new' }), wayOut);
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
