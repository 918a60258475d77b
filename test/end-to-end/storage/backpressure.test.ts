/**
 * Tests backpressure: when storage lags, commits slow down, block at the limit, and resume automatically. Uses a real
 * Postgres and a fake pageserver that only reports its ingest position.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { type PageserverFeedback, watchCommits } from '../../../src/api/safekeeper.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { electProposer } from '../../../src/proposer/proposer.ts';
import { startWalPush } from '../../../src/compute/wal/wal-push.ts';
import { limitWal } from '../../../src/compute/wal/wal-limit.ts';
import { inspectDataDirectory } from '../../../src/pageserver/import/import-check.ts';
import { readLsn, segmentStart } from '../../../src/postgres/lsn.ts';
import { slow } from '../../extent.ts';
import { Cluster } from '../../ingest/cluster.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { SafekeeperProcess } from '../../harness/safekeeper-process.ts';

const SECRET = randomBytes(32);
const MB = 1024 * 1024;

test(
  'commits slow down as ingest lags, block at the limit, and resume when it catches up',
  { timeout: 120_000 },
  async (context) => {
    const root = mkdtempSync(join(tmpdir(), 'strata-pressure-'));
    const safekeeper = new SafekeeperProcess({ nodeId: 1, dataDir: root, secret: SECRET });
    const watching = new AbortController();
    await using primary = new Cluster();
    context.after(async () => {
      watching.abort();
      await safekeeper.kill();
      rmSync(root, { recursive: true, force: true });
    });
    await safekeeper.start();
    primary.initdb();
    const { lsn: startLsn, pgVersion, systemId } = inspectDataDirectory(primary.dataDir);
    const [tenantId, timelineId] = [randomBytes(16).toString('hex'), randomBytes(16).toString('hex')];
    await primary.start(`synchronous_standby_names = 'strata_proposer'\n`);
    const token = await signToken(SECRET, { scope: 'control' });
    const ingest = { softBytes: 2 * MB, hardBytes: 8 * MB };
    const proposer = await electProposer({
      safekeepers: [safekeeper.address],
      token,
      timeline: { tenantId, timelineId, startLsn, pgVersion, systemId: String(systemId) },
      mayCreate: true,
      backpressure: { ingest, keep: { softBytes: 1024 * MB, hardBytes: 2048 * MB } },
    });
    const [, socketDir, port] = /host=(\S+) port=(\d+)/.exec(primary.connectionInfo)!;
    const options = {
      socketDir: socketDir!,
      port: Number(port),
      user: 'postgres',
      password: '',
      slotName: 'strata',
      proposer,
    };
    const push = await startWalPush(options);
    limitWal(root, proposer);
    const roomBytes = (): number => readLsn(readFileSync(join(root, 'wal-room')), 0) - segmentStart(proposer.commitLsn);
    assert.equal(roomBytes(), 256 * MB);

    const ofPageserver = await signToken(SECRET, { scope: 'pageserver' });
    const tell = await new Promise<(entry: PageserverFeedback) => void>((resolve) => {
      const endpoint = { address: safekeeper.address, token: ofPageserver, signal: watching.signal };
      const onConnected = (all: (entries: readonly PageserverFeedback[]) => void): void =>
        resolve((entry) => all([entry]));
      void (async () => {
        for await (const batch of watchCommits({ ...endpoint, onConnected })) void batch;
      })();
    });
    const ingested = (lsn: number): void =>
      tell({ timelineId, ingestedLsn: lsn, flushedLsn: lsn, remoteLsn: lsn, oldestLsn: startLsn });

    const client = await primary.connect();
    client.on('error', () => {});
    await client.query('CREATE TABLE load (note text)');
    assert.equal(proposer.allowedRate, Infinity, 'nothing is known of storage: nothing is slowed');
    ingested(startLsn);
    await sleep(200);
    const rates: number[] = [];
    let isDone = false;
    const load = (async () => {
      for (let n = 0; n < 20; n++) {
        await client.query(`INSERT INTO load SELECT repeat('x', 1000) FROM generate_series(1, 1000)`);
        rates.push(proposer.allowedRate);
      }
      isDone = true;
    })();
    await waitUntil(() => proposer.allowedRate === 0, 'the limit is reached', 30_000);
    await sleep(500);
    const [at, count] = [proposer.endLsn, rates.length];
    await sleep(1_500);
    assert(!isDone && rates.length - count <= 1, 'commits wait');
    assert(proposer.endLsn - at < MB, 'and WAL is not taken');
    assert(proposer.endLsn - startLsn < ingest.hardBytes + 4 * MB, 'the limit is passed by what was under way only');
    const slowed = rates.filter((rate) => rate !== Infinity && rate > 0);
    assert(
      slowed.length >= 2 && slowed.every((rate, index) => index === 0 || rate < slowed[index - 1]!),
      `${slowed.join()}`,
    );

    const follow = setInterval(() => ingested(proposer.commitLsn), 50);
    await load;
    clearInterval(follow);
    assert(proposer.commitLsn - startLsn > 16 * MB);
    assert.equal(roomBytes(), 256 * MB, 'the room for WAL on the disk of Postgres has moved on');
    await push.close();
    await proposer.close();
  },
);

test('a WAL record that is larger than the backpressure limit is written and committed', slow(), async (context) => {
  const platform = await TestPlatform.start({ args: QUORUM });
  context.after(() => platform.destroy());
  assert.notEqual(await platform.psql("SELECT pg_logical_emit_message(false, '', repeat('x', 270000000))"), '');
  await platform.psql('CREATE TABLE later (n int)');
});
