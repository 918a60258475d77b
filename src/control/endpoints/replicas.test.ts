import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ActivitySample } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { Autoscaler } from '../scaling/autoscaler.ts';
import { World } from '../../../test/harness/fake-world.ts';
import { replicaOf } from './replicas.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

const STEP_MS = 5000;

class Readers implements AsyncDisposable {
  readonly world = new World();
  readonly #scaler = new Autoscaler(this.world.control.context, this.world.control.endpoints);
  endpoint!: EndpointRow;

  static async with(limits: string): Promise<Readers> {
    const readers = new Readers();
    const { control } = readers.world;
    const { project, branch } = await control.projects.create({});
    const settings = { pg_settings: { 'strata.replicas': limits, work_mem: '8MB' } };
    readers.endpoint = control.endpoints.records.create(project, branch, { type: 'read_only', settings });
    await readers.pass(5);
    return readers;
  }

  get replicas(): EndpointRow[] {
    return this.world.control.endpoints.records
      .list(this.endpoint.project_id)
      .filter((row) => replicaOf(row) !== undefined);
  }

  get awake(): string[] {
    return this.replicas.filter(({ state }) => state === 'active').map(({ id }) => id);
  }

  async pass(seconds: number): Promise<void> {
    for (let passed = 0; passed < seconds * 1000; passed += STEP_MS) {
      this.world.nowMs += STEP_MS;
      await this.#scaler.poll();
      await this.world.control.operations.idle();
    }
  }

  /** Reports this many connected clients on each of the endpoint's computes. */
  connected(clientCount: number): void {
    const sample: ActivitySample = { clientCount, subscriptionNames: [], autovacuumWorkerCount: 0 };
    for (const { id } of [this.endpoint, ...this.replicas]) this.world.computes.samples.set(id, sample);
  }

  /** Opens `count` connections, and returns the IDs of the endpoints that they reached. */
  async connect(count: number, lastEndpointId?: string): Promise<Set<string>> {
    const request = { endpointId: this.endpoint.id, serverAddress: '127.0.0.1', clientAddress: '127.0.0.1' };
    const ids = new Set<string>();
    for (let n = 0; n < count; n++) {
      const last = lastEndpointId === undefined ? {} : { lastEndpointId };
      const compute = await this.world.control.wake({ ...request, ...last }, new AbortController().signal);
      compute.settled();
      ids.add(compute.endpointId);
    }
    return ids;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.world[Symbol.asyncDispose]();
  }
}

test('a read-only endpoint scales out under load and balances connections across computes', async () => {
  await using readers = await Readers.with('1-3');
  assert.equal(readers.replicas.length, 2);
  assert.deepEqual(await readers.connect(5), new Set([readers.endpoint.id]));
  readers.connected(60);
  await readers.pass(15);
  const [first] = readers.awake;
  assert.equal(readers.awake.length, 1);
  assert.deepEqual(await readers.connect(5), new Set([readers.endpoint.id, first]));
  await readers.pass(15);
  assert.equal(readers.awake.length, 2);
  assert.equal((await readers.connect(9)).size, 3);
});

test('a surplus replica gets no new clients, and suspends when its last client leaves', async () => {
  await using readers = await Readers.with('1-2');
  await readers.connect(1);
  readers.connected(60);
  await readers.pass(15);
  const [replica] = readers.awake;
  readers.connected(5);
  await readers.pass(130);
  assert.deepEqual(readers.awake, [replica], 'it has clients');
  assert.deepEqual(await readers.connect(5), new Set([readers.endpoint.id]));
  assert.deepEqual(await readers.connect(1, replica), new Set([replica]), 'a client that was there before');
  readers.connected(0);
  await readers.pass(5);
  assert.deepEqual(readers.awake, []);
  assert.deepEqual(await readers.connect(1, replica), new Set([readers.endpoint.id]));
});

test("a read-only endpoint's extra computes follow changes to its settings and minimum count", async () => {
  await using readers = await Readers.with('2');
  const { endpoints } = readers.world.control;
  assert.equal((await readers.connect(4)).size, 2);
  const [replica] = readers.replicas;
  assert.deepEqual(JSON.parse(replica!.settings), { pg_settings: { work_mem: '8MB' } });
  const { project_id: projectId, id } = readers.endpoint;
  endpoints.lifecycle.update(projectId, id, { settings: { pg_settings: { 'strata.replicas': '2', work_mem: '9MB' } } });
  await readers.pass(5);
  assert.deepEqual(JSON.parse(readers.replicas[0]!.settings), { pg_settings: { work_mem: '9MB' } });
  endpoints.lifecycle.update(projectId, id, { settings: {} });
  await readers.pass(10);
  assert.deepEqual(readers.replicas, []);
  endpoints.lifecycle.update(projectId, id, { settings: { pg_settings: { 'strata.replicas': '3' } } });
  await readers.pass(5);
  endpoints.lifecycle.remove(endpoints.records.get(projectId, id));
  await readers.pass(5);
  assert.deepEqual(readers.replicas, []);
});

test('a disabled endpoint rejects clients on all its replicas, which are then suspended', async () => {
  await using readers = await Readers.with('2');
  const { endpoints } = readers.world.control;
  await readers.connect(4);
  const { project_id: projectId, id } = readers.endpoint;
  endpoints.lifecycle.update(projectId, id, { disabled: true });
  const [{ id: replicaId }] = readers.replicas as [EndpointRow];
  for (const lastId of [undefined, undefined, replicaId])
    await assert.rejects(readers.connect(1, lastId), { message: `endpoint ${id} is disabled` });
  readers.connected(3);
  await readers.pass(5);
  assert.deepEqual(readers.awake, []);
  endpoints.lifecycle.update(projectId, id, { disabled: false });
  await readers.pass(5);
  assert.equal((await readers.connect(4)).size, 2);
});

test('with fallback enabled, clients use the primary until the failed read replica starts again', async () => {
  await using readers = await Readers.with('1');
  const { computes, control } = readers.world;
  const { project_id: projectId, branch_id: branchId, id } = readers.endpoint;
  const [primary] = control.endpoints.records.ofBranch(branchId);
  await control.endpoints.lifecycle.wake(primary!.id);
  const connect = async (lastId?: string): Promise<string[]> => {
    computes.startFailures.push(new StrataError('unavailable', 'no room'));
    return [...(await readers.connect(1, lastId).finally(() => control.operations.idle()))];
  };
  await assert.rejects(connect(), /no room/);
  control.endpoints.lifecycle.update(projectId, id, {
    settings: { pg_settings: { 'strata.fall_back_to_primary': 'on' } },
  });
  assert.deepEqual([await connect(), await connect()], [[primary!.id], [primary!.id]]);
  await assert.rejects(connect(id), /no room/, 'a client of the pool has one compute');
  await readers.connect(1);
  await control.operations.idle();
  assert.deepEqual(await readers.connect(1), new Set([id]));
});
