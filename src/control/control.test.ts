import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { rawSql } from '../../test/raw-sql.ts';
import type { EndpointRequest } from '../api/wake.ts';
import { StrataError } from '../base/errors.ts';
import { formatLsn, parseLsn } from '../postgres/lsn.ts';
import { branchChanges } from './diff/branch-changes.ts';
import type { BranchCreateOptions } from './branches/branches.ts';
import { formatTimestampUs } from './core/timestamps.ts';
import { fails, TEMPLATE_LSN, World, quietSample } from '../../test/harness/fake-world.ts';
import type { CreatedProject } from './projects/projects.ts';
import type { BranchRow } from './metadata/metadata.ts';
import { resetPassword } from './branches/catalog-changes.ts';
import { providePassword } from './branches/new-passwords.ts';

const never = new AbortController().signal;
/** A connection request that specifies no endpoint. */
const anybody: EndpointRequest = {
  endpointId: undefined,
  serverAddress: '127.0.0.1',
  clientAddress: '127.0.0.1',
};

async function newBranch(world: World, created: CreatedProject, options: BranchCreateOptions = {}) {
  const { branch, endpoints } = await world.control.branches.create(created.project, options, [{ type: 'read_write' }]);
  return { branch, endpoint: endpoints[0]! };
}

test('a new project branches from the template, with a role, a database and a running compute', async () => {
  await using world = new World();
  const created = await world.control.projects.create({ name: 'shop' });
  assert.equal(created.branch.name, 'main');
  assert.equal(created.branch.state, 'ready');
  const timeline = world.storage.timelines.get(created.branch.timeline_id)!;
  assert.equal(timeline.tenantId, created.project.tenant_id);
  assert.deepEqual(timeline.ancestor, await world.storage.ensureTemplate(17));

  const running = await world.control.wake(anybody, never);
  assert.equal(running.endpointId, created.endpoint.id);
  const catalog = world.computes.catalogs.get(created.endpoint.id)!;
  assert.equal(catalog.first?.databaseName, 'stratadb');
  assert.equal(catalog.first.role.name, 'stratadb_owner');
  assert.match(catalog.first.role.scramVerifier, /^SCRAM-SHA-256\$4096:[^$]+\$[^:]+:.+$/);
  assert.deepEqual(world.computes.calls, [`start ${created.endpoint.id}`]);
});

test('after a restart, the control plane resends retention periods in the background', async (context) => {
  await using world = new World();
  const { project: stuck } = await world.control.projects.create({ history_retention_seconds: 86_400 });
  const { project: other } = await world.control.projects.create({ history_retention_seconds: 86_400 });
  await world.control.operations.idle();
  const { retentions } = world.storage;
  retentions.clear();
  const attached = Promise.withResolvers<void>();
  context.mock.method(world.storage, 'setRetention', async (tenantId: string, seconds: number) => {
    if (tenantId === stuck.tenant_id) await attached.promise;
    retentions.set(tenantId, seconds);
  });
  await world.restart();
  assert.deepEqual([...retentions], [[other.tenant_id, 86_400]]);

  world.metadata.update('projects', stuck.id, { history_retention_seconds: 172_800 });
  attached.resolve();
  await world.control.operations.idle();
  assert.equal(retentions.get(stuck.tenant_id), 172_800);
});

test('a Postgres version without binaries is rejected with an error that names it', async () => {
  await using world = new World();
  await assert.rejects(world.control.projects.create({ pg_version: 16 }), fails('bad-request', '16', 'available: 17'));
  assert.equal(world.control.projects.oldest(), undefined);
});

test('metadata files contain no plaintext password and have mode 0600', async () => {
  await using world = new World();
  const { branch } = await world.control.projects.create({});
  const password = world.control.knownPassword(branch.id, 'stratadb_owner');
  const key = readFileSync(join(world.dataDirectory, 'api-key'), 'utf8').trim();
  assert.equal(password.length, 16);
  for (const name of readdirSync(world.dataDirectory)) {
    const path = join(world.dataDirectory, name);
    assert.equal(statSync(path).mode & 0o777, 0o600, name);
    const bytes = readFileSync(path);
    assert(!bytes.includes(password), name);
    assert(name === 'api-key' || !bytes.includes(key), name);
  }
});

