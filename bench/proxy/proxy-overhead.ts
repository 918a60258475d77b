/**
 * Measures the overhead of the proxy. Clients reach one Postgres directly, and through the proxy's socket handoff, both
 * with TLS.
 */
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buildShim } from '../../src/compute/shim/build.ts';
import { inTurns, type Row } from '../harness/measure.ts';
import { load, tps, tpsWithConnecting } from '../harness/pgbench.ts';
import { startProxyProcess } from './proxy-process.ts';
import { withVanilla } from '../harness/vanilla.ts';

/** An example of the loopback addresses that identify an endpoint (control/endpoints/endpoint-addresses.ts). */
const ENDPOINT_ADDRESS = '127.16.0.1';

export async function proxyOverhead({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const [rounds, seconds, scale] = quick ? [1, 3, 5] : [3, 10, 20];
  const directory = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  chmodSync(directory, 0o755); // Postgres runs as another user, and must be able to load the shim.
  try {
    const env = { LD_PRELOAD: await buildShim(directory) };
    return await withVanilla(async ({ connectionString: direct, socketPath, certificate }) => {
      const proxy = await startProxyProcess({
        connectionString: direct,
        socketPath,
        certificate,
        libraryDirs: [directory],
      });
      const url = new URL(direct);
      url.hostname = ENDPOINT_ADDRESS;
      url.port = String(proxy.port);
      try {
        await load(direct, scale);
        const rows: Row[] = [];
        const ask = async (question: string, rate: typeof tps, args: readonly string[]): Promise<void> => {
          const [vanilla, strata] = await inTurns(
            rounds,
            () => rate(direct, args, seconds),
            () => rate(url.href, args, seconds),
          );
          rows.push({ question, unit: 'tps', vanilla: vanilla!, strata: strata!, isRate: true });
        };
        for (const clients of ['1', '8', '32']) {
          for (const script of ['-S', '-N']) {
            await ask(`handed over: pgbench ${script}, clients: ${clients}`, tps, [
              script,
              '-M',
              'prepared',
              '-c',
              clients,
              '-j',
              '2',
            ]);
          }
        }
        await ask('handed over: a connection for each transaction, pgbench -C -S, clients: 8', tpsWithConnecting, [
          '-C',
          '-S',
          '-c',
          '8',
          '-j',
          '2',
        ]);
        return rows;
      } finally {
        await proxy.stop();
      }
    }, env);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
