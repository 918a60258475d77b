/** Checks `GET /metrics` of a running platform against what its clients did. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { noPromtool } from '../../clients/programs.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

suite("the metrics route reports the platform's activity for Prometheus", () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  });
  after(() => platform.destroy());

  const fetchMetrics = (key = platform.apiKey): Promise<Response> =>
    fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers: { authorization: `Bearer ${key}` } });

  /** Returns the sum of all series of the metric `name` that have these labels. */
  async function valueOf(name: string, labels: Readonly<Record<string, string>> = {}): Promise<number> {
    const lines = (await (await fetchMetrics()).text()).split('\n').filter((line) => /^\w+/.exec(line)?.[0] === name);
    const wanted = Object.entries(labels).map(([label, value]) => `${label}="${value}"`);
    const found = lines.filter((line) => wanted.every((pair) => line.includes(pair)));
    return found.reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(' '))), 0);
  }

  test('the metrics route requires an API key', async () => {
    assert.equal((await fetchMetrics('wrong')).status, 401);
    assert.equal((await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`)).status, 401);
    const answer = await fetchMetrics();
    assert.equal(answer.status, 200);
    assert.match(answer.headers.get('content-type') ?? '', /^text\/plain; version=0\.0\.4/);
  });

  test('metrics count the sessions, commits, page reads and WAL of clients', async () => {
    const before = await valueOf('strata_commits_total');
    const client = await platform.connect();
    await client.query('CREATE TABLE counted (n int)');
    for (let n = 0; n < 20; n++) await client.query('INSERT INTO counted VALUES ($1)', [n]);
    await client.query('BEGIN');
    await client.query('SELECT FROM counted');
    assert.equal(await valueOf('strata_compute_sessions', { state: 'idle in transaction' }), 1);
    assert.equal(await valueOf('strata_sessions_total', { way: 'direct' }), 1);
    await client.query('ROLLBACK');
    await client.end();
    await waitUntil(async () => (await valueOf('strata_commits_total')) >= before + 21, 'the commits are counted');
    assert((await valueOf('strata_pages_read_total')) > 0);
    assert((await valueOf('strata_ingested_wal_bytes_total')) > 0);
    const isIngested = async (): Promise<boolean> => {
      const headers = { authorization: `Bearer ${platform.apiKey}` };
      const response = await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers });
      // Match the raw text, so that a missing sample is not mistaken for 0.
      return /^strata_wal_lag_bytes\{.*\} 0$/m.test(await response.text());
    };
    await waitUntil(isIngested, 'all WAL is in pages');
    assert.equal(await valueOf('strata_compute_start_duration_seconds_count'), 1);
  });

  test("metrics report the pool's clients and backends", async () => {
    const url = new URL(platform.connectionString);
    url.port = String(platform.pooledPort);
    const [first, second] = [await platform.connect(url.href), await platform.connect(url.href)];
    await first.query('BEGIN');
    await second.query('LISTEN something');
    assert.equal(await valueOf('strata_pool_clients'), 2);
    assert.equal(await valueOf('strata_pool_servers', { state: 'active' }), 1);
    assert.equal(await valueOf('strata_pool_servers', { state: 'pinned' }), 1);
    await Promise.all([first.end(), second.end()]);
  });

  test('a suspended endpoint is reported as idle, without compute metrics', async () => {
    const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    await platform.cli(['endpoints', 'suspend', endpoint!.id]);
    await waitUntil(async () => (await valueOf('strata_endpoints', { state: 'idle' })) === 1, 'it is idle');
    assert.equal(await valueOf('strata_compute_memory_bytes'), 0);
  });

  test('strata_process_up identifies an unresponsive process', async () => {
    assert.equal(await valueOf('strata_process_up'), 3);
    const { pid } = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!;
    process.kill(pid, 'SIGSTOP');
    try {
      assert.equal(await valueOf('strata_process_up', { process: 'pageserver' }), 0);
      assert.equal(await valueOf('strata_process_up'), 2);
    } finally {
      process.kill(pid, 'SIGCONT');
    }
  });

  test('every metric that the Grafana dashboard uses exists', async () => {
    const types = (await (await fetchMetrics()).text()).matchAll(/^# TYPE (\S+)/gm);
    const known = new Set(Array.from(types, ([, name]) => name));
    const dashboard = readFileSync(resolve(import.meta.dirname, '../../../deploy/grafana-dashboard.json'), 'utf8');
    const named = dashboard.match(/\b(strata|process)_\w+/g) ?? [];
    const missing = named.filter((name) => !known.has(name) && !known.has(name.replace(/_(bucket|sum|count)$/, '')));
    assert(named.length > 30);
    assert.deepEqual(missing, []);
  });

  test("metrics pass promtool's check", { skip: noPromtool }, async () => {
    const input = await (await fetchMetrics()).text();
    const { status, stdout, stderr } = spawnSync('promtool', ['check', 'metrics'], { input, encoding: 'utf8' });
    assert.deepEqual({ status, stdout, stderr }, { status: 0, stdout: '', stderr: '' });
  });
});
