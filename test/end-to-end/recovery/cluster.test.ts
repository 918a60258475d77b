/** Tests the loss of all hosts of a cluster together with its metadata database. The tests depend on their order. */
import assert from 'node:assert/strict';
import { chmodSync, cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import type { ListedBackup } from '../../../src/api/recovery/tools.ts';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { noMinio } from '../../clients/programs.ts';
import { scaled, slow } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { TestPlatform, unusedPort, waitUntil } from '../../harness/platform.ts';

const NOTES = `SELECT string_agg(note, ',' ORDER BY note) FROM notes`;

void describe('a cluster is recovered from its bucket alone', { skip: noMinio }, () => {
  let root: string;
  let lost: TestCluster;
  let cluster: TestCluster;
  let password: string;
  let doomedId: string;
  const keyArgs = () => ['--key-file', join(root, 'key')];
  const backupUrl = () => lost.objectStoreUrl().replace('/cluster', '/backups');
  const recover = (...args: string[]) =>
    runCommand(['recover', ...args], { ...process.env, ...lost.objectStoreCredentials });

  before(async () => {
    root = mkdtempSync(join(tmpdir(), 'strata-test-recovery-'));
    chmodSync(root, 0o711);
    lost = await TestCluster.start();
    cpSync(join(lost.hosts.get('control').realDataDir, 'recovery-key'), join(root, 'key'));
    const main = await lost.connectionString();
    password = new URL(main).password;
    await lost.sql(main, `CREATE TABLE notes AS SELECT 'a' AS note`);
    await lost.cli(['branches', 'create', 'dev']);
    await lost.sql(await lost.connectionString('dev'), `INSERT INTO notes VALUES ('dev')`);
    await lost.cli(['branches', 'create', 'doomed']);
    const branches = JSON.parse((await lost.cli(['branches', 'list', '-o', 'json'])).stdout) as Branch[];
    const { id, project_id: project } = branches.find(({ name }) => name === 'doomed')!;
    doomedId = (await lost.api<{ timeline_id: string }>('GET', `/projects/${project}/branches/${id}/point`))
      .timeline_id;
    const onAllHosts = (work: (name: string) => Promise<void>) => Promise.all(Array.from(lost.processes.keys(), work));
    // This commit must reach the bucket after a crash of all hosts, although nothing wakes its branch.
    await lost.sql(main, `INSERT INTO notes VALUES ('b')`);
    await onAllHosts((name) => lost.kill(name));
    await onAllHosts((name) => lost.start(name));
    const writtenMs = Date.now();
    const isUploaded = async (): Promise<boolean> => {
      const ageMs = Date.now() - writtenMs;
      const status = await lost.api<{ object_store: { upload_delay_seconds: number } }>('GET', '/object_store');
      return (status.object_store.upload_delay_seconds + 5) * 1000 < ageMs;
    };
    await waitUntil(isUploaded, 'the bucket has the commits', 60_000);
    await onAllHosts((name) => lost.kill(name));
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster?.logs());
  });
  after(async () => {
    await cluster?.destroy();
    await lost?.destroy();
    rmSync(root, { recursive: true, force: true });
  });

  async function setUp(empty: TestCluster): Promise<void> {
    const run = async (state: string, expected: RegExp): Promise<void> => {
      const args = [
        'cluster',
        'recover',
        '--accept-takeover',
        '--accept-loss',
        '--object-store',
        lost.objectStoreUrl(),
        ...keyArgs(),
      ];
      const command = empty.spawn('control', args, { STRATA_STATE: state });
      await command.exited;
      assert.match(command.output, expected);
    };
    await run(lost.metadataUrl, /the metadata database is not empty/);
    // This role cannot create tables, so the command fails after it has taken over the bucket.
    await empty.sql(empty.metadataUrl, 'CREATE ROLE weak LOGIN');
    await run(empty.metadataUrl.replace('postgres@', 'weak@'), /taking over[^]*permission denied/);
    await run(empty.metadataUrl, /first +dev[^]*next step/);
    await run(empty.metadataUrl, /already holds an initialized cluster/);
  }

  test('one machine runs a drill on the bucket of a cluster', slow(), async () => {
    const { stdout } = await recover('--drill', '--object-store', lost.objectStoreUrl(), ...keyArgs());
    assert.match(stdout, /first +dev .* ok, 1 table[^]*the drill has passed/);
  });

  test(
    'new hosts have the commits, passwords and keys, although the index of one branch is corrupt',
    scaled(),
    async () => {
      Object.assign(process.env, lost.objectStoreCredentials);
      const store = await openObjectStore(lost.objectStoreUrl());
      const index = (await store.list('indexes/')).objects.findLast(({ name }) => name.includes(doomedId))!;
      await store.put(index.name, Buffer.from('corrupt'));
      const env = { ...(lost.objectStoreCredentials as Record<string, string>), STRATA_BACKUP_TO: backupUrl() };
      cluster = await TestCluster.start({ setUp, env });
      const main = await cluster.connectionString();
      assert.deepEqual(
        [cluster.apiKey, cluster.clientCa, new URL(main).password],
        [lost.apiKey, lost.clientCa, password],
      );
      assert.equal(await cluster.sql(main, NOTES), 'a,b');
      assert.equal(
        await cluster.sql(await cluster.connectionString('dev'), `INSERT INTO notes VALUES ('e'); ${NOTES}`),
        'a,dev,e',
      );
      await cluster.cli(['branches', 'delete', 'doomed', '--now', '--yes']);
      await cluster.cli(['projects', 'create', '--name', 'second']);
      await cluster.cli(['scrub']);
    },
  );

  test('the leader writes scheduled backups to a bucket, from which one machine starts', slow(), async () => {
    const list = async () =>
      JSON.parse((await recover('--backup', backupUrl(), '--list', '-o', 'json')).stdout) as ListedBackup[];
    await waitUntil(async () => (await list().catch(() => [])).length > 0, 'a backup exists');
    const dataDir = join(root, 'restored');
    await recover('--backup', backupUrl(), '--data-dir', dataDir, ...keyArgs());
    const platform = await TestPlatform.start({ dataDir });
    try {
      const { stdout } = await platform.cli(['connection-string', '--project', 'first']);
      assert.equal(await platform.psql(NOTES, stdout.trim()), 'a,b');
    } finally {
      await platform.destroy();
    }
  });

  test(
    'a recovery with --host needs a confirmation while the cluster runs, and starts the roles',
    slow(),
    async (context) => {
      await cluster.sql(cluster.metadataUrl, 'CREATE DATABASE next');
      const host = ['--host', cluster.hosts.get('next').address, '--foreground', '--roles', 'control'];
      const args = ['cluster', 'recover', '--object-store', lost.objectStoreUrl(), ...keyArgs(), ...host];
      const env = {
        STRATA_STATE: cluster.metadataUrl.replace(/postgres$/, 'next'),
        STRATA_HTTP_PORT: String(await unusedPort()),
      };
      const unconfirmed = cluster.spawn('next', args, env);
      context.after(() => unconfirmed.child.kill());
      await unconfirmed.exited;
      assert.match(unconfirmed.output, /is in use/);
      const confirmed = cluster.spawn('next', [...args, '--accept-takeover'], env);
      context.after(() => confirmed.child.kill() && confirmed.exited);
      await confirmed.printed(/second +main[^]*cluster join/);
    },
  );
});
