/** Tests failover between two control planes. The tests depend on their order. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, afterEach, before, describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { readRecoveryKey } from '../../../src/base/trust/recovery-key-file.ts';
import { openKeyring } from '../../../src/object-store/encryption/keyring.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { downloadState } from '../../../src/recovery/metadata.ts';
import { noMinio } from '../../clients/programs.ts';
import { isSlowRun, slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';

const START_TIME = 'SELECT pg_postmaster_start_time()::text';
const isShort = !isSlowRun && !hasNamespaces;
const noNamespaces = !hasNamespaces && 'only in "npm run test:hosts"';
/** In CI, other test files compete for the CPUs, so a healthy node can be silent for seconds. */
const HEARTBEATS = isShort ? { STRATA_TEST_MISSED_HEARTBEATS: '12' } : REAL_HEARTBEATS;

void describe('a standby control plane takes over when the leader fails', { skip: noMinio }, () => {
  let cluster: TestCluster;
  let main: string;
  let standby = 'control-2';
  let branchCount = 0;
  const history = new History();
  const startStandby = async () => (await cluster.launch(standby, HEARTBEATS)).printed(/standing by/);

  before(async () => {
    cluster = await TestCluster.start();
    main = await cluster.connectionString();
    await prepare(() => cluster.connect(main));
    cluster.addStandby();
    await startStandby();
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  /**
   * Makes the leading control plane fail by calling `lose`, and checks the failover. An active endpoint must keep its
   * running Postgres and lose no commit. A suspended endpoint must still wake.
   */
  async function failOver(context: TestContext, lose: (name: string) => unknown, restore?: (name: string) => unknown) {
    const name = `b${++branchCount}`;
    await cluster.cli(['branches', 'create', name]);
    const asleep = await cluster.connectionString(name);
    await cluster.cli(['endpoints', 'suspend', /ep-[a-z0-9-]+/.exec(asleep)![0]]);
    const startedAt = await cluster.sql(main, START_TIME);
    const writers = startWriters(() => cluster.connect(main), history, generator(branchCount), isShort ? 100 : 0);
    const { acknowledged } = history;
    const old = cluster.leader;
    try {
      const startMs = performance.now();
      await lose(old);
      // Connect to the suspended endpoint. The proxy must keep this client waiting until the standby control plane has
      // taken over.
      assert.equal(await cluster.sql(asleep, 'SELECT 1'), '1');
      context.diagnostic(`${Math.round(performance.now() - startMs)} ms to the next wake`);
      await cluster.processes.get(standby)!.printed(/^ready$/m);
      [cluster.leader, standby] = [standby, old];
      await restore?.(old);
      await cluster.processes.get(old)!.exited;
    } finally {
      await writers.stop();
    }
    assert(history.acknowledged > acknowledged);
    assert.equal(await cluster.sql(main, START_TIME), startedAt);
    assert.equal(await cluster.connectionString(), main);
    const client = await cluster.connect(main);
    await history.check(client, history.snapshot(), 'after the failover').finally(() => client.end());
    const { output } = cluster.processes.get(old)!;
    await startStandby();
    return output;
  }

  test('a standby does not take over when its metadata connections merely drop', slowIf(!hasNamespaces), async () => {
    await cluster.sql(
      cluster.metadataUrl,
      `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'strata%'`,
    );
    await sleep(8000);
    assert.doesNotMatch(cluster.processes.get(standby)!.output, /^ready$/m);
    assert((await cluster.nodes()).every(({ state }) => state === 'up'));
  });

  test('a standby control plane replaces a killed leader, and rejects revoked API keys', async (context) => {
    const revoked = cluster.apiKey;
    const [key] = await cluster.api<{ id: number }[]>('GET', '/api_keys');
    await cluster.api('DELETE', `/api_keys/${key!.id}`, { accept_known_passwords: true });
    await failOver(context, (name) => cluster.cli(['branches', 'create', 'before']).then(() => cluster.kill(name)));
    await assert.rejects(cluster.api('GET', '/projects', undefined, revoked), /401/);
  });

  test('a new leader uploads its own changes and those of the killed one', async () => {
    await cluster.cli(['branches', 'create', 'after']);
    using copy = mkdtempDisposableSync(join(tmpdir(), 'strata-upload-'));
    Object.assign(process.env, cluster.objectStoreCredentials);
    const keys = await openKeyring(
      await openObjectStore(cluster.objectStoreUrl()),
      readRecoveryKey(join(cluster.hosts.get('control').realDataDir, 'recovery-key')),
    );
    const store = await openObjectStore(cluster.objectStoreUrl(), { access: { dataKey: keys.dataKey } });
    await waitUntil(async () => {
      assert.ok((await downloadState(store, keys, copy.path)).nodeFile);
      using database = new DatabaseSync(join(copy.path, 'state.db'));
      const query = "SELECT 1 FROM branches WHERE state = 'ready' AND name IN ('before', 'after')";
      return database.prepare(query).all().length === 2;
    }, 'the bucket has both branches');
  });

  test('a standby control plane takes over when the leader stops', slowIf(!hasNamespaces), async (context) => {
    await failOver(context, async (name) => assert.equal(await cluster.stop(name), 0));
  });

  test('a standby replaces a hung leader, which exits when it resumes', slowIf(!hasNamespaces), async (context) => {
    const output = await failOver(
      context,
      (name) => cluster.signal(name, 'SIGSTOP'),
      (name) => cluster.signal(name, 'SIGCONT'),
    );
    assert.match(output, /in use by the platform on/);
    assert.doesNotMatch(output, /^ +at /m);
  });

  test('a standby control plane replaces a leader on a partitioned host', { skip: noNamespaces }, async (context) => {
    await failOver(
      context,
      (name) => cluster.hosts.get(name).setCut(true),
      (name) => cluster.hosts.get(name).setCut(false),
    );
  });

  test('a standby replaces a leader cut off from the safekeepers', { skip: noNamespaces }, async (context) => {
    const output = await failOver(context, (name) => cluster.hosts.get(name).muteTowardsHosts());
    assert.match(output, /reaches only [01] of 3 safekeepers/);
  });
});
