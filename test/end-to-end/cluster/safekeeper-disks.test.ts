/** Tests failures of safekeeper disks that come while another safekeeper lags. The tests depend on their order. */
import assert from 'node:assert/strict';
import { cpSync, readdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { SafekeeperList } from '../../../src/api/v2/safekeepers.ts';
import { WITNESS_DIRECTORY } from '../../../src/safekeeper/disk-epoch.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { History, prepare } from '../../harness/checked-writers.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';
import { startBothReaders, stopwatch, whileChecked } from './sick-cluster.ts';

/** Removes the record of a safekeeper's disk epoch from /dev/shm, as a reboot does. */
function forgetInMemory(disk: string): void {
  for (const path of readdirSync(WITNESS_DIRECTORY).map((name) => join(WITNESS_DIRECTORY, name))) {
    try {
      if (readFileSync(path, 'latin1').includes(`${disk}/`)) rmSync(path);
    } catch {
      // The file belonged to another test's safekeeper, which has replaced or removed it.
    }
  }
}

void describe('no commit or branch is lost with the disk of one safekeeper', slowIf(!hasNamespaces, noMinio), () => {
  let cluster: TestCluster;
  const history = new History();
  const writeAndCheck = (uri: string) => whileChecked(cluster, uri, history, async () => {});
  const idOf = (connectionString: string): string => /ep-[a-z0-9-]+/.exec(connectionString)![0];
  const diskOf = (host: string): string => cluster.hosts.get(host).realDataDir;
  const findings = async () => JSON.stringify(await cluster.api('GET', '/doctor'));
  const until = (what: string, condition: () => Promise<boolean>) =>
    waitUntil(async () => (await condition()) || sleep(200, false), what, 90_000);
  const caughtUp = (host: string) =>
    until(
      `${host} has caught up`,
      async () => (await fetch(`http://${cluster.hosts.get(host).address}:55490/readyz`)).ok,
    );

  before(async () => {
    process.env['STRATA_HEALTH_PORT'] = '55490';
    cluster = await TestCluster.start();
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  test('a safekeeper restored from an old disk snapshot does not vote, and is repaired', async (context) => {
    const main = await cluster.connectionString();
    await cluster.sql(main, 'CREATE TABLE items AS SELECT 1 AS id');
    await prepare(() => cluster.connect(main));
    const [disk, snapshot] = [diskOf('safekeeper-1'), `${diskOf('safekeeper-1')}.snapshot`];
    await cluster.kill('safekeeper-3');
    cluster.signal('safekeeper-1', 'SIGSTOP');
    cpSync(disk, snapshot, { recursive: true, preserveTimestamps: true });
    cluster.signal('safekeeper-1', 'SIGCONT');
    await cluster.sql(main, 'INSERT INTO items VALUES (2)');
    await writeAndCheck(main);
    await cluster.cli(['endpoints', 'suspend', idOf(main)]);
    for (const host of ['safekeeper-1', 'safekeeper-2']) await cluster.stop(host);
    rmSync(disk, { recursive: true });
    renameSync(snapshot, disk);
    await Promise.all([cluster.start('safekeeper-1'), cluster.start('safekeeper-3')]);

    const readers = startBothReaders(cluster, main, history);
    context.after(() => readers.stop());
    const read = cluster.sql(main, 'SELECT max(id) FROM items');
    assert.equal(await Promise.race([read, sleep(5_000, 'waiting')]), 'waiting');
    assert.match(await findings(), /on safekeeper 1: the safekeeper started with an old copy of its disk/);
    const elapsed = stopwatch(context);
    await cluster.start('safekeeper-2');
    assert.equal(await read, '2');
    elapsed('the second safekeeper is back, and the read returns');
    await writeAndCheck(main);
    await until('doctor finds nothing', async () => (await findings()).startsWith('{"findings":[]'));
  });

  test('while the bucket is down, a safekeeper restarts, but waits for the bucket after a reboot', async (context) => {
    const main = await cluster.connectionString();
    await cluster.sql(main, 'CREATE TABLE restarts AS SELECT 1 AS id');
    cluster.signalObjectStore('SIGSTOP');
    context.after(() => cluster.signalObjectStore('SIGCONT'));
    for (const host of ['safekeeper-1', 'safekeeper-2']) await cluster.kill(host);
    forgetInMemory(cluster.hosts.get('safekeeper-1').dataDir);
    const [rebooted] = await Promise.all([cluster.launch('safekeeper-1'), cluster.start('safekeeper-2')]);
    await cluster.sql(main, 'INSERT INTO restarts VALUES (2)');
    await until('doctor says why it waits', async () => /waits for the object store/.test(await findings()));
    assert.doesNotMatch(rebooted.output, /^ready$/m);
    cluster.signalObjectStore('SIGCONT');
    await rebooted.printed(/^ready$/m);
    await caughtUp('safekeeper-1');
    assert.equal(await cluster.sql(main, 'INSERT INTO restarts VALUES (3); SELECT sum(id) FROM restarts'), '6');
    await until('doctor finds nothing', async () => (await findings()).startsWith('{"findings":[]'));
  });

  test("a branch created while one safekeeper was down survives another's disk loss", async (context) => {
    await caughtUp('safekeeper-3');
    await cluster.kill('safekeeper-3');
    await cluster.cli(['branches', 'create', 'young']);
    const young = await cluster.connectionString('young');
    await cluster.sql(young, 'INSERT INTO items VALUES (3)');
    await writeAndCheck(young);
    await cluster.cli(['endpoints', 'suspend', idOf(young)]);
    await cluster.kill('safekeeper-2');
    rmSync(diskOf('safekeeper-2'), { recursive: true });
    const elapsed = stopwatch(context);
    await cluster.start('safekeeper-3');
    await cluster.start('safekeeper-2', { STRATA_JOIN_TOKEN: await cluster.joinToken('safekeeper') });
    await until('the replacement has finished', async () => {
      const { safekeepers } = await cluster.api<SafekeeperList>('GET', '/safekeepers');
      return safekeepers.map(({ id }) => id).join() === '1,3,4';
    });
    assert.equal(await cluster.sql(young, 'INSERT INTO items VALUES (4); SELECT count(*) FROM items'), '4');
    elapsed('the branch commits again');
    await writeAndCheck(young);
  });
});
