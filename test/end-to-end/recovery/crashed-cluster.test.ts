/** Tests the loss of a whole cluster during the two-phase commits of a sharded branch. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';
import { TestClocks } from '../cluster/test-clocks.ts';
import { assertWhole, assertWritable, LEDGER, LEDGER_INIT, LedgerWriters } from '../shards/ledger.ts';

const connect = async (to: TestCluster) => to.connect(await to.connectionString());
const killAll = (cluster: TestCluster) =>
  Promise.all(Array.from(cluster.processes.keys(), (name) => cluster.kill(name)));

async function loseAndRecover(lost: TestCluster, cleanup: AsyncDisposableStack): Promise<TestCluster> {
  const keyFile = join(cleanup.use(mkdtempDisposableSync(join(tmpdir(), 'strata-test-recovery-'))).path, 'key');
  cpSync(join(lost.hosts.get('control').realDataDir, 'recovery-key'), keyFile);
  const writtenMs = Date.now();
  const isUploaded = async (): Promise<boolean> => {
    const ageMs = Date.now() - writtenMs;
    const status = await lost.api<{ object_store: { upload_delay_seconds: number } }>('GET', '/object_store');
    return (status.object_store.upload_delay_seconds + 5) * 1000 < ageMs;
  };
  await waitUntil(isUploaded, 'the bucket has the first commits', 60_000);
  await killAll(lost);

  const setUp = async (empty: TestCluster): Promise<void> => {
    const args = [
      'cluster',
      'recover',
      '--accept-takeover',
      '--object-store',
      lost.objectStoreUrl(),
      '--key-file',
      keyFile,
    ];
    const command = empty.spawn('control', args, { STRATA_STATE: empty.metadataUrl });
    assert.equal(await command.exited, 0, command.output);
  };
  const env = lost.objectStoreCredentials as Record<string, string>;
  return cleanup.adopt(await TestCluster.start({ setUp, env }), (each) => each.destroy());
}

test('the shards of a lost cluster return at one point', slow(noMinio), async () => {
  await using cleanup = new AsyncDisposableStack();
  const lost = cleanup.adopt(await TestCluster.start(), (each) => each.destroy());
  await lost.sql(await lost.connectionString(), LEDGER);
  await lost.cli(LEDGER_INIT);
  await lost.cli(['shards', 'split']);
  const writers = new LedgerWriters(async () => (await connect(lost)).on('error', () => {}));
  const counts = await writers.progress();
  const cluster = await loseAndRecover(lost, cleanup);
  await assertWhole(await connect(cluster), counts);
  await assertWritable(await connect(cluster));
  await cluster.cli(['scrub']);
});

test("a sharded branch keeps its last commit if the safekeepers' clocks were behind", slow(noMinio), async () => {
  await using cleanup = new AsyncDisposableStack();
  const clocks = cleanup.adopt(new TestClocks(), (each) => each.close());
  const lost = cleanup.adopt(await TestCluster.start(), (each) => each.destroy());
  for (const name of ['safekeeper-1', 'safekeeper-2', 'safekeeper-3']) {
    await lost.stop(name);
    await lost.start(name, clocks.set(name, -45));
  }
  await lost.sql(await lost.connectionString(), LEDGER);
  await lost.cli(LEDGER_INIT);
  await lost.cli(['shards', 'split']);
  await lost.sql(await lost.connectionString(), 'UPDATE accounts SET balance = 7 WHERE tenant_id = 1');
  const cluster = await loseAndRecover(lost, cleanup);
  const balance = 'SELECT balance FROM accounts WHERE tenant_id = 1';
  assert.equal(await cluster.sql(await cluster.connectionString(), balance), '7');
});
