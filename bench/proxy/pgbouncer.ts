/**
 * Runs PgBouncer with untuned transaction pooling, in front of the same Postgres Unix socket that Strata's pool uses.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, chownSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { freePort } from '../../src/base/net/free-port.ts';
import { unprivilegedUser } from '../../src/compute/process/installation.ts';
import { waitUntil } from '../../test/harness/platform.ts';

export interface PgBouncer {
  readonly connectionString: string;
  readonly pid: number;
  stop(): Promise<void>;
}

/** Returns PgBouncer's version, or undefined if it is not installed. */
export function pgBouncerVersion(): string | undefined {
  const { stdout } = spawnSync('pgbouncer', ['--version'], { encoding: 'utf8' });
  return /^PgBouncer (\S+)/.exec(stdout ?? '')?.[1];
}

/** `connectionString` is that of Postgres. Clients log in to PgBouncer with the same role and password. */
export async function startPgBouncer(connectionString: string, socketPath: string): Promise<PgBouncer> {
  const postgres = new URL(connectionString);
  const port = await freePort();
  const directory = mkdtempSync(join(tmpdir(), 'strata-pgbouncer-'));
  const user = unprivilegedUser(); // PgBouncer refuses to run as root.
  writeFileSync(join(directory, 'users'), `"${postgres.username}" "${postgres.password}"\n`);
  const settings = {
    listen_addr: '127.0.0.1',
    listen_port: port,
    unix_socket_dir: '',
    auth_type: 'scram-sha-256',
    auth_file: join(directory, 'users'),
    pool_mode: 'transaction',
    max_client_conn: 20_000,
    server_tls_sslmode: 'disable',
    logfile: join(directory, 'log'),
  };
  const lines = Object.entries(settings).map(([name, value]) => `${name} = ${value}\n`);
  const databases = `[databases]\n* = host=${dirname(socketPath)} port=${postgres.port}\n`;
  writeFileSync(join(directory, 'ini'), `${databases}[pgbouncer]\n${lines.join('')}`);
  chmodSync(directory, 0o755);
  if (user !== undefined) chownSync(directory, user.uid, user.gid);
  const child = spawn('pgbouncer', [join(directory, 'ini')], { stdio: 'ignore', ...user });
  await waitUntil(() => answers(port), 'PgBouncer listens');
  const credentials = `${postgres.username}:${postgres.password}`;
  return {
    connectionString: `postgresql://${credentials}@127.0.0.1:${port}/postgres?sslmode=disable`,
    pid: child.pid!,
    stop: async () => {
      const gone = once(child, 'exit');
      child.kill();
      await gone;
      rmSync(directory, { recursive: true });
    },
  };
}

async function answers(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1');
  try {
    await once(socket, 'connect');
    return true;
  } catch {
    return false;
  } finally {
    socket.destroy();
  }
}
