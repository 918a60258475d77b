/** Tests that a read replica evicts replayed pages, and fetches them again at its replay LSN. */
import assert from 'node:assert/strict';
import { suite, test } from 'node:test';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { startWithSmallCache } from './small-cache.ts';

suite('a read replica works with a page cache smaller than its database', slow(), () => {
  test('a replica with a full cache evicts pages, and still returns the rows of its replay LSN', async () => {
    const { platform, metric, isWithinLimit, areFilesWithinLimit, content } = await startWithSmallCache();
    // The default shared buffers hold the whole database, so the test must push replayed pages out of them.
    // `pg_buffercache_evict` exists only from Postgres 17 on. Older versions get small buffers instead.
    const canEvictBuffers = Number(await platform.psql('SHOW server_version_num')) >= 170_000;
    const [writer] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const superuser = await platform.connectAdmin(writer.id);
    await superuser.query('CREATE EXTENSION pg_buffercache').finally(() => superuser.end());
    const created = ['endpoints', 'create', 'main', '--read-only'];
    const { id, connection_uri: uri } = await platform.cliJson<{ id: string; connection_uri: string }>(created);
    if (!canEvictBuffers) await platform.cli(['endpoints', 'update', id, 'shared_buffers=16MB']);
    await content(uri);
    const admin = await platform.connectAdmin(id);
    const replayLsn = async (): Promise<string> =>
      (await admin.query<{ lsn: string }>('SELECT pg_last_wal_replay_lsn() AS lsn')).rows[0]!.lsn;
    const isPaused = async (): Promise<boolean> =>
      (await admin.query(`SELECT WHERE pg_get_wal_replay_pause_state() = 'paused'`)).rowCount === 1;
    const load = platform.pgbench({ clients: 4, seconds: 5 });
    for (let round = 0; round < 2; round++) {
      await platform.psql('UPDATE pgbench_accounts SET filler = bid WHERE aid % 60 = 0');
      await admin.query('SELECT pg_wal_replay_pause()');
      await waitUntil(isPaused, 'it pauses');
      const then = `${platform.connectionString}?options=neon_lsn:${await replayLsn()}`;
      assert.equal(await content(uri), await content(then));
      await admin.query('SELECT pg_wal_replay_resume()');
    }
    await load;
    await platform.psql('CREATE TABLE replayed AS TABLE pgbench_accounts LIMIT 400000'); // The new table takes 50 MB.
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await waitUntil(async () => parseLsn(await replayLsn()) >= parseLsn(lsn), 'it has replayed everything');
    const original = await content();
    assert.equal(await content(uri), original);
    if (canEvictBuffers) await admin.query('SELECT pg_buffercache_evict(bufferid) FROM pg_buffercache');
    await waitUntil(() => isWithinLimit(id), 'what was replayed has left, too');
    await waitUntil(() => areFilesWithinLimit(), 'and so has a new table');
    const sum = 'SELECT count(*), sum(hash_record_extended(t, 0)) FROM replayed t';
    assert.equal(await platform.psql(sum, uri), await platform.psql(sum));
    const misses = await metric('strata_compute_cache_misses_total', id);
    assert.equal(await content(uri), original, 'with the pages that have come back');
    // A new session fetches a few catalog pages, so one miss proves nothing.
    const newMisses = async () => (await metric('strata_compute_cache_misses_total', id)) - misses;
    await waitUntil(async () => (await newMisses()) > 1000, 'they were fetched');
    assert((await metric('strata_compute_cache_evictions_total', id)) > 0);
    assert((await metric('strata_compute_cache_hits_total', id)) > 0);
    await admin.end();
  });
});
