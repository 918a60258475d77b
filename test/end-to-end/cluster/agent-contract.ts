/**
 * Contract tests for api/agent.ts. They run against an in-process agent, and against the same agent behind the cluster
 * link.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { type LocalAgent, startAgent } from '../../../src/agent/main.ts';
import { WalSealer } from '../../../src/agent/wal-sealer.ts';
import type { Agent } from '../../../src/api/agent.ts';
import { DEFAULT_PORTS } from '../../../src/api/cluster-options.ts';
import type { ComputeSpec } from '../../../src/api/control.ts';
import { PageserverClient } from '../../../src/api/pageserver.ts';
import { addressesOf, ChangingSafekeepers } from '../../../src/api/safekeeper-set.ts';
import { DiskMonitor } from '../../../src/base/disk/disk-monitor.ts';
import { DiskReserve } from '../../../src/base/disk/disk-reserve.ts';
import { Cleanup } from '../../../src/base/process/cleanup.ts';
import { makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { Identity } from '../../../src/base/trust/identity.ts';
import { AgentService } from '../../../src/cluster/agents/agent-service.ts';
import { ComputeTable } from '../../../src/cluster/agents/compute-table.ts';
import { remoteAgent } from '../../../src/cluster/agents/remote-agent.ts';
import { secondAddress, toSafekeeperSet } from '../../../src/cluster/link/protocol.ts';
import { openClusterKeys } from '../../../src/cluster/roles/control-directory.ts';
import { claimRoleDirectory } from '../../../src/cluster/roles/role.ts';
import { findInstallation } from '../../../src/compute/process/installation.ts';
import { makeSharedMemoryDir, removeSharedMemoryDir } from '../../../src/compute/process/shared-memory.ts';
import { startStorageRelay } from '../../../src/compute/relay/storage-relay.ts';
import { Confinement } from '../../../src/compute/confinement/confinement.ts';
import { Installations } from '../../../src/compute/process/installations.ts';
import { ShimLibrary } from '../../../src/compute/shim/library.ts';
import { TimelineCredentials } from '../../../src/compute/timeline-credentials.ts';
import type { TestCluster } from '../../harness/cluster.ts';
import { startLinkServer } from '../../harness/link-pair.ts';

/** Runs the agent contract tests, using the storage of `cluster`. */
export async function testAgentContract(context: TestContext, cluster: TestCluster): Promise<void> {
  const cleanup = new Cleanup();
  try {
    const { agent, newSpec } = await startLocalAgent(cluster, cleanup);
    await context.test('an in-process agent satisfies the agent contract', async () =>
      checkContract(agent, agent, await newSpec()),
    );

    const pair = await startLinkServer();
    cleanup.add(() => pair[Symbol.asyncDispose]());
    const { server: link, metadata, log } = pair;
    // Pass a no-op as the callback that prepares a branch's WAL for a read replica. These tests start no replica.
    const sealer = new WalSealer(async () => {}, new AbortController().signal, log);
    const table = new ComputeTable({
      link,
      metadata,
      sealer,
      complete: async (spec) => spec,
      headOf: () => assert.fail(),
      log,
    });
    table.follow(() => true);
    const own = await pair.dial('agent');
    const service = new AgentService({ agent, isDiskFull: () => false, notify: () => own.sendHeartbeat() });
    own.offer({ services: service.services, report: () => service.report() });
    await link.until(() => link.nodes()[0]?.state === 'up', context.signal);
    await context.test('a remote agent satisfies the agent contract', async () =>
      checkContract(remoteAgent({ link, table, log }), agent, await newSpec()),
    );
    await context.test('the first report without a dying compute has the reason of its exit', async () => {
      const spec = await newSpec();
      await remoteAgent({ link, table, log }).computes.start(spec);
      const compute = agent.computes.require(spec.endpointId);
      compute.die('a test');
      const { computes, exits } = await new AgentService({ agent, isDiskFull: () => false, notify: () => {} }).report();
      assert.deepEqual([computes, exits[spec.endpointId]], [[], 'a test']);
      await compute.exited;
    });
  } finally {
    await cleanup.run();
  }
}

