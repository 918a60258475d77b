/** Runs programs on the hosts of a test cluster: a network delay, and plain Postgres with two synchronous standbys. */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { findInstallation, installationEnvironment, unprivilegedUser } from '../../src/compute/process/installation.ts';
import { CONDA_BIN_DIR } from '../../test/clients/programs.ts';
import type { TestCluster } from '../../test/harness/cluster.ts';
import type { TestHost } from '../../test/harness/cluster-hosts.ts';
import { waitUntil } from '../../test/harness/platform.ts';
import { withVanilla } from '../harness/vanilla.ts';

const installation = findInstallation({ pgBinDir: CONDA_BIN_DIR });

/** Runs `use` while the network round trip between the host `from` and the hosts `to` is `ms` milliseconds longer. */
export async function withDelay<T>(
  from: TestHost,
  to: readonly TestHost[],
  ms: number,
  use: () => Promise<T>,
): Promise<T> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-delay-'));
  const program = join(directory, 'delay');
  execFileSync(process.env['CC'] ?? 'cc', ['-O2', '-o', program, join(import.meta.dirname, 'delay.c')]);
  const child = spawnOn(from, [program, String(Math.round(ms * 1000))]);
  try {
    await Promise.race([once(child.stdout!, 'data'), once(child, 'exit')]);
    const routes = to.map(({ address }) => `route add ${address} dev delay0 src ${from.address}`);
    const input = ['link set delay0 up', ...routes].join('\n');
    execFileSync(from.prefix[0]!, [...from.prefix.slice(1), 'ip', '-batch', '-'], { input });
    return await use();
  } finally {
    await stop(child);
    rmSync(directory, { recursive: true });
  }
}

/** Runs plain Postgres whose commits wait until one of the standbys has flushed them. All connections use TLS. */
export function withStandbys<T>(
  cluster: TestCluster,
  [primary, ...standbys]: readonly TestHost[],
  use: (uri: string) => Promise<T>,
): Promise<T> {
  return withVanilla(
    async (vanilla) => {
      await vanilla.stop();
      const { dataDir } = vanilla;
      const uri = Object.assign(new URL(vanilla.connectionString), {
        hostname: primary!.address,
        search: 'sslmode=require',
      }).href;
      appendFileSync(join(dataDir, 'pg_hba.conf'), 'host all,replication all samenet scram-sha-256\n');
      appendFileSync(
        join(dataDir, 'postgresql.conf'),
        `listen_addresses = '*'\nunix_socket_directories = ''\nwal_keep_size = '1GB'\nlog_min_messages = panic
       synchronous_standby_names = 'ANY 1 (*)'\nprimary_conninfo = '${uri}'\n`,
      );
      const servers = standbys.map((host, at) => {
        execFileSync('cp', ['-a', dataDir, `${dataDir}-${at}`]);
        writeFileSync(join(`${dataDir}-${at}`, 'standby.signal'), '');
        return startPostgres(host, `${dataDir}-${at}`);
      });
      servers.unshift(startPostgres(primary!, dataDir));
      try {
        const count = () =>
          cluster.sql(
            uri.replace('require', 'disable'),
            `SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'`,
          );
        await waitUntil(async () => (await count().catch(() => '')) === String(standbys.length), 'the standbys follow');
        return await use(uri);
      } finally {
        for (const server of servers) await stop(server);
      }
    },
    {},
    installation,
  );
}

function startPostgres(host: TestHost, dataDir: string): ChildProcess {
  const { uid, gid } = unprivilegedUser()!;
  const asUser = ['setpriv', `--reuid=${uid}`, `--regid=${gid}`, '--clear-groups'];
  const env = Object.entries(installationEnvironment(installation)).map(([name, value]) => `${name}=${value}`);
  return spawnOn(host, [
    ...asUser,
    'env',
    'HOME=/nonexistent',
    ...env,
    join(installation.binDir, 'postgres'),
    '-D',
    dataDir,
  ]);
}

function spawnOn({ prefix: [program, ...args] }: TestHost, command: readonly string[]): ChildProcess {
  return spawn(program!, [...args, ...command], { cwd: '/', stdio: ['ignore', 'pipe', 'inherit'] });
}

async function stop(child: ChildProcess): Promise<void> {
  if (child.kill('SIGINT')) await once(child, 'exit');
}
