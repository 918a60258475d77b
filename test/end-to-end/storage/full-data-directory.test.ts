/** Tests a platform whose data directory's disk fills up. Needs root to mount a small file system. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { appendFileSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, statfsSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { OperationList } from '../../../src/api/v2/operations.ts';
import type { BranchStorage } from '../../../src/api/v2/storage.ts';
import { SqliteDatabase } from '../../../src/control/metadata/sqlite-database.ts';
import { slowIf } from '../../extent.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';

const RESERVE_FILES = 128;
const TIMEOUT_MS = 120_000;

interface Branch {
  readonly id: string;
  readonly timelineId: string;
  readonly cacheDir: string;
  readonly uri: string;
}

describeFullDisk('one safekeeper', []);
describeFullDisk('three safekeepers', QUORUM);

function describeFullDisk(title: string, args: readonly string[]): void {
  const skip = !canMount() && 'no file system can be mounted here';
  let disk: string;
  let ballast: string;
  let platform: TestPlatform;
  let project: string;

  const health = async (): Promise<string> => {
    const response = await fetch(`http://127.0.0.1:${platform.httpPort}/health`);
    return `${response.status} ${((await response.json()) as { status: string }).status}`;
  };
  const get = async <T>(path: string): Promise<T> => (await platform.api('GET', path)).body as T;
  const storage = async () => (await get<{ branches: BranchStorage[] }>(`${project}/storage`)).branches;
  const reserveFiles = (): number => readdirSync(join(platform.dataDir, 'reserve')).length;

  /** Fills the disk, leaving `leftBytes` free. */
  const fill = (leftBytes = 0): void => {
    mkdirSync(ballast, { recursive: true });
    const file = join(ballast, String(readdirSync(ballast).length));
    // The allocation fails if the platform uses more space meanwhile than the margin allows.
    for (let marginBytes = 2 ** 20; ; marginBytes *= 2) {
      const { bavail, bsize } = statfsSync(disk);
      const length = bavail * bsize - Math.max(leftBytes, marginBytes);
      if (length <= 0 || spawnSync('fallocate', ['-l', String(length), file]).status === 0) break;
    }
    if (leftBytes === 0) untilFull(() => appendFileSync(join(ballast, '0'), Buffer.alloc(4096)));
  };
  const free = async (): Promise<void> => {
    rmSync(ballast, { recursive: true });
    await waitUntil(async () => (await health()) === '200 ready', 'the platform is ready');
    await waitUntil(() => reserveFiles() === RESERVE_FILES, 'the reserve is complete', TIMEOUT_MS);
  };
  const createBranch = async (name: string): Promise<Branch> => {
    const request = { branch: { name }, endpoints: [{ type: 'read_write' }] };
    const { branch, endpoints, connection_uris } = (await platform.api('POST', `${project}/branches`, request))
      .body as {
      branch: { id: string; timeline_id: string };
      endpoints: [{ id: string }];
      connection_uris: [{ connection_uri: string }];
    };
    const cacheDir = join(platform.dataDir, 'computes', endpoints[0].id);
    return { id: branch.id, timelineId: branch.timeline_id, cacheDir, uri: connection_uris[0].connection_uri };
  };
  const deletePermanently = async ({ id, timelineId, cacheDir }: Branch): Promise<void> => {
    assert.equal((await platform.api('DELETE', `${project}/branches/${id}?hard_delete=true`)).status, 200);
    const isKnown = async () => JSON.stringify(await get('/timelines')).includes(timelineId);
    await waitUntil(async () => !(await isKnown()), 'the timeline is deleted', TIMEOUT_MS);
    assert.equal(existsSync(cacheDir), false);
  };

  describe(`a platform with ${title} survives a full disk`, slowIf(args === QUORUM, skip), () => {
    before(async () => {
      disk = mount();
      ballast = join(disk, 'ballast');
      platform = await TestPlatform.start({
        dataDir: join(disk, 'data'),
        args,
        env: { STRATA_TEST_RECLAIM_MS: '3000' },
      });
      project = `/projects/${(await get<{ projects: [{ id: string }] }>('/projects')).projects[0].id}`;
      await platform.psql('CREATE TABLE t (i int); INSERT INTO t VALUES (1)');
      await platform.psql('CREATE DATABASE unused STRATEGY file_copy');
      await waitUntil(() => reserveFiles() === RESERVE_FILES, 'the reserve is complete', TIMEOUT_MS);
    });
    after(async () => {
      await platform?.destroy();
      unmount(disk);
    });

    test('compute caches count as disk usage, and are removed when no branch owns them', async () => {
      const branch = await createBranch('cached');
      await platform.psql('SELECT * FROM t', branch.uri);
      assert((await storage()).find(({ name }) => name === 'cached')!.compute_cache_size > 100_000);
      const orphan = join(platform.dataDir, 'computes', 'ep-of-nobody');
      const orphanLog = join(platform.dataDir, 'logs', 'ep-of-nobody.log');
      mkdirSync(join(orphan, 'instance-1-1'), { recursive: true });
      appendFileSync(orphanLog, 'line\n');
      await platform.api('DELETE', `${project}/branches/${branch.id}`);
      const isAnyLeft = () => [branch.cacheDir, orphan, orphanLog].some((path) => existsSync(path));
      await waitUntil(() => !isAnyLeft(), 'the files are removed', TIMEOUT_MS);
      assert.equal((await storage()).find(({ name }) => name === 'cached')!.compute_cache_size, 0);
      await platform.api('POST', `${project}/branches/${branch.id}/recover`);
      assert.equal(await platform.psql('SELECT * FROM t', branch.uri), '1');
      await deletePermanently(branch);
    });

    test('resetting a branch deletes its compute cache, and the storage report labels snapshots', async () => {
      const branch = await createBranch('reset');
      const path = `${project}/branches/${branch.id}`;
      await platform.psql('SELECT * FROM t', branch.uri);
      const { parent_id: parentId } = (await get<{ branch: { parent_id: string } }>(path)).branch;
      assert.equal((await platform.api('POST', `${path}/restore`, { source_branch_id: parentId })).status, 200);
      await waitUntil(() => readdirSync(branch.cacheDir).length === 0, 'the cache is removed', TIMEOUT_MS);
      await platform.api('POST', `${project}/branches/${parentId}/snapshot?name=before`);
      const snapshot = (await storage()).find(({ kind }) => kind === 'snapshot');
      assert.equal(snapshot?.label, 'snapshot before');
      const { operations } = await get<OperationList>(`${project}/operations`);
      const labels = new Set(operations.map((operation) => operation.branch_label));
      assert(labels.has('snapshot before') && labels.has('cached'), JSON.stringify([...labels]));
    });

    test('a nearly full disk rejects writes with 53100, and serves reads and DROP', async () => {
      await platform.psql('CREATE TABLE dropped (i int); CREATE TABLE emptied (i int PRIMARY KEY)');
      const open = await platform.connect();
      await open.query('BEGIN; INSERT INTO t VALUES (-1)');
      const { blocks, bsize } = statfsSync(disk);
      fill(Math.round(blocks * bsize * 0.085));
      assert.equal(await health(), '503 disk-full');
      for (const sql of ['UPDATE t SET i = 2', 'CREATE ROLE r', 'SELECT * INTO big FROM generate_series(1, 100000000)'])
        await assert.rejects(platform.psql(sql), { code: '53100' }, sql);
      await assert.rejects(open.query('COMMIT'), { code: '53100' });
      await open.end();
      assert.equal(await platform.psql('DROP TABLE dropped; TRUNCATE emptied; SELECT * FROM t'), '1');
      // On a nearly full disk, DROP DATABASE must succeed or be rejected before it starts. It removes the files before
      // it commits, so a failure halfway could not be rolled back.
      fill(Math.round(blocks * bsize * 0.03));
      await assert.rejects(platform.psql('DROP DATABASE unused'), { code: '53100' });
      await free();
      assert.equal(await platform.psql("SELECT datconnlimit FROM pg_database WHERE datname = 'unused'"), '-1');
      fill(Math.round(blocks * bsize * 0.085));
      await platform.psql('DROP DATABASE unused');
      await free();
    });

    test('status, doctor and deletions work on a completely full disk, and no commit is lost', async () => {
      const [written, idle] = [await createBranch('written'), await createBranch('idle')];
      await platform.psql('INSERT INTO t VALUES (2)');
      await platform.psql('INSERT INTO t SELECT generate_series(1, 1000)', written.uri);
      fill();
      assert.equal(await health(), '503 disk-full');
      await assert.rejects(platform.psql('INSERT INTO t VALUES (-1)'), { code: '53100' });
      await assert.rejects(platform.psql('SELECT', idle.uri), { code: '53100' });
      assert.equal((await platform.api('POST', `${project}/branches`, {})).status, 507);
      assert.match((await platform.cli(['status'])).stdout, /^state +the disk is full[^]*^projects +1$/m);
      assert.match(JSON.stringify(await get('/doctor')), /the disk is full .* writes are rejected/);
      assert.match(JSON.stringify(await get('/doctor/blockers')), /the disk is full .* writes are rejected/);
      await deletePermanently(written);
      fill();
      assert.equal(await platform.stop(), 0);
      fill();
      await platform.start();
      fill();
      assert.equal(await health(), '503 disk-full');
      await deletePermanently(idle);
      await free();
      assert.equal(await platform.psql('INSERT INTO t VALUES (3); SELECT * FROM t ORDER BY i'), '1\n2\n3');
    });

    test('a metadata transaction that finds the disk full is retried after space is freed', () => {
      const database = new SqliteDatabase(join(disk, 'other.db'));
      database.migrate(['CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)']);
      fill();
      database.onFullDisk(() => (rmSync(ballast, { recursive: true }), true));
      database.begin();
      database.get('INSERT INTO t VALUES (1, NULL) RETURNING id', []);
      database.run('INSERT INTO t VALUES (2, zeroblob(1000000))', []);
      database.commit();
      assert.equal(existsSync(ballast), false);
      assert.equal(database.all('SELECT id FROM t', []).length, 2);
      database.close();
    });

    test('a branch can be deleted when no inode is free', async () => {
      const branch = await createBranch('inodes');
      mkdirSync(ballast);
      untilFull((index) => appendFileSync(join(ballast, String(index)), ''));
      assert.equal(await health(), '503 disk-full');
      await assert.rejects(platform.psql('INSERT INTO t VALUES (-1)'), { code: '53100' });
      await deletePermanently(branch);
      await free();
      assert.equal(await platform.psql('INSERT INTO t VALUES (4); SELECT count(*) FROM t'), '4');
    });
  });
}

function mount(): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-full-'));
  const options = 'size=400m,nr_inodes=4000,mode=755';
  try {
    execFileSync('mount', ['-t', 'tmpfs', '-o', options, 'tmpfs', directory], { stdio: 'pipe' });
    return directory;
  } catch (error) {
    rmSync(directory, { recursive: true });
    throw error;
  }
}

function unmount(directory: string): void {
  execFileSync('umount', ['--lazy', directory]);
  rmSync(directory, { recursive: true });
}

function canMount(): boolean {
  try {
    unmount(mount());
    return true;
  } catch {
    return false;
  }
}

function untilFull(write: (index: number) => void): void {
  assert.throws(
    () => {
      for (let index = 0; ; index++) write(index);
    },
    { code: 'ENOSPC' },
  );
}