async function checkContract(agent: Agent, local: LocalAgent, spec: ComputeSpec): Promise<void> {
  const { computes, computeAdmin, computeFiles } = agent;
  const { endpointId: id } = spec;
  await computes.suspend(id);
  await computes.kill(id, true);
  assert.equal(await computes.configure(id, {}), false);
  await assert.rejects(computes.activity(id), { code: 'unavailable' });
  await assert.rejects(computeAdmin.checkSettings(17, { work_mem: 'much' }), { code: 'bad-request' });
  await assert.rejects(computes.start({ ...spec, timelineId: 'f'.repeat(32) }), { code: 'not-found' });
  assert.equal(computes.running(id), undefined);

  const first = { role: { name: 'owner', scramVerifier: '' }, databaseName: 'shop' };
  const { catalog, isCold, ...running } = await computes.start({ ...spec, catalog: { first, passwords: [] } });
  assert.equal(typeof isCold, 'boolean');
  await computeAdmin.prefetch(id, (await computeAdmin.hotPages(id))!);
  assert.deepEqual(computes.running(id), running);
  assert.deepEqual(await computes.start(spec), running);
  assert.deepEqual(computeFiles.stoppedBranches(), []);
  assert.deepEqual(await computeAdmin.catalog(id), catalog);
  assert.equal((await computes.activity(id)).clientCount, 0);
  assert.equal(await computes.replicaLagBytes(id), undefined);
  assert.deepEqual(
    (await computes.memory()).computes.map(({ endpointId }) => endpointId),
    [id],
  );
  for (const isProduction of [true, false]) {
    await computes.setProduction(id, isProduction);
    assert.equal((await local.computes.memory()).computes[0]!.isProduction, isProduction);
  }
  for (const refusal of [{ message: 'no', hint: 'wait' }, null]) await computes.refuseWrites(id, refusal);
  assert.equal(await computes.localBytes(id), 0);
  assert.deepEqual((await computes.tunedSettings(id))![0], { name: 'shared_buffers', value: '128MB', source: 'host' });
  assert.equal(await computes.configure(id, { max_connections: '77' }), true);
  await assert.rejects(computeAdmin.changeCatalog(id, { kind: 'create-role', role: first.role }), { code: 'conflict' });
  await computeAdmin.changeCatalog(id, { kind: 'create-role', role: { name: 'reader', scramVerifier: '' } });

  const exit = new Promise((resolve) => computes.onExit((...args) => resolve(args)));
  process.kill(local.computes.require(id).processId!, 'SIGKILL');
  assert.equal(((await exit) as string[])[0], id);
  assert.equal(computes.running(id), undefined);

  await computes.start(spec);
  assert((await computeAdmin.catalog(id)).roles.some(({ name }) => name === 'reader'));
  await computes.prepareEviction(id);
  await computes.suspend(id);
  assert.equal(computes.running(id), undefined);
  await computeFiles.removeUnused(() => ({ kind: 'live', timelineId: spec.timelineId }));
  assert((await computeFiles.cacheBytes(id)) > 0);
  assert.equal(await computeFiles.removeUnused(() => ({ kind: 'none' })), true);
  assert.equal(await computeFiles.cacheBytes(id), 0);
}

async function startLocalAgent(cluster: TestCluster, cleanup: Cleanup) {
  const { issuer, secrets } = await openClusterKeys(cluster.hosts.get('control').realDataDir);
  const dataDirectory = mkdtempSync(join(tmpdir(), 'strata-agent-'));
  chmodSync(dataDirectory, 0o711);
  cleanup.add(() => rmSync(dataDirectory, { recursive: true, force: true }));
  const { directory, user, log } = await claimRoleDirectory(dataDirectory, 'agent', { cleanup, progress: () => {} });
  cleanup.add(() => rmSync(directory.runDir, { recursive: true, force: true }));
  const identity = new Identity(await issuer.credentials('agent'));
  const address = { host: cluster.hosts.get('pageserver-1').address, port: DEFAULT_PORTS.pageserver };
  const pageserver = new PageserverClient({ ...address, token: identity });
  const asControl = new PageserverClient({ ...address, token: new Identity(await issuer.credentials('control')) });
  cleanup.add(async () => void (await Promise.all([pageserver.close(), asControl.close()])));
  const members = [1, 2, 3];
  const group = toSafekeeperSet({
    configuration: { version: 1, members },
    addresses: members.map((id) => [
      id,
      { host: cluster.hosts.get(`safekeeper-${id}`).address, port: DEFAULT_PORTS.safekeeper },
    ]),
  });
  const safekeepers = new ChangingSafekeepers(group);
  const relay = await startStorageRelay({ identity, log });
  cleanup.add(() => relay.close());
  const installations = new Installations(findInstallation({}), user, directory.runDir, () => {});
  const shim = await ShimLibrary.open(directory.libraryDirs, { installation: await installations.of(17), user });
  const confinement = await Confinement.open({ ...directory, user, dataDirectory, hidden: [dataDirectory] });
  cleanup.add(() => confinement.close());
  const sharedMemoryDir = makeSharedMemoryDir(dataDirectory, randomBytes(8));
  cleanup.add(() => removeSharedMemoryDir(sharedMemoryDir));
  const tokens = new TimelineCredentials({ fetch: (timelineId) => issuer.timelineTokens(timelineId), identity, log });
  const certificate = makeRoot('compute');
  const agent = await startAgent(
    {
      ...{ dataDirectory, directory, installations, domains: [], log },
      disk: new DiskMonitor([dataDirectory], new DiskReserve(dataDirectory), log),
      certificates: { for: () => certificate, watch: () => {} },
      environment: {
        ...{ user, shim, sharedMemoryDir, confinement, adminPassword: secrets.adminPassword },
        ...{ safekeepers, pageserver, pageAddress: relay.pageAddress, relay, tokens },
      },
    },
    cleanup,
  );
  const newSpec = async (): Promise<ComputeSpec> => {
    const timelineId = randomBytes(16).toString('hex');
    const tenantId = await cluster.sql(cluster.metadataUrl, 'SELECT tenant_id FROM projects');
    // Branch from the template timeline. It is first in the list, because the pageserver loads it first.
    const ancestorTimelineId = (await asControl.listTimelines())[0]!.timelineId;
    relay.point(timelineId, [secondAddress('pageserver', address), ...addressesOf(group)]);
    const ancestorLsn = (await asControl.timelineStatus(ancestorTimelineId)).lastRecordLsn;
    await asControl.createTimeline({ tenantId, timelineId, pgVersion: 17, ancestorTimelineId, ancestorLsn });
    const endpointId = `ep-${timelineId.slice(0, 8)}`;
    return { endpointId, projectId: 'contract', branchId: 'br-contract', tenantId, timelineId, pgVersion: 17 };
  };
  return { agent, newSpec };
}