test("a branch created at its parent's head has the parent's roles, and its own passwords", async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const head = world.storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  const { branch, endpoint } = await newBranch(world, created, { name: 'dev' });
  assert.equal(branch.ancestor_lsn, head);
  assert.equal(branch.parent_id, created.branch.id);
  const password = (row: BranchRow) => world.control.knownPassword(row.id, 'stratadb_owner');
  await providePassword(world.control, branch, 'stratadb_owner');
  assert.notEqual(password(branch), password(created.branch));

  assert.equal(endpoint.state, 'idle');
  await world.control.wake({ ...anybody, endpointId: endpoint.id }, never);
  assert.equal(world.computes.specs.get(endpoint.id)!.timelineId, branch.timeline_id);
  assert.equal(world.computes.specs.get(endpoint.id)!.catalog?.inheritedSecrets, 'passwords');
});

test("a branch whose parent never started creates the project's initial database itself", async () => {
  await using world = new World();
  world.computes.startFailures.push(new StrataError('unavailable', 'no room'));
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const { endpoint } = await newBranch(world, created);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(world.computes.specs.get(endpoint.id)!.catalog?.first?.databaseName, 'stratadb');
});

test("a branch created at an LSN inside a WAL record starts at the previous record's end", async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const before = world.storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  world.storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  const { branch, endpoint } = await newBranch(world, created, { parent_lsn: formatLsn(before + 3) });
  assert.equal(branch.ancestor_lsn, before);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.notEqual(world.computes.specs.get(endpoint.id)!.catalog, undefined);
});

test('a branch at a timestamp contains the commits at or before that time', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const startUs = world.nowMs * 1000;
  const lsns = [100_000, 200_000, 300_001].map((us) => world.storage.commit(created.branch.timeline_id, startUs + us));
  world.nowMs += 5000;
  const at = async (parent_timestamp: string) => (await newBranch(world, created, { parent_timestamp })).branch;
  assert.equal((await at('2026-01-31T12:00:00.200Z')).ancestor_lsn, lsns[1]);
  assert.equal((await at('2026-01-31T12:00:00.300000Z')).ancestor_lsn, lsns[1]);
  assert.equal((await at('2026-01-31T13:00:00.300001+01:00')).ancestor_lsn, lsns[2]);
  assert.equal((await at('2026-01-31T12:00:00Z')).ancestor_lsn, TEMPLATE_LSN);
});

test("branching at a time before the parent was created uses the right ancestor's history", async () => {
  await using world = new World();
  const created = await world.control.projects.create({ branch: { name: 'trunk' } });
  const us = () => world.nowMs * 1000;
  const first = world.storage.commit(created.branch.timeline_id, us());
  const firstUs = us();
  world.nowMs += 1000;
  world.storage.commit(created.branch.timeline_id, us());
  const { branch: dev } = await newBranch(world, created, { name: 'dev' });
  world.nowMs += 1000;
  const second = world.storage.commit(dev.timeline_id, us());
  const secondUs = us();
  world.nowMs += 1000;
  world.storage.commit(dev.timeline_id, us());
  const { branch: leaf } = await newBranch(world, created, { name: 'leaf', parent_id: dev.id });
  world.nowMs += 1000;
  world.storage.commit(leaf.timeline_id, us());
  const { points } = world.control.branches;
  const find = async (timestampUs: number) => points.find(leaf, { timestamp: formatTimestampUs(timestampUs) });
  const inTrunk = await find(firstUs + 500);
  assert.deepEqual([inTrunk.branch.name, inTrunk.lsn], ['trunk', first]);
  assert.equal(await points.timestampUs(inTrunk), firstUs);
  const inDev = await find(secondUs + 500);
  assert.deepEqual([inDev.branch.name, inDev.lsn], ['dev', second]);
  const byLsn = await points.find(leaf, { lsn: formatLsn(first) });
  assert.deepEqual([byLsn.branch.name, byLsn.lsn], ['trunk', first]);
  const { branch } = await newBranch(world, created, { parent_id: leaf.id, parent_lsn: formatLsn(first) });
  assert.deepEqual([branch.parent_id, branch.ancestor_lsn], [created.branch.id, first]);
  assert.equal((await points.find(leaf, {})).isHead, true);
  assert.equal(
    await points.timestampUs(await points.find(created.branch, { lsn: formatLsn(TEMPLATE_LSN) })),
    undefined,
  );
});

test('a branch can start at an LSN that Postgres has reported but not yet flushed', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const head = world.storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  const creation = newBranch(world, created, { parent_lsn: formatLsn(head + 64) });
  await sleep(20);
  assert.equal(world.storage.commit(created.branch.timeline_id, world.nowMs * 1000), head + 64);
  assert.equal((await creation).branch.ancestor_lsn, head + 64);
});

