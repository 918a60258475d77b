/**
 * Tests backpressure: when storage lags, commits slow down, block at the limit, and resume automatically. Uses a real
 * Postgres and a fake pageserver that only reports its ingest position.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { type PageserverFeedback, watchCommits } from '../../../src/api/safekeeper.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { electProposer } from '../../../src/proposer/proposer.ts';
import { OwnWalPush } from '../../../src/compute/wal/own-wal-push.ts';
import { startWalPush } from '../../../src/compute/wal/wal-push.ts';
import { limitWal } from '../../../src/compute/wal/wal-limit.ts';
import { inspectDataDirectory } from '../../../src/pageserver/import/import-check.ts';
import { parseLsn, readLsn, segmentStart } from '../../../src/postgres/lsn.ts';
import { slow } from '../../extent.ts';
import { Cluster } from '../../ingest/cluster.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { SafekeeperProcess } from '../../harness/safekeeper-process.ts';

const SECRET = randomBytes(32);
const MB = 1024 * 1024;
const ingest = { softBytes: 2 * MB, hardBytes: 8 * MB };

/** Starts the primary, a safekeeper and a proposer. `ingested` reports the fake pageserver's position. */
async function start(context: TestContext, primary: Cluster, settings: string) {
  const root = mkdtempSync(join(tmpdir(), 'strata-pressure-'));
  const safekeeper = new SafekeeperProcess({ nodeId: 1, dataDir: root, secret: SECRET });
  const watching = new AbortController();
  context.after(async () => {
    watching.abort();
    await safekeeper.kill();
    rmSync(root, { recursive: true, force: true });
  });
  await safekeeper.start();
  primary.initdb();
  const { lsn: startLsn, pgVersion, systemId } = inspectDataDirectory(primary.dataDir);
  const [tenantId, timelineId] = [randomBytes(16).toString('hex'), randomBytes(16).toString('hex')];
  await primary.start(settings);
  const token = await signToken(SECRET, { scope: 'control' });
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

  return { root, options, proposer, startLsn, ingested };
}

test(
  'commits slow down as ingest lags, block at the limit, and resume when it catches up',
  { timeout: 120_000 },
  async (context) => {
    await using primary = new Cluster();
    const { root, options, proposer, startLsn, ingested } = await start(
      context,
      primary,
      `synchronous_standby_names = 'strata_proposer'\n`,
    );
    const push = await startWalPush(options);
    limitWal(root, proposer);
    const roomBytes = (): number => readLsn(readFileSync(join(root, 'wal-room')), 0) - segmentStart(proposer.commitLsn);
    assert.equal(roomBytes(), 256 * MB);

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

test("a compute's own WAL is not read while ingest is at its limit, and follows afterwards", async (context) => {
  await using primary = new Cluster();
  const { options, proposer, startLsn, ingested } = await start(context, primary, '');
  const push = new OwnWalPush({ ...options, instanceDir: dirname(primary.dataDir), onFlushed: () => {} });
  await push.start();
  ingested(startLsn - ingest.softBytes - MB);
  await waitUntil(() => proposer.allowedRate < Infinity, 'the lag is known');
  const client = await primary.connect();
  client.on('error', () => {});
  await client.query(`CREATE TABLE load AS SELECT repeat('x', 1000) FROM generate_series(1, 30000)`);
  const { rows } = await client.query<{ lsn: string }>('SELECT pg_current_wal_flush_lsn() AS lsn');
  const flushLsn = parseLsn(rows[0]!.lsn);
  await waitUntil(() => proposer.allowedRate === 0, 'the limit is reached');
  push.send(flushLsn);
  await sleep(500);
  assert(proposer.endLsn - startLsn < ingest.hardBytes + 8 * MB, 'the limit is passed by one range only');

  const follow = setInterval(() => ingested(proposer.commitLsn), 50);
  await proposer.waitTaken(flushLsn, AbortSignal.timeout(60_000)).finally(() => clearInterval(follow));
  await push.close();
  await proposer.close();
});

for (const [title, args] of Object.entries({ 'one safekeeper': [], 'a quorum': QUORUM })) {
  test(`with ${title}, a WAL record that is larger than the WAL limit is committed`, slow(), async (context) => {
    const platform = await TestPlatform.start({ args });
    context.after(() => platform.destroy());
    assert.notEqual(await platform.psql("SELECT pg_logical_emit_message(false, '', repeat('x', 270000000))"), '');
    await platform.psql('CREATE TABLE later (n int)');
    await platform.cli(['branches', 'create', '--name', 'later']);
  });
}
