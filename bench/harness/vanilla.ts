/**
 * The baseline: plain Postgres on a local directory, with the same binaries and memory settings, and with fsync and
 * full-page writes on.
 */
import { chownSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir, totalmem } from 'node:os';
import { join } from 'node:path';
import type { Certificate } from '../../src/base/trust/certificate.ts';
import { freePort } from '../../src/base/net/free-port.ts';
import { ADMIN_ROLE, encodeSettings, type Settings } from '../../src/compute/process/settings.ts';
import { findInstallation, makeDirectoryFor, unprivilegedUser } from '../../src/compute/process/installation.ts';
import { PostgresProcess } from '../../src/compute/process/postgres-process.ts';
import { openClientAuthority } from '../../src/orchestration/host/client-authority.ts';
import { withFreshCluster } from '../../src/orchestration/storage/template.ts';

export interface Vanilla {
  /** Connects over TCP, with TLS by default. */
  readonly connectionString: string;
  readonly certificate: Certificate;
  readonly socketPath: string;
  readonly dataDir: string;
  /** Returns a connection string for the Unix socket, for comparison with a compute's socket. */
  directConnectionString(): string;
  readonly pid: number;
  stop(): Promise<void>;
  start(): Promise<void>;
}

const PASSWORD = 'vanilla';
const STOP_TIMEOUT_MS = 120_000;

/** Like `withVanilla`, with the memory settings that a managed service would choose for this machine. */
export function withSizedVanilla<T>(use: (vanilla: Vanilla) => Promise<T>, settings: Settings = {}): Promise<T> {
  const share = (fraction: number): string => `${Math.floor((totalmem() * fraction) / 2 ** 20)}MB`;
  return withVanilla(use, {}, findInstallation({}), {
    shared_buffers: share(1 / 4),
    effective_cache_size: share(3 / 4),
    maintenance_work_mem: share(1 / 16),
    max_wal_size: '16GB',
    ...settings,
  });
}

export async function withVanilla<T>(
  use: (vanilla: Vanilla) => Promise<T>,
  env: Readonly<Record<string, string>> = {},
  installation = findInstallation({}),
  extraSettings: Settings = {},
): Promise<T> {
  const user = unprivilegedUser();
  const runDir = mkdtempSync(join(tmpdir(), 'strata-bench-'));
  makeDirectoryFor(user, runDir);
  const port = await freePort();
  const options = { installation, user, runDir, adminPassword: PASSWORD };
  return withFreshCluster(options, async (dataDir) => {
    const write = (name: string, text: string): void => {
      writeFileSync(join(dataDir, name), text, { mode: 0o600 });
      if (user !== undefined) chownSync(join(dataDir, name), user.uid, user.gid);
    };
    const certificate = await (await openClientAuthority(runDir)).issue(['localhost', '127.0.0.1']);
    write('server.pem', certificate.key + certificate.cert);
    const settings = {
      listen_addresses: '127.0.0.1',
      port: String(port),
      unix_socket_directories: runDir,
      shared_buffers: '128MB',
      max_wal_size: '1GB',
      max_prepared_transactions: '64',
      timezone: 'UTC',
      ssl: 'on',
      ssl_cert_file: 'server.pem',
      ssl_key_file: 'server.pem',
      ...extraSettings,
    };
    write('postgresql.conf', encodeSettings(settings));
    write('pg_hba.conf', 'local all all scram-sha-256\nhost all all 127.0.0.1/32 scram-sha-256\n');
    let postgres: PostgresProcess | undefined;
    const vanilla = {
      certificate,
      dataDir,
      socketPath: join(runDir, `.s.PGSQL.${port}`),
      connectionString: `postgresql://${ADMIN_ROLE}:${PASSWORD}@127.0.0.1:${port}/postgres`,
      directConnectionString: () =>
        `postgresql://${ADMIN_ROLE}:${PASSWORD}@${encodeURIComponent(runDir)}:${port}/postgres`,
      get pid(): number {
        return postgres?.pid ?? 0;
      },
      start: async () => {
        postgres = await PostgresProcess.start({ installation, dataDir, user, logFile: join(runDir, 'log'), env });
      },
      stop: async () => {
        await postgres?.stop('fast', STOP_TIMEOUT_MS);
      },
    };
    await vanilla.start();
    try {
      return await use(vanilla);
    } finally {
      await vanilla.stop();
      rmSync(runDir, { recursive: true, force: true });
    }
  });
}
