/** Tests creating branches at the head, at an LSN and at a time. Each branch is writable and isolated. */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { readCacheUse, readPageMap, relationBytes } from '../../../src/compute/pgdata/page-map.ts';
import { baseDirectoryOf } from '../compute/base-directories.ts';
import { executable } from '../../harness/cli.ts';
import { TestPlatform } from '../../harness/platform.ts';

describe('branches can be created at any point in history, and are isolated', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start();
  });
  after(async () => {
    await platform.destroy();
  });

  async function connectionString(branch: string): Promise<string> {
    return (await platform.cli(['connection-string', branch])).stdout.trim();
  }

  test('branches at an LSN and a time before a DELETE have the rows, and the parent does not', async () => {
    await platform.psql('CREATE TABLE orders (id int PRIMARY KEY, note text)');
    await platform.psql("INSERT INTO orders SELECT i, 'order ' || i FROM generate_series(1, 1000) AS i");
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await sleep(20);
    const time = await platform.psql(
      `SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')`,
    );
    await sleep(20);
    await platform.psql('DELETE FROM orders');

    await platform.cli(['branches', 'create', '--name', 'at-lsn', '--at', lsn]);
    await platform.cli(['branches', 'create', '--name', 'at-time', '--at', time]);
    for (const branch of ['at-lsn', 'at-time']) {
      assert.equal(
        await platform.psql('SELECT count(*), sum(id) FROM orders', await connectionString(branch)),
        '1000|500500',
        branch,
      );
    }
    assert.equal(await platform.psql('SELECT count(*) FROM orders'), '0');
  });

  test('a branch from a spare has only its own rows and password', async () => {
    await platform.psql('CREATE TABLE series WITH (autovacuum_enabled = off) AS SELECT 0 AS n');
    const { projects } = (await platform.api('GET', '/projects')).body as { projects: [{ id: string }] };
    type Created = {
      endpoints: [{ id: string; current_state: string }];
      connection_uris: [{ connection_uri: string }];
    };
    const create = async () =>
      (await platform.api('POST', `/projects/${projects[0].id}/branches`, { endpoints: [{ type: 'read_write' }] }))
        .body as Created;
    const parentPassword = new URL(platform.connectionString).password;
    // The parent's background processes can write WAL, which begins a new series.
    for (let count = 1, isSpare = false; !isSpare; count++) {
      assert(count < 12, 'a branch comes from a spare');
      const { endpoints, connection_uris: uris } = await create();
      const uri = uris[0].connection_uri;
      isSpare = endpoints[0].current_state === 'active';
      await platform.psql(`INSERT INTO series VALUES (${count})`, uri);
      assert.equal(await platform.psql('SELECT count(*), sum(n) FROM series', uri), `2|${count}`);
      const inherited = Object.assign(new URL(uri), { password: parentPassword }).href;
      await assert.rejects(platform.psql('SELECT 1', inherited), /password authentication failed/);
      if (!isSpare) continue;
      await platform.cli(['endpoints', 'suspend', endpoints[0].id]);
      assert.equal(await platform.psql('SELECT sum(n) FROM series', uri), String(count));
    }
    await platform.psql('INSERT INTO series VALUES (100)');
    const { connection_uris: uris } = await create();
    assert.equal(await platform.psql('SELECT sum(n) FROM series', uris[0].connection_uri), '100');
  });

  test('sibling branches share cached pages, and keep working when that cache is deleted', async () => {
    await platform.psql(`CREATE TABLE shared WITH (autovacuum_enabled = off) AS
      SELECT n, repeat('x', 500) AS pad FROM generate_series(1, 30000) n`); // 2,000 pages without hint bits
    const sums = 'SELECT count(*), sum(n) FROM shared';
    const readOn = async (name: string) => {
      const before = new Set(platform.postmasters().map(({ pid }) => pid));
      await platform.cli(['branches', 'create', '--name', name]);
      const uri = await connectionString(name);
      const found = await platform.psql(sums, uri);
      await platform.psql('CHECKPOINT', uri);
      const { dataDir } = platform.postmasters().find(({ pid }) => !before.has(pid))!;
      return { uri, found, dataDir, pageMap: join(dirname(dataDir), 'pages.map') };
    };
    const first = await readOn('first-reader');
    await platform.psql('UPDATE shared SET n = 0 WHERE n = 7');
    const second = await readOn('second-reader');
    assert.deepEqual([first.found, second.found], ['30000|450015000', '30000|450014993']);
    await platform.psql('UPDATE shared SET n = 0 WHERE n = 20000', second.uri);
    assert.equal(await platform.psql(sums, first.uri), first.found);

    // Suspending the compute makes every backend publish its statistics counters.
    await platform.cli(['endpoints', 'suspend', 'second-reader']);
    const { baseId } = readPageMap(second.pageMap);
    assert.equal(baseId, readPageMap(first.pageMap).baseId, platform.logs());
    const { hits, misses } = readCacheUse(second.pageMap)!;
    const unshared = relationBytes(first.dataDir);
    assert(hits > 2000 && misses < 100, `${hits} hits, ${misses} misses; the first branch has ${unshared} bytes`);
    assert(relationBytes(second.dataDir) < 1024 ** 2, `${relationBytes(second.dataDir)} bytes`);

    rmSync(baseDirectoryOf(join(second.dataDir, '../../..'), baseId!), { recursive: true });
    assert.equal(await platform.psql(sums, second.uri), '30000|449994993');
    assert(
      platform.postmasters().some(({ dataDir }) => dataDir === second.dataDir),
      'the kept cache is used',
    );
    assert.equal(await platform.psql(sums, first.uri), first.found);
    for (const name of ['first-reader', 'second-reader'])
      await platform.cli(['branches', 'delete', '--yes', name, '--now']);
  });

  test('psql --at reads a past state with the real psql, and deletes its temporary branch after SIGTERM', async () => {
    await platform.psql('CREATE TABLE moments AS SELECT 1 AS n');
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await platform.psql('UPDATE moments SET n = 2');
    const branches = async (): Promise<number> => (await platform.cliJson<unknown[]>(['branches', 'list'])).length;
    const before = await branches();
    const then = ['psql', '--at', lsn, '--'];
    const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir };
    const waiting = spawn(executable, [...then, '-Atc', 'SELECT n FROM moments', '-c', 'SELECT pg_sleep(60)'], { env });
    const [row] = (await once(waiting.stdout, 'data')) as [Buffer];
    assert.equal(row.toString(), '1\n');
    waiting.kill('SIGTERM');
    await once(waiting, 'exit');
    assert.equal(await branches(), before);
  });

  test('a branch of the head, and a branch of that branch, are writable and isolated', async () => {
    await platform.psql('CREATE TABLE notes (n int); INSERT INTO notes VALUES (1)');
    await platform.cli(['branches', 'create', '--name', 'dev']);
    const dev = await connectionString('dev');
    await platform.psql('INSERT INTO notes VALUES (2)', dev);
    await platform.cli(['branches', 'create', '--name', 'dev-of-dev', '--parent', 'dev']);
    const deeper = await connectionString('dev-of-dev');
    await platform.psql('INSERT INTO notes VALUES (3)', deeper);
    await platform.psql('UPDATE notes SET n = 100');
    assert.equal(await platform.psql('SELECT array_agg(n ORDER BY n) FROM notes'), '{100}');
    assert.equal(await platform.psql('SELECT array_agg(n ORDER BY n) FROM notes', dev), '{1,2}');
    assert.equal(await platform.psql('SELECT array_agg(n ORDER BY n) FROM notes', deeper), '{1,2,3}');
  });

  test('a branch of a busy parent has every commit acknowledged before its creation', async () => {
    await platform.psql('CREATE TABLE busy (n int); CREATE TABLE noise (n int)');
    const [done, writer] = [new AbortController(), await platform.connect()];
    const write = async (): Promise<void> => {
      while (!done.signal.aborted) await writer.query('INSERT INTO noise VALUES (1); SELECT pg_sleep(0.002)');
    };
    const check = async (): Promise<void> => {
      for (let n = 1; n <= 3; n++) {
        await platform.psql(`INSERT INTO busy VALUES (${n})`);
        await platform.cli(['branches', 'create', '--name', `busy-${n}`]);
        assert.equal(await platform.psql('SELECT count(*) FROM busy', await connectionString(`busy-${n}`)), String(n));
      }
    };
    await Promise.all([write(), check().finally(() => done.abort())]).finally(() => writer.end());
  });

  test('an out-of-range LSN or time is rejected with its value in the error', async () => {
    await assert.rejects(platform.cli(['branches', 'create', '--at', 'FFFF/0']), /FFFF\/0/);
    await assert.rejects(platform.cli(['branches', 'create', '--at', '0/1']), /0\/1/);
    await assert.rejects(platform.cli(['branches', 'create', '--at', 'yesterday']), /yesterday/);
  });

  test('bash completes branch names, with quoting where needed', async () => {
    await platform.cli(['branches', 'create', '--name', "it's new"]);
    const { stdout } = await promisify(execFile)(
      'bash',
      [
        '-c',
        'source <("$0" completion bash); COMP_WORDS=("$0" psql it); COMP_CWORD=2; _strata; echo "$COMPREPLY"',
        executable,
      ],
      { env: { ...process.env, STRATA_DATA_DIR: platform.dataDir } },
    );
    assert.equal(stdout, "it\\'s\\ new\n");
  });

  test('a leaf branch can be deleted, but not a parent or the default branch', async () => {
    await assert.rejects(platform.cli(['branches', 'delete', '--yes', 'dev']), /child/i);
    await assert.rejects(platform.cli(['branches', 'delete', '--yes', 'main']), /default|main/i);
    await platform.cli(['branches', 'delete', '--yes', 'dev-of-dev']);
    const names = (await platform.cliJson<{ name: string }[]>(['branches', 'list'])).map((branch) => branch.name);
    assert(!names.includes('dev-of-dev'));
    assert(names.includes('dev'));
  });
});
