/**
 * Test fixture: a platform whose computes can cache less than half of their database, with functions that check the
 * cache.
 */
import assert from 'node:assert/strict';
import { after } from 'node:test';
import { relationBytes } from '../../../src/compute/pgdata/page-map.ts';
import { kill, TestPlatform } from '../../harness/platform.ts';

const MB = 1024 ** 2;
const LIMIT_MB = 64;
/**
 * How far the test lets the compute's cache exceed its size limit. This allows for page reads in flight, and for one
 * round of eviction.
 */
const SLACK_MB = 24;
const TABLES = ['pgbench_accounts', 'pgbench_branches', 'pgbench_tellers', 'pgbench_history'];

/** Starts a platform with a small compute cache. It runs until the file's tests have ended. */
export async function startWithSmallCache() {
  const platform = await TestPlatform.start({ args: ['--compute-cache-size', `${LIMIT_MB}MB`] });
  after(() => platform.destroy());
  await platform.fillPgbench(10); // The pgbench tables take 150 MB.
  return { platform, metric, isWithinLimit, areFilesWithinLimit, killPostgres, content };

  async function metric(name: string, endpointId = ''): Promise<number> {
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
    return Number(new RegExp(`^${name}\\{.*${endpointId}.* (\\d+)$`, 'm').exec(text)?.[1]);
  }

  async function isWithinLimit(endpointId?: string): Promise<boolean> {
    return (await metric('strata_compute_cache_bytes', endpointId)) <= (LIMIT_MB + SLACK_MB) * MB;
  }

  /** Checks the on-disk size of every running compute's relation files. */
  function areFilesWithinLimit(slackMb = SLACK_MB): boolean {
    return platform.postmasters().every(({ dataDir }) => relationBytes(dataDir) <= (LIMIT_MB + slackMb) * MB);
  }

  /** Kills the compute, so that the next one starts with an empty cache. */
  function killPostgres(): void {
    const [postmaster] = platform.postmasters();
    assert(postmaster !== undefined);
    kill(postmaster.pid);
  }

  /** Asserts that pgbench's balances are consistent, and returns a digest of all rows. */
  async function content(connectionString = platform.connectionString): Promise<string> {
    const rows = TABLES.map((table) => `SELECT '${table}', count(*), sum(hash_record_extended(t, 0)) FROM ${table} t`);
    const sums = await platform.psql(
      `SELECT count(DISTINCT sum) FROM (SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(bbalance)
        FROM pgbench_branches
       UNION ALL SELECT sum(tbalance) FROM pgbench_tellers UNION ALL SELECT coalesce(sum(delta), 0)
         FROM pgbench_history) s`,
      connectionString,
    );
    assert.equal(sums, '1');
    return platform.psql(rows.join(' UNION ALL '), connectionString);
  }
}
