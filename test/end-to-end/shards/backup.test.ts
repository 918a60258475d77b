/** Tests backups and dumps of a sharded branch while clients write to it with two-phase commits. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import { openFileSource } from '../../../src/pg-tools/restore/file-source.ts';
import { restore } from '../../../src/pg-tools/restore/restore.ts';
import { readScript } from '../../../src/pg-tools/restore/sql-script.ts';
import { DECISION_LOCK } from '../../../src/sharding/database/global-transactions.ts';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';
import { assertWhole, assertWritable, type Counts, LEDGER, LEDGER_INIT, LedgerWriters } from './ledger.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-test-shard-backup-'));
let platform: TestPlatform;
let url: string;
const acknowledged: Counts = { payments: 0, rates: 0 };

const urlOf = async (of: TestPlatform, ...args: string[]) =>
  (await of.cli(['connection-string', ...args])).stdout.trim();

/** Runs `work` while clients write. Returns the numbers of the commits that were acknowledged before it began. */
async function whileWriting(work: () => Promise<unknown>): Promise<Counts> {
  const writers = new LedgerWriters(() => platform.connect(url), acknowledged);
  try {
    const promised = await writers.progress();
    await work();
    return promised;
  } finally {
    await writers.stop();
  }
}

const backUp = () => platform.cli(['backup', '--no-encrypt', join(directory, 'backup')]);

async function checkBackup(promised: Counts): Promise<void> {
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
  cpSync(join(directory, 'backup'), dataDir, { recursive: true });
  const copy = await TestPlatform.start({ dataDir });
  try {
    const copyUrl = await urlOf(copy);
    await assertWhole(await copy.connect(copyUrl), promised);
    await assertWritable(await copy.connect(copyUrl));
  } finally {
    await copy.destroy();
  }
}

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(LEDGER);
  await platform.cli(LEDGER_INIT);
  await platform.cli(['shards', 'split']);
  url = await urlOf(platform);
});
after(async () => {
  await platform.destroy();
  rmSync(directory, { recursive: true, force: true });
});

test('a dump has each cross-shard commit entirely or not at all, and restores into Postgres', scaled(), async () => {
  const file = join(directory, 'dump.sql');
  const promised = await whileWriting(() => platform.cli(['dump', '--file', file, '--', '--no-owner', '--no-acl']));
  assert.doesNotMatch(readFileSync(file, 'utf8'), /strata/);
  assert.equal((await platform.cliJson<unknown[]>(['branches', 'list'])).length, 1);
  const server = new VanillaPostgres(17);
  try {
    await server.initdb();
    await server.start();
    const client = await server.connect();
    await restore(client, readScript((await openFileSource(file)).script('UTF8')), () => {});
    await client.end();
    await assertWhole(await server.connect(), promised);
    await assertWritable(await server.connect());
  } finally {
    await server[Symbol.asyncDispose]();
  }
});

test('after a dump is imported and split again, sequences repeat no ID', slow(), async (context) => {
  await platform.cli(['import', '--from', join(directory, 'dump.sql'), '--name', 'again']);
  context.after(() => platform.cli(['projects', 'delete', '--now', '--yes', 'again']));
  const project = ['--project', 'again'];
  await platform.cli([...LEDGER_INIT, ...project]);
  await platform.cli(['shards', 'split', ...project]);
  await assertWritable(await platform.connect(await urlOf(platform, ...project)));
});

test('export, import and dump --inserts reject a sharded database with a hint', async () => {
  await assert.rejects(platform.cli(['export', '--pgdata', join(directory, 'pgdata')]), /sharded: use "strata dump"/);
  await assert.rejects(platform.cli(['import', '--from', await urlOf(platform)]), /sharded: .*"strata dump"/);
  await assert.rejects(platform.cli(['dump', '--', '--inserts']), /sharded database with --inserts/);
});

test('a backup waits for a pending commit decision, and has no partial cross-shard commit', scaled(), async () => {
  const { shards } = await platform.cliJson<ShardList>(['shards', 'list']);
  const promised = await whileWriting(async () => {
    const admin = await platform.connectAdmin(shards[0]!.endpoint_id!);
    await admin.query(`SELECT pg_advisory_lock_shared(${DECISION_LOCK})`);
    const waiting = `SELECT FROM pg_locks WHERE (classid, objid) = (${DECISION_LOCK}) AND mode = 'ExclusiveLock'`;
    const isWaiting = async () => (await admin.query(waiting)).rowCount !== 0;
    await Promise.all([backUp(), waitUntil(isWaiting, 'the backup waits', 60_000).finally(() => admin.end())]);
  });
  await checkBackup(promised);
  for (let round = 0; round < (isSlowRun ? 2 : 0); round++) await checkBackup(await whileWriting(backUp));
});

test('a backup during a split or its undo has a consistent shard layout', slow(), async () => {
  const split = () => platform.cli(['shards', 'split', '--timeout', '60']);
  await checkBackup(await whileWriting(() => Promise.all([backUp(), split()])));
  // No client writes now, because a write to a reference table would make undoing the split fail.
  await Promise.all([backUp(), platform.cli(['shards', 'undo'])]);
  await checkBackup(acknowledged);
});
