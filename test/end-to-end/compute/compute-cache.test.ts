/**
 * Tests a compute whose cache holds only part of its database. Evicting pages and fetching them again must not change
 * any row.
 */
import assert from 'node:assert/strict';
import { suite, test } from 'node:test';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { startWithSmallCache } from './small-cache.ts';

suite('a compute works with a page cache smaller than its database', slow(), async () => {
  const { platform, metric, isWithinLimit, areFilesWithinLimit, killPostgres, content } = await startWithSmallCache();

  test('a full compute cache evicts new tables and indexes, but not unlogged ones', async () => {
    const rows =
      'SELECT n, ARRAY[n % 1000] AS tags, point(n, n) AS at, md5(n::text) AS name ' +
      'FROM generate_series(1, 30000) n';
    await platform.psql(`CREATE EXTENSION amcheck; CREATE TABLE indexed AS ${rows};
      CREATE UNLOGGED TABLE unlogged AS ${rows};
      CREATE INDEX ON indexed USING gist (at); CREATE INDEX ON indexed USING hash (n);
      CREATE INDEX ON indexed USING spgist (name); CREATE TABLE cut AS ${rows}; CREATE TABLE dropped AS ${rows}`);
    // Make the shim enlarge the page map in the middle of building an index on an unlogged table. At that moment, the
    // shim does not know yet that the index's file is unlogged, which is the case under test.
    const [writer] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const superuser = await platform.connectAdmin(writer.id);
    await superuser
      .query(`CREATE FUNCTION public.growing(n int) RETURNS int IMMUTABLE SECURITY DEFINER LANGUAGE plpgsql AS $$
      BEGIN IF n = 30000 THEN PERFORM pg_read_file('strata-pages/grow'); END IF; RETURN n; END $$`)
      .finally(() => superuser.end());
    await platform.psql('CREATE INDEX ON unlogged USING hash (growing(n))');
    await platform.psql('CREATE INDEX CONCURRENTLY ON indexed USING gin (tags)');
    await platform.psql('CREATE DATABASE copied STRATEGY FILE_COPY');
    const original = await content();
    const readsUntilAllHaveLeft = (): Promise<void> =>
      waitUntil(
        async () => {
          assert.equal(await content(), original);
          await platform.psql('CHECKPOINT');
          return areFilesWithinLimit(12);
        },
        'what is new has left',
        120_000,
      );
    await readsUntilAllHaveLeft();
    await platform.psql('DROP TABLE dropped; DELETE FROM cut WHERE n > 100');
    await platform.psql('VACUUM cut');
    await platform.psql(`INSERT INTO cut ${rows} WHERE n <= 10000`);
    await readsUntilAllHaveLeft();

    // A suspend empties shared buffers, but keeps the compute's cache.
    await platform.cli(['endpoints', 'suspend', 'main']);
    // Check the rows again. The earlier reads have evicted every evictable page, so those pages now come from storage.
    assert.equal(await content(), original);
    const found = await platform.psql(`SET enable_seqscan = off; SELECT
      (SELECT count(*) FROM indexed WHERE tags && ARRAY(SELECT generate_series(0, 999))),
      (SELECT count(*) FROM indexed WHERE at <@ box '(0,0),(30000,30000)'),
      (SELECT sum((SELECT count(*) FROM indexed WHERE n = wanted)) FROM generate_series(1, 30000) wanted),
      (SELECT count(*) FROM indexed WHERE name ~>=~ '0'),
      (SELECT sum((SELECT count(name) FROM unlogged WHERE growing(n) = wanted)) FROM generate_series(1, 29000) wanted),
      (SELECT count(*) FROM cut),
      bt_index_check('pgbench_accounts_pkey', true)`);
    assert.deepEqual(found.match(/\d+/g), ['30000', '30000', '30000', '30000', '29000', '10100']);
    const copied = Object.assign(new URL(platform.connectionString), { pathname: 'copied' }).href;
    assert.equal(await platform.psql(`SELECT count(*) > 3000 FROM pg_proc`, copied), 't');
  });

  test('the compute cache stays within its limit, however much is read', async () => {
    const before = await content();
    killPostgres();
    for (let round = 0; round < 2; round++) {
      assert.equal(await content(), before);
      assert(await isWithinLimit());
    }
    assert((await metric('strata_compute_cache_evictions_total')) > 0);
    assert((await metric('strata_compute_cache_misses_total')) > 0);
    assert((await metric('strata_compute_cache_hits_total')) > 0);
  });

  test('written pages survive eviction, a suspend and a crash', async () => {
    for (let round = 0; round < 2; round++) {
      // Update one row in every page.
      await platform.psql('UPDATE pgbench_accounts SET filler = bid WHERE aid % 60 = 0');
      await platform.pgbench({ clients: 4, transactions: 200 });
      await waitUntil(() => isWithinLimit(), 'what was written has left, too');
      const original = await content();
      await platform.cli(['branches', 'create', '--name', `copy-${round}`]);
      const { stdout } = await platform.cli(['connection-string', `copy-${round}`]);
      assert.equal(await content(stdout.trim()), original);
      await platform.cli(['branches', 'delete', '--yes', `copy-${round}`]);
      if (round === 0) await platform.cli(['endpoints', 'suspend', 'main']);
      else killPostgres();
      assert.equal(await content(), original);
    }
  });
});
