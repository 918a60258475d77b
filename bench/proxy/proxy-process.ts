/** Runs the proxy in its own process, as a platform does, in front of one Postgres that is always running. */
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { Client } from 'pg';
import type { Certificate } from '../../src/base/trust/certificate.ts';
import { createLog } from '../../src/base/log.ts';
import { readRoleLogin } from '../../src/compute/admin/admin.ts';
import { startProxy } from '../../src/proxy/proxy.ts';

interface ProxiedPostgres {
  /** A superuser's connection string, with which the pool looks up roles. */
  readonly connectionString: string;
  readonly socketPath: string;
  readonly certificate: Certificate;
  readonly libraryDirs: readonly string[];
}

export interface ProxyProcess {
  readonly port: number;
  readonly pid: number;
  stop(): Promise<void>;
}

export async function startProxyProcess(postgres: ProxiedPostgres): Promise<ProxyProcess> {
  const child = fork(import.meta.filename);
  child.send(postgres);
  const [port] = (await once(child, 'message')) as [number];
  return {
    port,
    pid: child.pid!,
    stop: async () => {
      const gone = once(child, 'exit');
      child.kill();
      await gone;
    },
  };
}

if (import.meta.main) {
  process.once('message', async (postgres: ProxiedPostgres) => {
    const { connectionString, socketPath, certificate, libraryDirs } = postgres;
    const admin = new Client({ connectionString });
    // Ignore errors on this connection. It breaks at the end of the benchmark, because Postgres stops before this
    // process does.
    admin.on('error', () => {});
    await admin.connect();
    const compute = { endpointId: 'ep-bench', socketPath, tlsClients: 'all' } as const;
    const { port } = await startProxy({
      host: '127.0.0.1',
      port: 0,
      libraryDirs,
      certificateFor: async () => certificate,
      refusedRoles: [],
      log: createLog({ name: 'proxy' }),
      wakeService: {
        wake: async () => ({ ...compute, settled: () => {} }),
        roleLogin: (_endpointId, user, database) => readRoleLogin(admin, user, database),
        shardState: () => Promise.reject(new Error('not sharded')),
        personalLogin: () => Promise.resolve(undefined),
        computeOf: async () => compute,
        sendWal: async () => {},
      },
    });
    process.send!(port);
  });
}
