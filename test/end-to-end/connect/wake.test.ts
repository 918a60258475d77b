/**
 * Tests waking an endpoint. A wake starts Postgres on the kept cache early, before the proposer's election has
 * determined where the branch's WAL ends. The wake must therefore detect afterwards if that cache was outdated.
 */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { BASE_HEADER_BYTES } from '../../../src/compute/pgdata/base-files.ts';
import { LocalPages, readPageMap } from '../../../src/compute/pgdata/page-map.ts';
import { parseRelationPath } from '../../../src/postgres/relation.ts';
import { baseDirectoryOf } from '../compute/base-directories.ts';
import { isAlive, kill, NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

suite('a wake reuses the kept cache if it is valid, and otherwise prefetches pages', () => {
  let platform: TestPlatform;
  let cacheDir: string;
  let endpointId: string;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'], env: NO_BORROWING });
    await platform.psql('CREATE TABLE kept AS SELECT generate_series(1, 1000) AS n');
    cacheDir = dirname(dirname(platform.postmasters()[0]?.dataDir ?? ''));
    endpointId = basename(cacheDir);
  });
  after(() => platform.destroy());

  /** Returns whether each compute start so far reused the kept cache, oldest first. */
  function starts(): boolean[] {
    return readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8')
      .split('\n')
      .filter((line) => line.includes('compute is up'))
      .map((line) => (JSON.parse(line) as { isKept: boolean }).isKept);
  }

  const suspend = () => platform.cli(['endpoints', 'suspend', endpointId]);
  const rows = () => platform.psql('SELECT count(*), sum(n) FROM kept');

  async function untilFetched(dataDir: string, path: string, pages: number): Promise<void> {
    const instanceDir = dirname(dataDir);
    const file = parseRelationPath(path)!;
    const { baseId, entries } = readPageMap(join(instanceDir, 'pages.map'));
    const { basePage } = entries.find(({ db, rel, fork }) => db === file.db && rel === file.rel && fork === 0)!;
    const baseStates = join(baseDirectoryOf(dirname(cacheDir), baseId!), 'states');
    const isHere = (block: number): boolean =>
      readFileSync(baseStates)[BASE_HEADER_BYTES + basePage + block]! > 0 ||
      !new LocalPages(join(instanceDir, 'pages.map')).isAbsent(file, block);
    await waitUntil(() => isHere(0) && isHere(pages - 1), 'the pages of the table are here');
  }

  test('endpoints start --timing reports the duration of each phase', async () => {
    await suspend();
    const { stderr } = await platform.cli(['endpoints', 'start', endpointId, '--timing']);
    assert.match(stderr, /^started in [\d.]+ ms; phases .*: .*\bpostgres [\d.]+/);
  });

  test('a wake reuses the kept cache after a clean suspend', async () => {
    await suspend();
    assert.equal(await rows(), '1000|500500');
    assert.equal(starts().at(-1), true);
  });

  test('a wake reuses the relcache init file, and sees catalog rewrites around a suspend', async () => {
    const initFile = join(platform.postmasters()[0]!.dataDir, 'global', 'pg_internal.init');
    const change = async (table: string): Promise<void> => {
      const admin = await platform.connectAdmin(endpointId);
      await admin.query(`VACUUM FULL ${table}`).finally(() => admin.end());
    };
    const { mtimeMs } = statSync(initFile);
    await suspend();
    await rows();
    assert.equal(statSync(initFile).mtimeMs, mtimeMs);
    // Rewrite a catalog. That changes its file number in pg_class, so the relcache init file becomes outdated.
    await change('pg_opclass');
    await suspend();
    assert.equal(await rows(), '1000|500500');
    await change('pg_opclass');
    await change('pg_authid');
    await platform.psql('CREATE INDEX ON kept (n)');
    assert.notEqual(statSync(initFile).mtimeMs, mtimeMs);
    assert.equal(starts().at(-1), true);
  });

  test('a wake without a cache restores pg_internal.init only at the LSN where it was saved', async () => {
    /** Wakes the endpoint without its cache, and returns whether the init file preceded the first client. */
    const hasFileAfterColdStart = async (): Promise<boolean> => {
      rmSync(cacheDir, { recursive: true, force: true, maxRetries: 3 });
      await platform.cli(['endpoints', 'start', endpointId]);
      return existsSync(join(platform.postmasters()[0]!.dataDir, 'base', oid, 'pg_internal.init'));
    };
    const oid = await platform.psql('SELECT oid FROM pg_database WHERE datname = current_database()');
    // In the second round, pg_internal.init is unchanged, so the suspend stores only a new checksum for it.
    for (let round = 0; round < 2; round++) {
      await suspend();
      assert(await hasFileAfterColdStart());
      assert.equal(await rows(), '1000|500500');
    }
    const [{ pid }] = platform.postmasters() as [{ pid: number; dataDir: string }];
    await platform.psql('VACUUM FULL pg_opclass');
    kill(pid);
    const isSent = (): boolean => readdirSync(join(platform.dataDir, 'own-wal')).length === 0;
    await waitUntil(() => !isAlive(pid) && isSent(), 'the safekeeper has all WAL');
    await suspend();
    assert(!(await hasFileAfterColdStart()));
    await platform.psql('CREATE INDEX ON kept (n)');
  });

  test('a wake discards a kept cache with the wrong LSN, and stops the Postgres started on it', async () => {
    await platform.psql('INSERT INTO kept VALUES (1001)');
    await suspend();
    const mark = join(cacheDir, 'cache.json');
    const cache = JSON.parse(readFileSync(mark, 'utf8')) as { endLsn: number };
    writeFileSync(mark, JSON.stringify({ ...cache, endLsn: cache.endLsn - 8 }));
    assert.equal(await rows(), '1001|501501');
    assert.equal(starts().at(-1), false);
    assert.equal(platform.postmasters().length, 1);
    await platform.psql('INSERT INTO kept VALUES (1002)');
    await suspend();
    assert.equal(await rows(), '1002|502503');
    assert.equal(starts().at(-1), true);
  });

  test('a cold wake prefetches the pages that were in use before the suspend', async () => {
    await platform.psql(`CREATE TABLE used AS SELECT n, repeat('x', 500) AS pad FROM generate_series(1, 20000) AS n`);
    await platform.psql('SELECT sum(n) FROM used');
    const [path, pages] = (
      await platform.psql(`SELECT pg_relation_filepath('used'), pg_relation_size('used') / 8192`)
    ).split('|');
    await suspend();
    for (const name of readdirSync(cacheDir)) rmSync(join(cacheDir, name), { recursive: true, force: true });
    rmSync(join(dirname(cacheDir), 'bases'), { recursive: true, force: true, maxRetries: 3 });
    await platform.psql('SELECT 1');
    await untilFetched(platform.postmasters()[0]!.dataDir, path!, Number(pages));
    assert.equal(await platform.psql('SELECT count(*), sum(n), min(length(pad)) FROM used'), '20000|200010000|500');
    await platform.psql('DROP TABLE used');
  });

  test("a new branch's first wake prefetches the pages that its running parent uses", async () => {
    await platform.psql(`CREATE TABLE hot AS SELECT n, repeat('x', 500) AS pad FROM generate_series(1, 20000) AS n`);
    const [path, pages] = (
      await platform.psql(`SELECT pg_relation_filepath('hot'), pg_relation_size('hot') / 8192`)
    ).split('|');
    await platform.cli(['branches', 'create', 'child']);
    const child = (await platform.cli(['connection-string', 'child'])).stdout.trim();
    await platform.psql('SELECT 1', child);
    const { dataDir } = platform.postmasters().find((each) => !each.dataDir.startsWith(cacheDir))!;
    await untilFetched(dataDir, path!, Number(pages));
    assert.equal(await platform.psql('SELECT count(*), sum(n) FROM hot', child), '20000|200010000');
    await assert.rejects(platform.psql("LOAD 'strata: list buffers'"), { code: '42501' });
    await platform.cli(['branches', 'delete', '--yes', 'child']);
    await waitUntil(() => platform.postmasters().length === 1, 'the compute of the branch has stopped');
    await platform.psql('DROP TABLE hot');
  });

  test('a cold wake leaves the next WAL segment sparse, and can write into it', async () => {
    const write = (megabytes: number) => `SELECT pg_logical_emit_message(true, '', repeat('x', ${megabytes} << 20))`;
    const admin = await platform.connectAdmin(endpointId);
    await admin.query(`SELECT pg_switch_wal(); ${write(13)}`).finally(() => admin.end());
    await suspend();
    for (const name of readdirSync(cacheDir)) rmSync(join(cacheDir, name), { recursive: true, force: true });
    await platform.psql('SELECT 1');
    const wal = join(platform.postmasters()[0]!.dataDir, 'pg_wal');
    const segments = readdirSync(wal).filter((name) => /^[0-9A-F]{24}$/.test(name));
    assert.deepEqual([segments.length, statSync(join(wal, segments.at(-1)!)).blocks], [2, 0]);
    await platform.psql(`${write(4)}; CREATE TABLE later AS SELECT 7 AS n`);
    await platform.killEverything();
    await platform.start();
    assert.equal(await platform.psql('SELECT n FROM later'), '7');
  });

  test('a wake works with a deleted shim library', async () => {
    await suspend();
    for (const directory of [platform.dataDir, platform.runDir]) {
      for (const name of readdirSync(directory)) if (name.startsWith('strata-shim-')) rmSync(join(directory, name));
    }
    assert.equal(await rows(), '1002|502503');
  });

  test('a wake interrupted by platform shutdown leaves no Postgres running', async () => {
    await suspend();
    const safekeepers = platform.descendants().filter(({ command }) => / safekeeper \d$/.test(command));
    // Pause the safekeepers, so that the proposer's election cannot finish.
    for (const { pid } of safekeepers) process.kill(pid, 'SIGSTOP');
    const client = rows().then(
      () => 'connected',
      () => 'refused',
    );
    let stopped: Promise<number | null>;
    try {
      await waitUntil(() => platform.postmasters().length === 1, 'a Postgres is started before the election is won');
      stopped = platform.stop();
      await waitUntil(() => postgresBelow(cacheDir).length === 0, 'the Postgres of a start that was cut short is gone');
      // Check that the platform stopped Postgres on purpose, because Postgres would also die when the platform exits.
      // The paused safekeepers keep the platform from exiting.
      assert(isAlive(platform.pid), 'the platform ended it, and not by its own end');
    } finally {
      for (const { pid } of safekeepers) process.kill(pid, 'SIGCONT');
    }
    assert.equal(await client, 'refused');
    assert.equal(await stopped, 0);
    assert.deepEqual(postgresBelow(cacheDir), []);

    await platform.start();
    assert.equal(await rows(), '1002|502503');
  });
});

/** Returns the pids of the Postgres servers whose data directory is under `directory`, including orphaned ones. */
function postgresBelow(directory: string): string[] {
  return readdirSync('/proc').filter((pid) => {
    try {
      return /^\d+$/.test(pid) && readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(`-D\0${directory}/`);
    } catch {
      return false;
    }
  });
}