test("listing changes rereads the branch's head only if a requested LSN is beyond it", async () => {
  await using world = new World();
  const { project, branch } = await world.control.projects.create({});
  const { storage, control } = world;
  const [first, last] = [1, 2].map(() => storage.commit(branch.timeline_id, world.nowMs * 1000));
  const askedFor: string[] = [];
  const headLsn = storage.headLsn.bind(storage);
  storage.headLsn = (timelineId) => {
    askedFor.push(timelineId);
    return headLsn(timelineId);
  };
  const between = async (from: number, to: number): Promise<readonly [number, number]> => {
    const window = { from_lsn: formatLsn(from), to_lsn: formatLsn(to) };
    const changes = await branchChanges(control, control.branches.ready(project.id, branch.id), window);
    return [parseLsn(changes.from_lsn), parseLsn(changes.to_lsn)];
  };
  assert.deepEqual(await between(first!, last!), [first, last]);
  assert.deepEqual(askedFor, [branch.timeline_id]);
  await assert.rejects(between(first!, last! + 2 ** 30), fails('bad-request', 'in the future'));
  assert.equal(askedFor.length, 3);
});

test("branching at a point outside the parent's history fails and reports the available range", async () => {
  await using world = new World();
  const created = await world.control.projects.create({ branch: { name: 'trunk' } });
  const head = world.storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  const create = (options: BranchCreateOptions) => world.control.branches.create(created.project, options, []);
  const range = [`oldest ${formatLsn(TEMPLATE_LSN)}`, `newest ${formatLsn(head)}`, 'trunk'];
  await assert.rejects(create({ parent_lsn: 'F/0' }), fails('bad-request', 'F/0', 'future', ...range));
  await assert.rejects(create({ parent_lsn: '0/10' }), fails('bad-request', '0/10', 'before', ...range));
  await assert.rejects(create({ parent_lsn: 'x' }), fails('bad-request', '"x"'));
  await assert.rejects(
    create({ parent_timestamp: '2027-01-01T00:00:00Z' }),
    fails('bad-request', '2027', 'future', '2026-01-31'),
  );
  await assert.rejects(
    create({ parent_timestamp: '2025-01-01T00:00:00Z' }),
    fails('bad-request', '2025', 'before', '2026-01-31'),
  );
  await assert.rejects(create({ parent_timestamp: 'yesterday' }), fails('bad-request', '"yesterday"'));
  await assert.rejects(
    create({ parent_lsn: '0/0', parent_timestamp: '2025-01-01T00:00:00Z' }),
    fails('bad-request', 'cannot specify both'),
  );
  assert.equal(world.control.branches.all(created.project.id).length, 1);
});

test('a branch name is unique under concurrent requests, and reusable after deletion', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const both = await Promise.allSettled([
    newBranch(world, created, { name: 'dev' }),
    newBranch(world, created, { name: 'dev' }),
  ]);
  const made = both.filter((result) => result.status === 'fulfilled');
  const refused = both.filter((result) => result.status === 'rejected');
  assert.equal(made.length, 1);
  assert(fails('conflict', '"dev"', made[0]!.value.branch.id)(refused[0]!.reason));
  world.control.deletedBranches.remove(created.project.id, made[0]!.value.branch.id);
  await newBranch(world, created, { name: 'dev' });
});

test('the default branch, a protected branch and a parent cannot be deleted', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const { branch: parent } = await newBranch(world, created, { name: 'parent' });
  const { branch: child } = await newBranch(world, created, { name: 'child', parent_id: parent.id, protected: true });
  const remove = (branch: BranchRow) => world.control.deletedBranches.remove(created.project.id, branch.id);
  assert.throws(() => remove(created.branch), fails('conflict', 'main', 'default'));
  assert.throws(() => remove(parent), fails('conflict', 'child'));
  assert.throws(() => remove(child), fails('conflict', 'protected'));
  world.control.branches.update(created.project.id, child.id, { protected: false });
  remove(child);
  remove(parent);
  await world.control.operations.idle();
  assert(!world.storage.timelines.has(parent.timeline_id));
  assert(!world.storage.timelines.has(child.timeline_id));
});

