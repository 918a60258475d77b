/** Runs pgbench and parses the transactions per second that it reports. */
import { execFile, spawnSync } from 'node:child_process';
import { promisify } from 'node:util';

const run = promisify(execFile);
const WITHOUT_CONNECTING = /tps = ([\d.]+) \(without initial connection time\)/;
const ENDLESS_SECONDS = 365 * 24 * 3600;

/** Exits if pgbench is not installed, before anything is measured. */
export function requirePgbench(): void {
  if (spawnSync('pgbench', ['--version']).error === undefined) return;
  console.error('The benchmarks measure with pgbench, which is not on the PATH: install it (Debian: postgresql-15).');
  process.exit(1);
}

export async function load(connectionString: string, scale: number): Promise<void> {
  await run('pgbench', ['-i', '-q', '-s', String(scale), connectionString]);
  await run('psql', ['-X', '-q', '-c', 'CHECKPOINT', connectionString]);
}

/** Returns transactions per second, excluding the initial connection time. */
export function tps(connectionString: string, args: readonly string[], seconds: number): Promise<number> {
  return measured(WITHOUT_CONNECTING, connectionString, ['-T', String(seconds), ...args]);
}

/**
 * Like `tps`, but runs a fixed number of transactions per client. With many clients, a timed run could end before all
 * have connected.
 */
export function tpsOf(connectionString: string, args: readonly string[], transactions: number): Promise<number> {
  return measured(WITHOUT_CONNECTING, connectionString, ['-t', String(transactions), ...args]);
}

/**
 * Runs pgbench and returns transactions per second, including the time to connect. Use it with pgbench's `-C` option,
 * which reconnects for each transaction.
 */
export function tpsWithConnecting(connectionString: string, args: readonly string[], seconds: number): Promise<number> {
  return measured(/tps = ([\d.]+) \(including reconnection times\)/, connectionString, [
    '-T',
    String(seconds),
    ...args,
  ]);
}

/** Runs `work` while pgbench runs with `args`. Rejects if pgbench ends before `work` does. */
export async function besidePgbench<T>(
  connectionString: string,
  args: readonly string[],
  work: () => Promise<T>,
): Promise<T> {
  const running = run('pgbench', ['-n', '-T', String(ENDLESS_SECONDS), ...args, connectionString]);
  const ended = running.then(() => Promise.reject(new Error('pgbench has ended early')));
  try {
    return await Promise.race([work(), ended]);
  } finally {
    running.child.kill();
    await ended.catch(() => {});
  }
}

async function measured(rate: RegExp, connectionString: string, args: readonly string[]): Promise<number> {
  const { stdout } = await run('pgbench', ['-n', ...args, connectionString]);
  const match = rate.exec(stdout);
  if (match === null) throw new Error(`pgbench said: ${stdout}`);
  return Number(match[1]);
}
