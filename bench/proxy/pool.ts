/**
 * Measures the cost of transaction pooling: Strata's pool against PgBouncer, alternately, in front of one Postgres and
 * without TLS. CPU time is reported because it is comparable even on a busy machine.
 */
import { execFile } from 'node:child_process';
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { buildShim } from '../../src/compute/shim/build.ts';
import { RawSession } from '../../test/clients/raw-session.ts';
import { inTurns, median, percentile, processTreeCpuSeconds, type Row } from '../harness/measure.ts';
import { load, tpsOf } from '../harness/pgbench.ts';
import { type PgBouncer, pgBouncerVersion, startPgBouncer } from './pgbouncer.ts';
import { type ProxyProcess, startProxyProcess } from './proxy-process.ts';
import { withVanilla } from '../harness/vanilla.ts';

const MANY = 10_000;
const IDLE = 1_000;
/**
 * The number of clients that connect before the proxy's memory is measured, so that its one-time allocations are
 * excluded.
 */
const WARM_UP = 500;
const run = promisify(execFile);

export async function pool({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const [rounds, transactions, scale] = quick ? [3, 16_000, 5] : [12, 40_000, 20];
  const directory = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  chmodSync(directory, 0o755); // Postgres runs as another user, and must be able to load the shim.
  try {
    const env = { LD_PRELOAD: await buildShim(directory) };
    return await withVanilla(async ({ connectionString, socketPath, certificate }) => {
      const proxy = await startProxyProcess({ connectionString, socketPath, certificate, libraryDirs: [directory] });
      const version = pgBouncerVersion();
      const bouncer = version === undefined ? undefined : await startPgBouncer(connectionString, socketPath);
      const url = await roleThatConnectsFast(connectionString);
      url.port = String(proxy.port);
      url.search = 'sslmode=disable&options=endpoint%3Dep-bench-pooler';
      try {
        await load(connectionString, scale);
        const rows = [await idleClients(proxy, url.href)];
        const against = version === undefined ? 'no PgBouncer is installed' : `vanilla: PgBouncer ${version}`;
        for (const clients of [32, 200]) {
          const costs: number[][] = [[], []];
          const args = ['-S', '-c', String(clients), '-j', '2'];
          const ask = async (index: number, pooler: ProxyProcess | PgBouncer, uri: string): Promise<number> => {
            const before = processTreeCpuSeconds(pooler.pid);
            const rate = await tpsOf(uri, args, transactions / clients);
            costs[index]!.push(((processTreeCpuSeconds(pooler.pid) - before) / transactions) * 1e6);
            return rate;
          };
          const [strata, vanilla] = await inTurns(
            rounds,
            () => ask(0, proxy, url.href),
            ...(bouncer === undefined ? [] : [() => ask(1, bouncer, bouncer.connectionString)]),
          );
          const row = { question: `pooled: pgbench -S, clients: ${clients}`, vanilla, strata: strata! };
          rows.push({ ...row, unit: 'tps', isRate: true, note: against });
          const time = { vanilla: bouncer && median(costs[1]!), strata: median(costs[0]!) };
          rows.push({ question: `  processor time of the pooler`, ...time, unit: 'µs', isRate: false });
        }
        rows.push(await manyClients(url.href, quick ? 4 : 20));
        return rows;
      } finally {
        await bouncer?.stop();
        await proxy.stop();
      }
    }, env);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/**
 * Creates a Postgres role whose password uses a single SCRAM iteration, so that logins are fast. With the default, each
 * client would hash its password thousands of times.
 */
async function roleThatConnectsFast(connectionString: string): Promise<URL> {
  const admin = new Client({ connectionString });
  await admin.connect();
  await admin.query(`SET scram_iterations = 1`);
  await admin.query(`CREATE ROLE pooled SUPERUSER LOGIN PASSWORD 'pooled'`);
  await admin.end();
  const url = new URL(connectionString);
  url.username = url.password = 'pooled';
  return url;
}

async function idleClients(proxy: ProxyProcess, uri: string): Promise<Row> {
  const { username: user, password, port } = new URL(uri);
  const parameters = { user, database: 'postgres', options: 'endpoint=ep-bench-pooler' };
  const memory = (): number => {
    const match = /^Rss:\s+(\d+) kB/m.exec(readFileSync(`/proc/${proxy.pid}/smaps_rollup`, 'latin1'));
    return Number(match?.[1]);
  };
  const clients: RawSession[] = [];
  let before = 0;
  for (let count = -WARM_UP; count < IDLE; count++) {
    if (count === 0) before = memory();
    clients.push(await RawSession.connect({ host: '127.0.0.1', port: Number(port), password, parameters }));
  }
  const strata = (memory() - before) / IDLE;
  for (const client of clients) client.close();
  return { question: 'memory of an idle pooled client', vanilla: undefined, strata, unit: 'kB', isRate: false };
}

/** Measures tail latency, as p99 / p50, with very many clients. */
async function manyClients(uri: string, transactions: number): Promise<Row> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  try {
    const log = ['-l', '--log-prefix', join(directory, 'log')];
    await run('pgbench', ['-n', '-S', '-c', String(MANY), '-j', '2', '-t', String(transactions), ...log, uri], {
      // pgbench's output can be large, because it prints a notice for each pooled client that waits long for a server
      // connection.
      maxBuffer: 1 << 28,
    });
    // pgbench log columns: client, transaction, latency in microseconds, script, time.
    const lines = readdirSync(directory).flatMap((name) =>
      readFileSync(join(directory, name), 'latin1').trim().split('\n'),
    );
    const times = lines.map((line) => Number(line.split(' ')[2]) / 1000);
    const [p50, p99] = [percentile(times, 0.5), percentile(times, 0.99)];
    const note = `p50 ${p50.toFixed(0)} ms, p99 ${p99.toFixed(0)} ms`;
    return {
      question: `pooled: ${MANY} clients, p99 / p50`,
      vanilla: undefined,
      strata: p99 / p50,
      unit: '×',
      isRate: false,
      note,
    };
  } finally {
    rmSync(directory, { recursive: true });
  }
}