test('deleting a branch stops its compute and removes its files and metadata rows', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const { branch, endpoint } = await newBranch(world, created);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  world.control.deletedBranches.remove(created.project.id, branch.id);
  await assert.rejects(world.control.endpoints.lifecycle.wake(endpoint.id), fails('not-found', endpoint.id));
  await world.control.operations.idle();
  assert(world.computes.calls.includes(`kill ${endpoint.id} and forget`));
  for (const table of ['branches', 'endpoints', 'roles', 'databases']) {
    const column = table === 'branches' ? 'id' : 'branch_id';
    assert.deepEqual(
      world.control.context.metadata.all(rawSql(`SELECT * FROM ${table} WHERE ${column} = ?`, branch.id)),
      [],
      table,
    );
  }
});

test('deleting a project removes its branches, children first, and all its metadata', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  let parent = created.branch;
  for (let depth = 0; depth < 5; depth++) parent = (await newBranch(world, created, { parent_id: parent.id })).branch;
  world.control.deletedProjects.remove(created.project.id);
  assert.throws(() => world.control.projects.get(created.project.id), fails('not-found', created.project.id));
  await world.control.operations.idle();
  assert.equal(world.storage.timelines.size, 1, 'only the template is left');
  for (const table of ['projects', 'branches', 'endpoints', 'roles', 'databases', 'operations']) {
    assert.deepEqual(world.control.context.metadata.all(rawSql(`SELECT * FROM ${table}`)), [], table);
  }
});

test('a branch whose timeline cannot be created leaves no metadata behind', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  world.storage.failures.push(new StrataError('internal', 'disk full'));
  await assert.rejects(newBranch(world, created, { name: 'dev' }), fails('internal', 'disk full'));
  await world.control.operations.idle();
  assert.equal(world.control.branches.all(created.project.id).length, 1);
  assert.equal(world.control.endpoints.records.list(created.project.id).length, 1);
  await newBranch(world, created, { name: 'dev' });
});

test('a project whose timeline cannot be created leaves no metadata behind', async () => {
  await using world = new World();
  world.storage.failures.push(new StrataError('unavailable', 'pageserver away'));
  await assert.rejects(world.control.projects.create({}), fails('unavailable', 'pageserver away'));
  await world.control.operations.idle();
  assert.deepEqual(world.control.context.metadata.all(rawSql('SELECT * FROM projects')), []);
});

test('a branch deletion is retried while storage is unavailable', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const { branch } = await newBranch(world, created);
  world.storage.failures.push(new StrataError('unavailable', 'away'), new StrataError('unavailable', 'away'));
  const { operationIds } = world.control.deletedBranches.remove(created.project.id, branch.id);
  await world.control.operations.idle();
  assert(!world.storage.timelines.has(branch.timeline_id));
  const operation = world.metadata.byId('operations', operationIds[0]!)!;
  assert.deepEqual([operation.status, operation.failures_count], ['finished', 2]);
});

test('a branch creation that a crash interrupts is finished at the next start', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const lost = new Promise<never>(() => {});
  world.storage.createTimeline = () => lost;
  void world.control.branches.create(created.project, { name: 'dev' }, [{ type: 'read_write' }]);
  await new Promise((resolve) => setImmediate(resolve));
  world.die();

  Reflect.deleteProperty(world.storage, 'createTimeline');
  await world.restart();
  const branch = world.control.branches.all(created.project.id).find((each) => each.name === 'dev')!;
  assert.equal(branch.state, 'ready');
  assert(world.storage.timelines.has(branch.timeline_id));
  assert.deepEqual(world.control.operations.unfinished(), []);
});

test('recovery resumes an interrupted deletion and abandons an interrupted compute start', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const { branch } = await newBranch(world, created);
  const other = await newBranch(world, created);
  const lost = new Promise<never>(() => {});
  const [deleting, starting] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  world.storage.deleteTimeline = () => (deleting.resolve(), lost);
  world.computes.start = () => (starting.resolve(), lost);
  world.control.deletedBranches.remove(created.project.id, branch.id);
  const [startId] = world.control.endpoints.lifecycle.start(created.project.id, other.endpoint.id);
  await Promise.all([deleting.promise, starting.promise]);
  world.die();

  Reflect.deleteProperty(world.storage, 'deleteTimeline');
  Reflect.deleteProperty(world.computes, 'start');
  await world.restart();
  await world.control.operations.idle();
  assert(!world.storage.timelines.has(branch.timeline_id));
  const operation = world.metadata.byId('operations', startId!)!;
  assert.equal(operation.status, 'failed');
  assert.match(operation.error!, /platform stopped/);
  for (const endpoint of world.control.endpoints.records.list(created.project.id)) {
    assert.deepEqual([endpoint.state, endpoint.pending_state], ['idle', null]);
  }
  await world.control.endpoints.lifecycle.wake(other.endpoint.id);
});

