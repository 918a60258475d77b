/**
 * Tests the garbage collection of history, with the pageserver's clock set eight days ahead. History must survive if it
 * is within the retention period, at a branch point, or needed by a running compute. All other history must be deleted,
 * and `strata storage` must report accurate sizes.
 */
import assert from 'node:assert/strict';
import { chmodSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { listIfExists } from '../../../src/compute/pgdata/cache.ts';
import { FaultyDisk } from '../../pageserver/faulty-disk.ts';
import { NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

const DAY_SECONDS = 24 * 3600;
const LEASE_SECONDS = 5;

interface Stored {
  readonly name: string;
  readonly logical_size: number;
  readonly history_size: number;
  readonly shared_with_parent_size: number;
  readonly freed_by_deletion_size: number;
  readonly oldest_lsn: string;
  readonly oldest_timestamp?: string;
}

describe('history is deleted after the retention period, unless it is still in use', () => {
  let scratch: string;
  let platform: TestPlatform | undefined;
  let disk: FaultyDisk | undefined;
  let firstLsn = '';
  let firstTime = '';

  before(async () => {
    scratch = mkdtempSync(join(tmpdir(), 'strata-retention-'));
    chmodSync(scratch, 0o755);
    disk = FaultyDisk.make(join(scratch, 'unused'), scratch, 'pageserver');
    if (disk === undefined) return;
    platform = await TestPlatform.start({
      env: { ...disk.environment, ...NO_BORROWING, STRATA_TEST_LEASE_SECONDS: String(LEASE_SECONDS) },
    });
  });
  after(async () => {
    await platform?.destroy();
    rmSync(scratch, { recursive: true, force: true });
  });

  const storage = (...args: string[]): Promise<readonly Stored[]> => platform!.cliJson(['storage', ...args]);
  const of = (stored: readonly Stored[], name: string): Stored => stored.find((each) => each.name === name)!;
  const connect = async (branch: string): Promise<string> =>
    (await platform!.cli(['connection-string', branch])).stdout.trim();
  const collect = async (): Promise<readonly Stored[]> => {
    let stored: readonly Stored[] = [];
    const isDone = async (): Promise<boolean> => {
      try {
        stored = await storage('--gc');
        return true;
      } catch (error) {
        assert.match(String(error), /try again in \d+ seconds/);
        return false;
      }
    };
    await waitUntil(isDone, 'it may be collected', 60_000);
    return stored;
  };

  /** Returns the total size of all layers on disk. Timelines may be deleted concurrently. */
  function bytesOnDisk(): number {
    const root = join(platform!.dataDir, 'pageserver', 'timelines');
    const directories = readdirSync(root).map((directory) => join(root, directory));
    const files = directories.flatMap((directory) => listIfExists(directory).map((name) => join(directory, name)));
    const sizeOf = (file: string): number => statSync(file, { throwIfNoEntry: false })?.size ?? 0;
    return files.filter((file) => /__[0-9A-F]{16}/.test(file)).reduce((sum, file) => sum + sizeOf(file), 0);
  }

  test('reported branch sizes add up, and deleting a branch frees the reported amount', async (context) => {
    if (platform === undefined) return context.skip('there is no C compiler');
    await platform.psql('CREATE TABLE t AS SELECT i AS id, md5(i::text) AS pad FROM generate_series(1, 40000) i');
    firstLsn = await platform.psql('SELECT pg_current_wal_lsn()');
    firstTime = await platform.psql('SELECT now()');
    await platform.cli(['branches', 'create', '--name', 'old']);
    await platform.cli(['branches', 'create', '--name', 'dev']);
    const dev = await connect('dev');
    await platform.psql('UPDATE t SET pad = reverse(pad) WHERE id <= 2000', dev);
    const size = Number(await platform.psql('SELECT sum(pg_database_size(oid)) FROM pg_database', dev));
    await platform.cli(['endpoints', 'suspend', 'dev']);
    const stored = await collect();
    const { logical_size, shared_with_parent_size, history_size, freed_by_deletion_size } = of(stored, 'dev');
    assert(Math.abs(logical_size - size) < size / 5, `${logical_size} is about what Postgres says, ${size}`);
    assert(shared_with_parent_size > logical_size * 0.8 && shared_with_parent_size < logical_size);
    assert.equal(freed_by_deletion_size, history_size);
    assert.equal(of(stored, 'main').freed_by_deletion_size, 0, 'it has children');
    const total = stored.reduce((sum, each) => sum + each.history_size, 0);
    const before = bytesOnDisk();
    assert(total <= before, `${total} of ${before} bytes on disk are the project's`);
    await platform.cli(['branches', 'delete', '--yes', 'dev', '--now']);
    await waitUntil(() => bytesOnDisk() <= before - freed_by_deletion_size, 'the bytes are gone');
    assert.equal(bytesOnDisk(), before - freed_by_deletion_size, 'no more and no less');
  });

  test("expired history is deleted, except at branch points and running computes' start LSNs", async (context) => {
    if (platform === undefined || disk === undefined) return context.skip('there is no C compiler');
    await platform.psql('UPDATE t SET pad = md5(pad)');
    await platform.psql('VACUUM t');
    for (let i = 0; i < 4; i++) {
      await platform.psql(`CREATE TABLE scrap AS SELECT md5((i * ${i})::text) FROM generate_series(1, 60000) i`);
      await platform.psql('DROP TABLE scrap');
    }
    const expected = await platform.psql('SELECT count(*), sum(hashtext(pad)) FROM t');
    const [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    const [{ id: branch }] = await platform.cliJson<[{ id: string }]>(['branches', 'list']);
    // Request the branch's head, which waits for ingest, because reported sizes count only ingested WAL.
    assert.equal((await platform.api('GET', `/projects/${project}/branches/${branch}/point`)).status, 200);
    const before = of(await collect(), 'main').history_size;

    disk.setClockAhead(8 * DAY_SECONDS);
    // Check that no history has expired yet, although the clock is now eight days ahead. The pageserver trusts such a
    // clock jump only after it has been restarted.
    assert.equal(of(await collect(), 'main').oldest_timestamp, undefined);
    const beforeKill = platform.killService('pageserver');
    await waitUntil(
      () => platform!.descendants().some(({ pid, command }) => command.endsWith('pageserver') && pid !== beforeKill),
      'the pageserver is back',
    );
    await sleep(LEASE_SECONDS * 1000);
    const main = of(await collect(), 'main');
    assert.notEqual(main.oldest_timestamp, undefined);
    assert(main.history_size < before * 0.75, `${main.history_size} of ${before} bytes are kept`);
    await assert.rejects(
      platform.cli(['branches', 'create', '--name', 'gone', '--at', firstLsn]),
      (error: Error) => error.message.includes(main.oldest_lsn) && /state of 20\d\d-/.test(error.message),
    );
    await assert.rejects(
      platform.cli(['branches', 'create', '--name', 'gone', '--at', firstTime]),
      (error: Error) =>
        error.message.includes(main.oldest_lsn) &&
        /of branch main at \S+ is no longer kept: oldest .*state of 20\d\d-/.test(error.message),
    );
    assert.doesNotMatch((await platform.cli(['history'])).stdout, /create table public\.t\b/);
    // The retention period no longer covers the LSN at which the running compute started. The compute must still be
    // able to fetch uncached pages at that LSN.
    assert.equal(await platform.psql('SELECT count(*), sum(hashtext(pad)) FROM t'), expected);
    assert.match(await platform.psql('SELECT count(*) FROM pg_proc, pg_attribute LIMIT 1'), /^\d+$/);
    assert.equal(
      await platform.psql('SELECT count(*), sum(id) FROM t WHERE md5(id::text) = pad', await connect('old')),
      '40000|800020000',
    );

    await platform.cli(['endpoints', 'suspend', 'old']);
    await platform.cli(['branches', 'delete', '--yes', 'old', '--now']);
    const cached = platform.postmasters()[0]!.dataDir;
    // Poll, because the deleted branch's timeline is removed in the background.
    await waitUntil(
      async () => of(await collect(), 'main').history_size < main.history_size,
      `less than ${main.history_size} bytes are kept without the branch`,
    );
    await platform.cli(['endpoints', 'suspend', 'main']);
    await collect();
    assert.equal(await platform.psql('SELECT count(*), sum(hashtext(pad)) FROM t'), expected, 'its cache is too old');
    assert.notEqual(platform.postmasters()[0]?.dataDir, cached);
    await platform.cli(['endpoints', 'suspend', 'main']);
    for (const computes of [join(platform.dataDir, 'computes'), join(platform.runDir, 'computes')]) {
      for (const endpoint of existsSync(computes) ? readdirSync(computes) : []) {
        const caches = readdirSync(join(computes, endpoint)).map((name) => join(computes, endpoint, name));
        for (const cache of caches) rmSync(cache, { recursive: true, force: true });
      }
    }
    assert.equal(await platform.psql('SELECT count(*), sum(hashtext(pad)) FROM t'), expected, 'from nothing');
  });

  test('replication slots keep their WAL through a suspend longer than the retention period', async (context) => {
    if (platform === undefined || disk === undefined) return context.skip('there is no C compiler');
    const [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    const [{ id: endpoint }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    await platform.cli(['projects', 'update', project, '--enable-logical-replication']);
    await waitUntil(async () => (await platform!.psql('SHOW wal_level')) === 'logical', 'the endpoint has restarted');
    const admin = await platform.connectAdmin(endpoint);
    const fillSegment = () => admin.query("SELECT pg_logical_emit_message(true, '', ''); SELECT pg_switch_wal()");
    const insertsOf = (slot: string) =>
      platform!.psql(`SELECT count(*) FILTER (WHERE get_byte(data, 0) = ascii('I'))
        FROM pg_logical_slot_get_binary_changes('${slot}', NULL, NULL, 'proto_version', '1', 'publication_names',
          'news')`);
    await platform.psql('CREATE TABLE feed (n int); CREATE PUBLICATION news FOR TABLE feed');
    await fillSegment(); // Fill a WAL segment that no replication slot needs.
    for (const slot of ['consumed', 'behind']) {
      await platform.psql(`SELECT pg_create_logical_replication_slot('${slot}', 'pgoutput')`);
    }
    // Write more segments than a safekeeper keeps on its disk.
    for (let n = 0; n < 5; n++) {
      await platform.psql(`INSERT INTO feed VALUES (${n})`);
      await fillSegment();
    }
    assert.equal(await insertsOf('consumed'), '5');
    await platform.psql('CREATE TABLE last_commit ()');
    await platform.stop();

    disk.setClockAhead(16 * DAY_SECONDS);
    await platform.start();
    const wasRemoved = () =>
      readdirSync(join(platform!.dataDir, 'logs')).some((name) =>
        readFileSync(join(platform!.dataDir, 'logs', name), 'utf8').includes('WAL that no history needs was removed'),
      );
    await waitUntil(async () => (await collect()).length > 0 && wasRemoved(), 'old WAL is removed', 120_000);
    await platform.psql('INSERT INTO feed VALUES (5)');
    assert.deepEqual([await insertsOf('consumed'), await insertsOf('behind')], ['1', '6']);
  });
});
