/**
 * Tests that corruption in a compute's cache never causes wrong query results, and is never written to storage. Covers
 * both bases (shared page caches) and the kept cache of a suspended compute.
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { appendFileSync, closeSync, globSync, openSync, readFileSync, rmSync, statSync, truncateSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { existsSync, renameSync, writeFileSync, writeSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { createLog } from '../../../src/base/log.ts';
import { migrateKeptCaches } from '../../../src/compute/migrations/kept-caches.ts';
import { CACHE_FILE, readCacheMark } from '../../../src/compute/pgdata/cache.ts';
import { controlFileOf } from '../../../src/compute/pgdata/data-directory.ts';
import { readPageMap } from '../../../src/compute/pgdata/page-map.ts';
import { SIZES_FILE, UncheckedFiles } from '../../../src/compute/pgdata/relation-sizes.ts';
import { HeldUnlogged } from '../../../src/compute/wal/held-unlogged.ts';
import { decodeControlFile } from '../../../src/postgres/control-file.ts';
import { BLOCK_SIZE } from '../../../src/postgres/page-size.ts';
import { parseRelationPath } from '../../../src/postgres/relation.ts';
import { baseDirectoryOf } from './base-directories.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const NOTES = `SELECT count(*), sum(n), sum(version), (SELECT count(*) FROM generate_series(1, 5000, 50) AS wanted
  WHERE (SELECT body FROM note WHERE n = wanted) LIKE 'needle%') FROM note WHERE n > 0`;
const SCRATCH = `SET enable_seqscan = off; SELECT count(*) FROM scratch WHERE n > 0
  UNION ALL SELECT count(*) FROM scratch WHERE place <@ box '(0,0),(9999,9999)'`;

suite("corruption in a compute's cache causes no wrong rows, and does not reach storage", () => {
  let platform: TestPlatform;
  let project: string;
  let cacheDir: string;
  let notes: string;

  before(async () => {
    const env = { STRATA_TEST_CACHE_FLUSH_MS: '80000' };
    platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'], env });
    await platform.psql(`CREATE TABLE note (n int PRIMARY KEY, version int, body text);
      INSERT INTO note SELECT n, 0, 'needle' || repeat('x', 100) FROM generate_series(1, 5000) AS n;
      CREATE UNLOGGED TABLE scratch (n int PRIMARY KEY, place point); CREATE INDEX ON scratch USING gist (place);
      CREATE SEQUENCE numbers`);
    notes = await platform.psql(NOTES);
    cacheDir = dirname(dirname(platform.postmasters()[0]!.dataDir));
    project = `/projects/${(await platform.cliJson<[{ id: string }]>(['projects', 'list']))[0].id}`;
  });
  after(() => platform.destroy());

  /** Suspends the endpoint, and returns the directory of its kept cache. */
  async function suspend(): Promise<string> {
    await platform.api('POST', `${project}/endpoints/${basename(cacheDir)}/suspend`);
    await waitUntil(() => readCacheMark(cacheDir) !== undefined, 'the cache is kept');
    return join(cacheDir, readCacheMark(cacheDir)!.instance);
  }

  async function dropCaches(): Promise<void> {
    await suspend();
    rmSync(join(cacheDir, CACHE_FILE));
    rmSync(join(cacheDir, '../bases'), { recursive: true, force: true, maxRetries: 3 });
  }

  /** Returns a relation's file path, relative to the compute's instance directory. */
  const pathOf = async (name: string) => `data/${await platform.psql(`SELECT pg_relation_filepath('${name}')`)}`;
  const runningInstance = (): string =>
    dirname(platform.postmasters().find(({ dataDir }) => dataDir.startsWith(cacheDir))!.dataDir);
  const fillScratch = () =>
    platform.psql('TRUNCATE scratch; INSERT INTO scratch SELECT n, point(n, n) FROM generate_series(1, 2000) AS n');

  async function updateNotes(): Promise<void> {
    await platform.psql('UPDATE note SET version = version + 1 WHERE n % 20 = 0');
    notes = await platform.psql(NOTES);
  }

  /**
   * Checks that corruption in the compute's cache has not reached storage. First runs a vacuum and an insert, which
   * would write such corruption to storage. Then drops the caches, and verifies the rows.
   */
  async function assertStorageIsIntact(): Promise<void> {
    await platform.psql('VACUUM note');
    await platform.psql('INSERT INTO note SELECT (SELECT min(n) FROM note) - 1 - n FROM generate_series(1, 500) AS n');
    await dropCaches();
    assert.equal(await platform.psql(NOTES), notes);
  }

  test('a corrupt page cache that branches and replicas share is replaced', async () => {
    // Make sure that the next base (shared page cache) includes the table. A new base can be up to 8 MB behind the end
    // of the WAL, so write 9 MB of WAL.
    const admin = await platform.connectAdmin(basename(cacheDir));
    await admin.query("SELECT pg_logical_emit_message(true, '', repeat('x', 9 << 20))").finally(() => admin.end());
    // A wake can create the host's shared page cache at the LSN that the pageserver has reached. Wake once first, so
    // that this LSN is after the table's creation.
    await dropCaches();
    await platform.psql('SELECT 1');
    await dropCaches();
    await platform.psql(NOTES);
    const { baseId } = readPageMap(join(await suspend(), 'pages.map'));
    const request = { branch: { name: 'reader' }, endpoints: [{ type: 'read_write' }, { type: 'read_only' }] };
    const created = (await platform.api('POST', `${project}/branches`, request)).body as {
      endpoints: { id: string }[];
    };
    const uris = [platform.connectionString];
    for (const { id } of created.endpoints) {
      uris.push((await platform.cli(['connection-string', id])).stdout.trim());
    }
    for (const uri of uris) await platform.psql('SELECT 1', uri);
    change(join(baseDirectoryOf(join(cacheDir, '..'), baseId!), 'pages'), (bytes) => {
      const first = Math.floor(bytes.indexOf('needlexxx') / BLOCK_SIZE);
      assert(first >= 0, 'the table is in the base');
      bytes.fill(0, first * BLOCK_SIZE, (first + 10) * BLOCK_SIZE);
    });
    for (const uri of uris) assert.equal(await platform.psql(NOTES, uri), notes);
    assert.match(platform.logs(), /the shared page cache has a corrupt page/);
    for (const { id } of created.endpoints) await platform.api('POST', `${project}/endpoints/${id}/suspend`);
    await assertStorageIsIntact();
  });

  test('a compute reuses a kept cache with corrupt pages, and fetches those pages again', async () => {
    await fillScratch();
    // Rewrite the table, so that the test corrupts files that have no entry in the page map.
    await platform.psql('VACUUM FULL note');
    const [table, index] = [await pathOf('note'), await pathOf('note_pkey')];
    const instance = await suspend();
    const earlier = readFileSync(join(instance, table));
    await updateNotes();
    await suspend();
    change(join(instance, table), (bytes) => {
      earlier.copy(bytes, 0, 0, 20 * BLOCK_SIZE);
      bytes.fill(0, 20 * BLOCK_SIZE, 30 * BLOCK_SIZE).copy(bytes, 30 * BLOCK_SIZE, 40 * BLOCK_SIZE, 41 * BLOCK_SIZE);
      bytes[bytes.lastIndexOf('needle')]! ^= 1;
    });
    change(join(instance, index), (bytes) => bytes.fill(0, BLOCK_SIZE));
    assert.equal(await platform.psql(NOTES), notes);
    assert.equal(await platform.psql(SCRATCH), '2000\n2000');
    assert.equal(runningInstance(), instance);
    await assertStorageIsIntact();
  });

  test('a relation file of the wrong size is repaired at its first use, even after further suspends', async () => {
    const [table, index] = [await pathOf('note'), await pathOf('note_pkey')];
    const corruptions: ((path: string) => void)[] = [
      (path) => truncateSync(path, 0),
      (path) => truncateSync(path, 3 * BLOCK_SIZE + 100),
      (path) => appendFileSync(path, readFileSync(path)),
    ];
    for (const [round, corrupt] of corruptions.entries()) {
      await updateNotes();
      const instance = await suspend();
      const { size } = statSync(join(instance, table));
      for (const path of [table, index]) corrupt(join(instance, path));
      if (round === 1) {
        await platform.psql('SELECT 1');
        await suspend();
      }
      if (round === 2) assert.equal(await platform.psql("SELECT pg_relation_size('note')"), String(size));
      assert.equal(await platform.psql(NOTES), notes, String(corrupt));
      assert.equal(runningInstance(), instance);
    }
    assert.match(platform.logs(), /relation file base\S+ is truncated in the compute's cache/);
    await assertStorageIsIntact();
  });

  test('a relation file that is lost after the wake is restored for a query and for a copy of its database', async () => {
    const asAdmin = async (sql: string): Promise<void> => {
      const admin = await platform.connectAdmin(basename(cacheDir));
      await admin.query(sql).finally(() => admin.end());
    };
    const uriOf = (name: string): string => Object.assign(new URL(platform.connectionString), { pathname: name }).href;
    const owner = await platform.psql('SELECT current_user');
    await asAdmin(`CREATE DATABASE original OWNER "${owner}"`);
    const paths: string[] = [];
    for (const name of ['queried', 'copied', 'dropped']) {
      await platform.psql(`CREATE TABLE ${name} AS SELECT generate_series(1, 1000) AS n`, uriOf('original'));
      paths.push(await platform.psql(`SELECT pg_relation_filepath('${name}')`, uriOf('original')));
    }
    const instance = await suspend();
    await platform.psql('SELECT 1');
    const unchecked = new UncheckedFiles(instance);
    for (const path of paths) {
      assert(unchecked.has(parseRelationPath(path)!), `the wake has not visited ${path}`);
      rmSync(join(instance, 'data', path));
    }
    assert.equal(await platform.psql('SELECT sum(n) FROM queried', uriOf('original')), '500500');
    await platform.psql('DROP TABLE dropped', uriOf('original'));
    await asAdmin(`CREATE DATABASE copy TEMPLATE original STRATEGY FILE_COPY OWNER "${owner}"`);
    assert.equal(await platform.psql('SELECT sum(n) FROM copied', uriOf('copy')), '500500');
    await suspend();
    await platform.psql('SELECT 1');
    for (const name of ['original', 'copy']) await asAdmin(`DROP DATABASE ${name}`);
    await suspend();
    assert.equal(await platform.psql(NOTES), notes);
    assert.equal(runningInstance(), instance);
  });

  test('a kept cache with altered files is rebuilt, and its unlogged tables keep their rows', async () => {
    await fillScratch();
    const table = await pathOf('note');
    const corruptions: ((instance: string) => void)[] = [
      (instance) => rmSync(join(instance, table)),
      (instance) => writeFileSync(join(instance, `${table}.1`), ''),
      (instance) => rmSync(join(instance, SIZES_FILE)),
      (instance) => change(join(instance, SIZES_FILE), (bytes) => bytes.fill(0, 28, 32)),
      (instance) => change(join(instance, dirname(table), 'pg_filenode.map'), (bytes) => bytes.fill(0)),
      (instance) => writeFileSync(join(instance, 'data/standby.signal'), ''),
      (instance) => change(join(instance, 'data/pg_xact/0000'), (bytes) => bytes.fill(0)),
    ];
    for (const corrupt of corruptions) {
      await updateNotes();
      const instance = await suspend();
      corrupt(instance);
      assert.equal(await platform.psql(NOTES), notes, String(corrupt));
      assert.notEqual(runningInstance(), instance, String(corrupt));
      assert.equal(await platform.psql(SCRATCH), '2000\n2000', String(corrupt));
    }
    assert.match(platform.logs(), /the kept compute cache is corrupt, and was rebuilt: check the disk/);
    await assertStorageIsIntact();
  });

  test('unlogged tables come from storage if their files in a kept cache cannot be verified', async () => {
    const corruptions: ((instance: string, scratch: string) => void)[] = [
      (instance, scratch) => truncateSync(join(instance, scratch), BLOCK_SIZE),
      (instance) => truncateSync(join(instance, 'manifest.json'), 100),
      (instance) => {
        const path = join(instance, 'pages.map');
        const { statesOffset, blocks } = readPageMap(path).entries.findLast((entry) => entry.blocks > 50)!;
        const file = openSync(path, 'r+');
        // Corrupt the page map by marking changed pages as absent.
        writeSync(file, Buffer.alloc(blocks, 4), 0, blocks, statesOffset);
        closeSync(file);
      },
    ];
    for (const corrupt of corruptions) {
      await fillScratch();
      await updateNotes();
      const scratch = await pathOf('scratch');
      corrupt(await suspend(), scratch);
      assert.equal(await platform.psql(NOTES), notes, String(corrupt));
      assert.equal(await platform.psql(SCRATCH), '2000\n2000', String(corrupt));
    }
  });

  test('reads of a corrupt unlogged table fail until it is truncated', async () => {
    await fillScratch();
    const scratch = await pathOf('scratch');
    change(join(await suspend(), scratch), (bytes) => bytes.fill(0, 0, BLOCK_SIZE));
    await assert.rejects(platform.psql('SELECT sum(place[0]) FROM scratch'), /Input\/output error/);
    await fillScratch();
    assert.equal(await platform.psql(SCRATCH), '2000\n2000');
  });

  test('a suspend does not write a corrupt sequence to storage', async () => {
    const last = Number(await platform.psql("SELECT max(nextval('numbers')) FROM generate_series(1, 100)"));
    const admin = await platform.connectAdmin(basename(cacheDir));
    await admin.query('CHECKPOINT').finally(() => admin.end());
    change(join(runningInstance(), await pathOf('numbers')), (bytes) => {
      const tuple = bytes.readUInt16LE(24) & 0x7fff;
      bytes.writeBigInt64LE(1n, tuple + 24);
    });
    await suspend();
    assert(Number(await platform.psql("SELECT nextval('numbers')")) > last);
  });

  test('only the unlogged tables of a cache from an earlier Strata release are carried over', async () => {
    const unloggedLsnOf = (directory: string) => decodeControlFile(readFileSync(controlFileOf(directory))).unloggedLsn;
    for (const hasManifest of [true, false]) {
      await fillScratch();
      await updateNotes();
      const table = await pathOf('note');
      const instance = await suspend();
      await platform.stop();
      const unloggedLsn = unloggedLsnOf(instance);
      const mark = { ...readCacheMark(cacheDir), version: undefined, ...(!hasManifest && { manifestCrc: undefined }) };
      writeFileSync(join(cacheDir, CACHE_FILE), JSON.stringify(mark));
      if (!hasManifest) {
        for (const name of ['manifest.json', 'pages.map.checksums', SIZES_FILE])
          rmSync(join(instance, name), { recursive: true });
        renameSync(controlFileOf(instance), join(instance, 'data/global/pg_control'));
      }
      change(join(instance, table), (bytes) => bytes.fill(0));
      await interruptCarryOver(dirname(cacheDir));
      await platform.start();
      assert.equal(existsSync(join(cacheDir, CACHE_FILE)), false);
      assert.equal(globSync(join(cacheDir, '../unlogged/*/record')).length, 1);
      assert.equal(await platform.psql(NOTES), notes);
      await platform.psql('INSERT INTO scratch SELECT n, point(n, n) FROM generate_series(2001, 3000) AS n');
      assert(unloggedLsnOf(await suspend()) >= unloggedLsn + 1000);
      assert.equal(await platform.psql(SCRATCH), '3000\n3000');
    }
  });

  test('a cache survives a reboot after a stop, but not one that may have lost any of its writes', async () => {
    const reboot = async (): Promise<string> => {
      await platform.start(undefined, { STRATA_TEST_BOOT_ID: randomUUID() });
      assert.equal(await platform.psql(NOTES), notes);
      return runningInstance();
    };
    const instance = await suspend();
    const base = baseDirectoryOf(dirname(cacheDir), readPageMap(join(instance, 'pages.map')).baseId!);
    await platform.stop();
    assert.equal(await reboot(), instance);
    assert(existsSync(base), 'the base has survived too');
    await suspend();
    await platform.killEverything();
    assert.notEqual(await reboot(), instance);
  });
});

/** Fails the carry-over for lack of space. Then leaves the files as a crash does just before it writes its record. */
async function interruptCarryOver(computesDir: string): Promise<void> {
  const log = createLog({ name: 'test', level: 'silent' });
  const held = new HeldUnlogged(computesDir, log);
  const hold = held.hold.bind(held);
  held.hold = () => writeFile('/dev/full', 'record');
  await assert.rejects(migrateKeptCaches({ computesDir, held, user: undefined, log }), /ENOSPC.*start again/);
  return new Promise((crashed, reject) => {
    held.hold = async (...args) => {
      await hold(...args);
      rmSync(globSync(join(computesDir, 'unlogged/*/record'))[0]!);
      await new Promise(() => crashed());
    };
    migrateKeptCaches({ computesDir, held, user: undefined, log }).then(
      () => reject(new Error('held nothing')),
      reject,
    );
  });
}

/** Corrupts the cache file in place, because running computes have it open. */
function change(path: string, corrupt: (bytes: Buffer) => void): void {
  const bytes = readFileSync(path);
  corrupt(bytes);
  writeFileSync(path, bytes, { flag: 'r+' });
}