test('concurrent wakes of one endpoint share one compute start', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const { endpoint } = await newBranch(world, created);
  world.computes.calls.length = 0;
  await Promise.all(Array.from({ length: 50 }, () => world.control.endpoints.lifecycle.wake(endpoint.id)));
  assert.deepEqual(
    world.computes.calls.filter((call) => call.endsWith(endpoint.id)),
    [`start ${endpoint.id}`],
  );
});

test('a wake during a suspend starts the compute again after the suspend', async () => {
  await using world = new World();
  const { project, endpoint } = await world.control.projects.create({});
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  world.control.endpoints.lifecycle.suspend(project.id, endpoint.id);
  const running = await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(running.endpointId, endpoint.id);
  assert.deepEqual(
    world.computes.calls,
    ['start', 'suspend', 'start'].map((call) => `${call} ${endpoint.id}`),
  );
  assert.equal(world.control.endpoints.records.get(project.id, endpoint.id).state, 'active');
});

test('a client that disconnects during a wake does not cancel it for other clients', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  const { endpoint } = await newBranch(world, created);
  const impatient = new AbortController();
  const first = world.control.endpoints.lifecycle.wake(endpoint.id, impatient.signal);
  const second = world.control.endpoints.lifecycle.wake(endpoint.id);
  impatient.abort(new Error('gone'));
  await assert.rejects(first, /gone/);
  assert.equal((await second).endpointId, endpoint.id);
});

test('the next client retries a failed compute start', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const { endpoint } = await newBranch(world, created);
  world.computes.startFailures.push(new StrataError('unavailable', 'no safekeepers'));
  await assert.rejects(world.control.endpoints.lifecycle.wake(endpoint.id), fails('unavailable', 'no safekeepers'));
  await world.control.endpoints.lifecycle.wake(endpoint.id);
});

