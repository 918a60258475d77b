/** Tests `strata object-store move`, scheduled drills, and the report of the copies. */
import assert from 'node:assert/strict';
import { chmodSync, existsSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { FOLLOW_METHODS } from '../../../src/api/follow/follower.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import type { CopyReport } from '../../../src/api/v2/storage.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { startMinio } from '../../object-store/s3-servers.ts';
import { failure, FollowedProject } from '../follow/followed-platform.ts';

const TIMEOUT_MS = 180_000;

async function setUp(context: TestContext, args: (root: string) => readonly string[], more = {}) {
  const root = mkdtempSync(join(tmpdir(), 'strata-move-'));
  chmodSync(root, 0o711);
  const pauseFile = join(root, 'pause');
  const env = { STRATA_TEST_PAUSE: pauseFile, ...more };
  const platform = await TestPlatform.start({ args: args(root), env });
  const platforms = [platform];
  context.after(async () => {
    for (const each of platforms) await each.destroy();
    rmSync(root, { recursive: true, force: true });
  });
  await platform.psql('CREATE TABLE notes (n int)');
  let count = 0;
  return {
    root,
    platform,
    copies: async () => (await platform.api('GET', '/copies')).body as CopyReport,
    /** Runs `work` while a session inserts rows. The session must survive. */
    async underWrites(work: () => Promise<unknown>): Promise<void> {
      const client = await platform.connect();
      const done = new AbortController();
      const write = async (): Promise<void> => {
        for (; !done.signal.aborted; count++) await client.query('INSERT INTO notes SELECT 1 FROM pg_sleep(0.02)');
      };
      await Promise.all([work().finally(() => done.abort()), write()]).finally(() => client.end());
    },
    async pausedMove(step: string, location: string) {
      writeFileSync(pauseFile, `store_move:${step}`);
      const response = await platform.api('POST', '/object_store/move', { location });
      assert.equal(response.status, 202, JSON.stringify(response.body));
      await waitUntil(() => readFileSync(pauseFile, 'utf8') === '', `the move reaches ${step}`, TIMEOUT_MS);
      return { resume: () => rmSync(pauseFile) };
    },
    /** Loses the machine, and checks that a recovered platform has all rows. */
    async recover(url: string): Promise<TestPlatform> {
      await platform.killEverything();
      const [dataDir, key] = [join(root, 'recovered'), join(platform.dataDir, 'recovery-key')];
      const options = ['--object-store', url, '--key-file', key, '--data-dir', dataDir, '--accept-takeover'];
      await runCommand(['recover', ...options], { ...process.env, ...env });
      const recovered = await TestPlatform.start({ dataDir, env });
      platforms.push(recovered);
      assert.equal(await recovered.psql('SELECT count(*) FROM notes'), String(count));
      return recovered;
    },
    restart: async () => platform.start([], env),
  };
}

async function isUploaded(copies: () => Promise<CopyReport>): Promise<boolean> {
  return (await copies()).copies.find(({ kind }) => kind === 'object_store')!.behind_seconds === 0;
}

test('a platform moves to a bucket under writes, and is recovered from it', { skip: noMinio }, async (context) => {
  const minio = await startMinio();
  context.after(() => minio.stop());
  const url = `s3://${minio.bucket}/data?endpoint=${minio.endpoint}`;
  const { accessKeyId: AWS_ACCESS_KEY_ID, secretAccessKey: AWS_SECRET_ACCESS_KEY } = minio.credentials;
  const { platform, copies, ...steps } = await setUp(context, () => [], { AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY });
  for (const command of ['status', 'doctor']) {
    assert.match((await platform.cli([command])).stdout, /the only copy of the data is on this disk[^]*never tried/);
  }
  assert.equal((await platform.api('PUT', '/drill_schedule', { interval_seconds: 60 })).status, 409);
  assert.equal((await platform.api('POST', '/object_store/move', { location: platform.dataDir })).status, 400);

  await steps.underWrites(async () => {
    const { stdout, stderr } = await platform.cli(['object-store', 'move', url]);
    assert.match(stdout, /now uses the encrypted object store/);
    assert.match(stderr, /a recovery needs the recovery key/);
  });
  assert.equal(existsSync(join(platform.dataDir, 'object-store')), false);
  assert.match((await copies()).warnings.join(), /^no saved copy of the recovery key/);
  await platform.api('POST', '/recovery_key/confirm', (await platform.api('POST', '/recovery_key/reveal')).body);
  assert.equal((await copies()).survives_disk_loss, true);

  // The new branch is uploaded after the WAL that precedes it.
  await platform.cli(['branches', 'create', 'later']);
  await waitUntil(() => isUploaded(copies), 'the bucket is current');
  const recovered = await steps.recover(url);
  assert.match((await recovered.cli(['branches', 'list'])).stdout, /later/);
  assert.match((await recovered.cli(['status'])).stdout, /this platform was recovered/);
});

for (const [step, args] of [
  ['held', []],
  ['committed', QUORUM],
  ['adopted', ['--encrypt']],
] as const) {
  test(`a move survives a crash when it is ${step}`, slow(), async (context) => {
    const { root, platform, copies, ...steps } = await setUp(context, () => args);
    const url = join(root, 'store');
    await steps.underWrites(() => steps.pausedMove(step, url));
    await platform.killEverything();
    rmSync(join(root, 'pause'));
    if (step === 'held') await assert.rejects(platform.start(['--object-store', url]), /belongs to another platform/);
    await steps.restart();
    // Nothing wakes the branch, whose last commits may not have left its compute.
    if (step === 'held') await platform.cli(['object-store', 'move', url]);
    else await waitUntil(() => isUploaded(copies), 'the store is current');
    assert.equal(existsSync(join(platform.dataDir, 'object-store')), false);
    await (await steps.recover(url)).cli(['scrub']);
  });
}

test('a move outlasts its services, keeps the backups, and retires a directory', slow(), async (context) => {
  const args = (root: string) => ['--object-store', join(root, 'old'), '--no-encrypt', '--backup-to', join(root, 'b')];
  const { root, platform, copies, ...steps } = await setUp(context, args);
  const url = join(root, 'store');
  assert.match(await failure(platform.cli(['object-store', 'move', join(root, 'b/store')])), /separate directory/);
  await steps.underWrites(async () => {
    const { resume } = await steps.pausedMove('held', url);
    const services = platform.descendants().filter(({ command }) => / (pageserver|safekeeper \d)$/.test(command));
    assert.equal(services.length, 2);
    for (const { pid } of services) process.kill(pid, 'SIGKILL');
    resume();
    await waitUntil(() => !existsSync(join(root, 'old/platform')), 'the move ends', TIMEOUT_MS);
  });
  await platform.cli(['scrub']);
  await platform.stop();
  await assert.rejects(platform.start(['--object-store', join(root, 'old')]), /does not have the contents of/);
  await steps.restart();
  const backups = async () => (await copies()).copies.find(({ kind }) => kind === 'scheduled_backup')!;
  await waitUntil(async () => (await backups()).problem === undefined, 'the backups continue', TIMEOUT_MS);
  await steps.recover(url);
});

test('a move uses new credentials, under a bulk load and beside follows', slow(noMinio), async (context) => {
  const minio = await startMinio();
  context.after(() => minio.stop());
  await using source = await FollowedSource.create();
  await using files = await mkdtempDisposable(join(tmpdir(), 'strata-credentials-'));
  const env = { AWS_SHARED_CREDENTIALS_FILE: join(files.path, 'credentials'), AWS_EC2_METADATA_DISABLED: 'true' };
  const { root, platform, copies, ...steps } = await setUp(context, () => [], env);
  const url = `s3://${minio.bucket}/data?endpoint=${minio.endpoint}`;
  await source.sql('CREATE TABLE orders (id serial PRIMARY KEY)');
  const follows: Follow[] = [];
  for (const method of FOLLOW_METHODS) {
    const args = ['--from', source.url(), '--name', method, '--method', method, '--accept-unlimited-wal'];
    follows.push(await platform.cliJson(['follow', '--yes', ...args]));
  }
  const areFollowed = async (on: TestPlatform): Promise<void> => {
    await source.sql('INSERT INTO orders DEFAULT VALUES');
    const lsn = await source.sql('SELECT pg_current_wal_lsn()');
    for (const follow of follows) await new FollowedProject(on, follow).applied(lsn);
  };
  await platform.cli(['backup', join(root, 'backup'), '--accept-unsaved-key']);
  assert.match(await failure(platform.cli(['object-store', 'move', url])), /~\/\.aws\/credentials of the user/);
  const { accessKeyId, secretAccessKey } = minio.credentials;
  const profile = `[default]\naws_access_key_id=${accessKeyId}\naws_secret_access_key=${secretAccessKey}\n`;
  writeFileSync(env.AWS_SHARED_CREDENTIALS_FILE, profile);

  await platform.psql('CREATE TABLE bulk AS SELECT n, md5(n::text) FROM generate_series(1, 500000) n');
  const load = 'INSERT INTO bulk SELECT n, md5(n::text) FROM generate_series(1, 1000000) n';
  await steps.underWrites(() => Promise.all([platform.psql(load), platform.cli(['object-store', 'move', url])]));
  await areFollowed(platform);
  await waitUntil(() => isUploaded(copies), 'the bucket is current', TIMEOUT_MS);
  minio.signal('SIGSTOP');
  const { stdout } = await platform.cli(['status']).finally(() => minio.signal('SIGCONT'));
  assert.match(stdout, /object store s3:.* it is unreachable/);
  await waitUntil(() => isUploaded(copies), 'the bucket is current', TIMEOUT_MS);
  const recovered = await steps.recover(url);
  assert.equal(await recovered.psql('SELECT count(*) FROM bulk'), '1500000');
  await areFollowed(recovered);
  const key = join(platform.dataDir, 'recovery-key');
  await runCommand(['recover', '--backup', join(root, 'backup'), '--key-file', key, '--data-dir', join(root, 'b')], {
    ...process.env,
  });
});

test('drills run on a schedule, and their results are reported', slow(), async (context) => {
  const { root, platform, copies } = await setUp(context, (at) => ['--object-store', join(at, 'store')]);
  const [store, key] = [join(root, 'store'), join(root, 'key')];
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  const metrics = async () => (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
  renameSync(join(platform.dataDir, 'recovery-key'), key);
  await platform.cli(['drills', 'schedule', '1d']);
  await waitUntil(async () => (await copies()).last_recovery !== null, 'the first drill ends', TIMEOUT_MS);
  assert.match((await platform.cli(['status'])).stdout, /the last drill passed .*; drills run at an interval of 1 day/);
  assert.match(await metrics(), /^strata_drill_last_success_timestamp_seconds [1-9]/m);
  assert.equal(existsSync(join(platform.dataDir, 'drill')), false);

  renameSync(join(store, 'metadata'), join(root, 'metadata'));
  writeFileSync(join(store, 'metadata'), '');
  const drill = ['recover', '--drill', '--object-store', store, '--key-file', key];
  await failure(runCommand(drill, { ...process.env, STRATA_DATA_DIR: platform.dataDir }));
  assert.match(await failure(platform.cli(['doctor'])), /drill: the recovery drill of .* has failed/);
  assert.match(await metrics(), /^strata_drill_failing 1/m);

  renameSync(store, `${store}-away`);
  assert.match(await failure(platform.cli(['doctor'])), /object store: it is unreachable/);
  renameSync(`${store}-away`, store);
});

test('a cluster reports its copies, and its leader runs the drills', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start();
  context.after(() => cluster.destroy());
  const copies = () => cluster.api<CopyReport>('GET', '/copies');
  await cluster.cli(['drills', 'schedule', '1d']);
  await waitUntil(async () => (await copies()).last_recovery !== null, 'the drill ends', TIMEOUT_MS);
  const { stdout } = await cluster.cli(['status']);
  assert.match(stdout, /copies( +safekeeper .*\n){3} +object store s3:[^]*the last drill passed/);
  assert.match(await failure(cluster.cli(['object-store', 'move', 's3://other'])), /already has a bucket/);
});