test('a crashed compute is shown as idle, and the next client starts it', async () => {
  await using world = new World();
  const { project, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  world.computes.crash(endpoint.id);
  assert.equal(world.control.endpoints.records.get(project.id, endpoint.id).state, 'idle');
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(world.control.endpoints.records.get(project.id, endpoint.id).state, 'active');
});

test('a client that specifies no endpoint is rejected if there is no unique default endpoint', async () => {
  await using world = new World();
  const { control } = world;
  const { project, branch: main } = await control.projects.create({});
  const { branch: bare } = await control.branches.create(project, { name: 'bare' }, []);
  control.branches.setDefault(project.id, bare.id);
  await assert.rejects(control.wake(anybody, never), fails('not-found', '"bare" has no endpoint'));
  control.branches.setDefault(project.id, main.id);
  await control.projects.create({});
  await assert.rejects(
    control.wake(anybody, never),
    fails('not-found', 'several projects', 'strata connection-string BRANCH'),
  );
});

test('a client is routed by endpoint ID, by address, or to the default branch', async () => {
  await using world = new World();
  const { control } = world;
  const wake = (named: Partial<EndpointRequest>) => control.wake({ ...anybody, ...named }, never);
  const idOf = async (named: Partial<EndpointRequest>) => (await wake(named)).endpointId;
  await assert.rejects(wake({}), fails('not-found', 'no endpoint'));
  const first = await control.projects.create({});
  const [one, address] = [first.endpoint.id, first.endpoint.address!];
  assert.equal(address, '127.16.0.1');
  assert.equal(await idOf({}), one);

  const { branch, endpoint } = await newBranch(world, first);
  assert.equal(await idOf({}), one);
  // The system's own loopback addresses name no endpoint, so they reach the default one. 127.0.1.1 is the address that
  // Debian gives to a machine's own host name.
  for (const serverAddress of ['127.0.1.1', '::1']) assert.equal(await idOf({ serverAddress }), one);
  assert.equal(await idOf({ endpointId: branch.id }), endpoint.id);
  assert.equal(await idOf({ serverAddress: endpoint.address! }), endpoint.id);
  assert.equal(await idOf({ endpointId: `${endpoint.id}-pooler` }), endpoint.id);
  assert.equal(await idOf({ endpointId: one, serverAddress: address }), one);
  await assert.rejects(
    wake({ endpointId: one, serverAddress: endpoint.address! }),
    fails('bad-request', one, endpoint.address!, endpoint.id),
  );
  await assert.rejects(wake({ endpointId: 'ep-no-such-1' }), fails('not-found', 'ep-no-such-1'));

  control.deletedBranches.remove(first.project.id, branch.id);
  await control.operations.idle();
  const next = await newBranch(world, first);
  assert.notEqual(next.endpoint.address, endpoint.address, 'an address is never given out again');
  await assert.rejects(wake({ serverAddress: endpoint.address! }), fails('not-found', endpoint.address!));

  control.endpoints.lifecycle.update(first.project.id, one, { disabled: true });
  await control.operations.idle();
  await assert.rejects(wake({ endpointId: one }), fails('forbidden', 'disabled'));
});

test('a client outside allowed_ips is rejected before the compute is woken', async () => {
  await using world = new World();
  const { control } = world;
  const created = await control.projects.create({ settings: { allowed_ips: { ips: ['203.0.113.0/24'] } } });
  const { branch, endpoint } = await newBranch(world, created);
  await control.operations.idle();
  const wake = (clientAddress: string) => control.wake({ ...anybody, endpointId: endpoint.id, clientAddress }, never);
  await assert.rejects(wake('127.0.0.1'), fails('forbidden', '127.0.0.1', 'allowed_ips', created.project.id));
  assert.equal(world.computes.running(endpoint.id), undefined);
  await wake('203.0.113.7');

  const allow = (allowed_ips: unknown) => control.projects.update(created.project.id, { settings: { allowed_ips } });
  allow({ ips: ['203.0.113.0/24'], protected_branches_only: true });
  await wake('127.0.0.1');
  control.branches.update(created.project.id, branch.id, { protected: true });
  await assert.rejects(wake('127.0.0.1'), fails('forbidden'));
  assert.throws(() => allow({ ips: ['203.0.113.7', 'my office'] }), fails('bad-request', '"my office"'));
  allow({ ips: [] });
  await wake('127.0.0.1');
  await assert.rejects(
    control.projects.create({ settings: { allowed_ips: { ips: ['1.2.3.4/33'] } } }),
    fails('bad-request', '1.2.3.4/33'),
  );
});

test('a second read-write endpoint on a branch is rejected', async () => {
  await using world = new World();
  const { project, branch, endpoint } = await world.control.projects.create({});
  assert.throws(() => world.control.endpoints.records.create(project, branch, {}), fails('conflict', endpoint.id));
  world.control.endpoints.lifecycle.remove(endpoint);
  await world.control.operations.idle();
  world.control.endpoints.records.create(project, branch, {});
});

test('a new password applies to a running compute at once, and to a suspended one on start', async () => {
  await using world = new World();
  const { project, branch, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  const verifier = () => world.computes.catalogs.get(endpoint.id)!.passwords[0]!.scramVerifier;
  const before = verifier();
  const { role } = await resetPassword(world.control, branch, 'stratadb_owner');
  await world.control.operations.idle();
  assert.equal(verifier(), role.scram_verifier);
  assert.notEqual(verifier(), before);

  world.control.endpoints.lifecycle.suspend(project.id, endpoint.id);
  await world.control.operations.idle();
  const again = await resetPassword(world.control, branch, 'stratadb_owner');
  await world.control.operations.idle();
  assert.notEqual(verifier(), again.role.scram_verifier);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(verifier(), again.role.scram_verifier);
});

test('roles and databases created with SQL are tracked on the branch and on new branches', async () => {
  await using world = new World();
  const { control, computes } = world;
  const created = await control.projects.create({});
  const { branch, endpoint } = created;
  await control.operations.idle();
  const before = computes.clusters.get(branch.timeline_id)!;
  computes.clusters.set(branch.timeline_id, {
    roles: [{ name: 'ann', scramVerifier: 'hers' }, ...before.roles],
    databases: [
      { name: 'shop', ownerName: 'stratadb_owner' },
      { name: 'notes', ownerName: 'ann' },
      { name: 'postgres' },
    ],
  });
  await control.idleMonitor.poll();
  const child = await newBranch(world, created);
  for (const id of [branch.id, child.branch.id]) {
    const databases = control.catalog.databases(id).map((row) => [row.name, row.owner_name, row.login_role]);
    assert.deepEqual(databases, [
      ['shop', 'stratadb_owner', 'stratadb_owner'],
      // The database `notes` is owned by `ann`, whose password Strata does not know. Its connection strings therefore
      // use the role `stratadb_owner`.
      ['notes', 'ann', 'stratadb_owner'],
    ]);
    assert.throws(() => control.knownPassword(id, 'ann'), fails('conflict', '"ann"', 'reset-password'));
  }
  control.endpoints.lifecycle.restart(created.project.id, endpoint.id);
  await control.operations.idle();
  assert.equal(computes.specs.get(endpoint.id)!.catalog, undefined);
});

test('a branch created at a past LSN has the roles that Postgres had then, but not their passwords', async () => {
  await using world = new World();
  const { control, computes, storage } = world;
  const created = await control.projects.create({});
  await control.operations.idle();
  const password = control.knownPassword(created.branch.id, 'stratadb_owner');
  const then = computes.clusters.get(created.branch.timeline_id)!;
  const lsn = storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  storage.commit(created.branch.timeline_id, world.nowMs * 1000);
  await resetPassword(control, created.branch, 'stratadb_owner');
  await control.operations.idle();
  computes.clusters.set(created.branch.timeline_id, {
    ...computes.clusters.get(created.branch.timeline_id)!,
    databases: [{ name: 'new', ownerName: 'stratadb_owner' }],
  });

  const { branch, endpoint } = await newBranch(world, created, { parent_lsn: formatLsn(lsn) });
  computes.clusters.set(branch.timeline_id, then);
  await control.endpoints.catalogSync.refreshOrWake(branch);
  assert.equal(computes.specs.get(endpoint.id)!.catalog!.inheritedSecrets, 'passwords');
  assert.equal(control.catalog.databases(branch.id)[0]!.name, 'stratadb');
  await providePassword(control, branch, 'stratadb_owner');
  assert.notEqual(control.knownPassword(branch.id, 'stratadb_owner'), password);
  assert.notEqual(control.knownPassword(created.branch.id, 'stratadb_owner'), password);
});

test('a branch grants project owner privileges again, once, after an upgrade changes them', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const branch = () => world.control.branches.ready(created.project.id, created.branch.id);
  const isSettled = () => world.control.catalog.isInSync(branch());
  assert(isSettled());
  world.control.context.metadata.run(rawSql("UPDATE settings SET value = '2' WHERE name = 'rights-revision'"));
  await world.restart();
  assert(!isSettled());
  await world.control.endpoints.catalogSync.refreshOrWake(branch());
  assert(isSettled());
  await world.restart();
  assert(isSettled());
});

test('an endpoint is suspended after its timeout passes without a connected client', async () => {
  await using world = new World();
  const { project, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  const stateAfter = async (seconds: number) => {
    world.nowMs += seconds * 1000;
    await world.control.idleMonitor.poll();
    return world.control.endpoints.records.get(project.id, endpoint.id).state;
  };
  assert.equal(await stateAfter(299), 'active');
  world.computes.samples.set(endpoint.id, { ...quietSample, clientCount: 1 });
  assert.equal(await stateAfter(1000), 'active');
  world.computes.samples.set(endpoint.id, quietSample);
  assert.equal(await stateAfter(299), 'active');
  assert.equal(await stateAfter(1), 'idle');

  // A wake restarts the suspend timeout, even if the idle monitor has not polled since the suspend.
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(await stateAfter(299), 'active');
  assert.equal(await stateAfter(1), 'idle');
});

test('an endpoint with enabled subscriptions stays active and is restarted after a crash', async () => {
  await using world = new World();
  const { project, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  const running = () => world.computes.running(endpoint.id) !== undefined;
  world.computes.samples.set(endpoint.id, { ...quietSample, subscriptionNames: ['news'] });
  world.nowMs += 400_000;
  await world.control.idleMonitor.poll();
  assert(running());

  const look = async () => {
    await world.control.idleMonitor.poll();
    await world.control.operations.idle();
  };
  world.computes.crash(endpoint.id);
  await look();
  assert(running());
  // A compute that crashes repeatedly is restarted with increasing backoff.
  world.computes.crash(endpoint.id);
  world.nowMs += 1_000;
  await look();
  assert(!running());
  world.nowMs += 1_000;
  await look();
  assert(running());

  await world.restart();
  assert(!running());
  await look();
  assert(running());

  world.control.endpoints.lifecycle.suspend(project.id, endpoint.id);
  await world.control.operations.idle();
  for (const pause of [0, 1_000_000]) {
    world.nowMs += pause;
    await look();
    assert(!running(), 'who suspends it by command gets what he asked for');
  }
  await world.restart();
  await look();
  assert(!running());
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  world.computes.samples.set(endpoint.id, quietSample);
  await look();
  world.computes.crash(endpoint.id);
  world.nowMs += 1_000_000;
  await look();
  assert(!running(), 'without enabled subscriptions the next client starts it');
});

test('a new branch disables its inherited subscriptions once, and reports their names', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  assert.equal(world.computes.specs.get(created.endpoint.id)!.disableSubscriptions, undefined);
  world.computes.samples.set(created.endpoint.id, { ...quietSample, subscriptionNames: ['news'] });
  await world.control.idleMonitor.poll();
  const { branch, endpoint } = await newBranch(world, created);
  assert.equal(branch.disabled_subscriptions, '["news"]', 'as far as it is known before the branch runs');

  world.computes.startFailures.push(new StrataError('unavailable', 'no room'));
  await assert.rejects(world.control.endpoints.lifecycle.wake(endpoint.id));
  world.computes.copiedSubscriptions.push('news', 'weather');
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(world.computes.specs.get(endpoint.id)!.disableSubscriptions, true);
  const { disabled_subscriptions: disabled } = world.control.branches.get(branch.project_id, branch.id);
  assert.equal(disabled, '["news","weather"]');

  world.computes.crash(endpoint.id);
  await world.control.endpoints.lifecycle.wake(endpoint.id);
  assert.equal(world.computes.specs.get(endpoint.id)!.disableSubscriptions, undefined);
});

test('an endpoint with a suspend timeout of -1 is never suspended', async () => {
  await using world = new World({ suspendTimeoutSeconds: -1 });
  const { project, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  world.nowMs += 1e9;
  await world.control.idleMonitor.poll();
  assert.equal(world.control.endpoints.records.get(project.id, endpoint.id).state, 'active');
});

test('creating a branch stays fast in a project with 1,000 branches', async () => {
  await using world = new World();
  const created = await world.control.projects.create({});
  await world.control.operations.idle();
  const { metadata } = world.control.context;
  const { branch } = await newBranch(world, created);
  metadata.transaction(() => {
    for (let index = 0; index < 1000; index++) {
      const row = metadata.get(rawSql<BranchRow>('SELECT * FROM branches WHERE id = ?', branch.id))!;
      metadata.insert('branches', { ...row, id: `br-x-y-${index}`, name: `b${index}`, timeline_id: `${index}` });
    }
  });
  const times: number[] = [];
  for (let index = 0; index < 20; index++) {
    const start = performance.now();
    await newBranch(world, created);
    times.push(performance.now() - start);
  }
  times.sort((a, b) => a - b);
  // Branch creation should take 10 ms with real storage. The 100 ms limit allows for a busy machine.
  assert(times[10]! < 100, `median ${times[10]!.toFixed(1)} ms`);
});

test('jobs wake a default or protected branch, unless a setting decides or pg_cron is not preloaded', async () => {
  await using world = new World();
  const { control, metadata } = world;
  const { project, endpoint } = await control.projects.create({});
  await control.operations.idle();
  const preload = (...names: string[]) =>
    control.projects.update(project.id, { settings: { preload_libraries: { enabled_libraries: names } } });
  const stateAfterAnHour = async () => {
    world.nowMs += 3_600_000;
    await control.idleMonitor.poll();
    await control.operations.idle();
    return metadata.byId('endpoints', endpoint.id)!.state;
  };
  const setWakes = (wakes?: string) => {
    const settings = { pg_settings: { 'cron.database_name': 'stratadb', 'strata.wake_for_jobs': wakes } };
    metadata.update('endpoints', endpoint.id, { settings: JSON.stringify(settings) });
  };
  setWakes();
  world.computes.samples.set(endpoint.id, { ...quietSample, jobs: { hasInterval: true } });
  preload('pg_cron');
  assert.deepEqual([await stateAfterAnHour(), await stateAfterAnHour()], ['active', 'active']);
  preload();
  assert.deepEqual([await stateAfterAnHour(), await stateAfterAnHour()], ['idle', 'idle']);
  preload('pg_cron');
  assert.equal(await stateAfterAnHour(), 'active');
  for (const [wakes, isProtected, state] of [
    [undefined, 0, 'idle'],
    [undefined, 1, 'active'],
    ['off', 1, 'idle'],
    ['on', 0, 'active'],
  ] as const) {
    setWakes(wakes);
    metadata.update('branches', endpoint.branch_id, { is_default: 0, protected: isProtected });
    assert.deepEqual([await stateAfterAnHour(), await stateAfterAnHour()], [state, state]);
  }
});
