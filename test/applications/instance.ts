/** Shared by the programs that run an application from a temporary directory. Their argument is `seed` or `serve`. */
import { spawn, type SpawnOptions } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { freePort } from '../../src/base/net/free-port.ts';

const url = new URL(process.env['DATABASE_URL']!);

export const database = {
  host: url.hostname,
  port: url.port,
  name: url.pathname.slice(1),
  user: url.username,
  password: decodeURIComponent(url.password),
};
export const isSeeding = process.argv[2] === 'seed';
export const port = await freePort();
export const origin = `http://127.0.0.1:${port}`;
export const directory = mkdtempSync(join(tmpdir(), 'strata-application-'));
process.on('exit', () => rmSync(directory, { recursive: true, force: true }));

/** Starts the server, and prints its port when `path` answers. This process ends with the server. */
export async function startServer(program: string, args: string[], options: SpawnOptions, path: string): Promise<void> {
  const server = spawn(program, args, { ...options, stdio: ['ignore', process.stderr, process.stderr] });
  server.on('exit', (code) => process.exit(code));
  process.on('SIGTERM', () => server.kill());
  while ((await fetch(origin + path).catch(() => undefined)) === undefined) await sleep(100);
  console.log(String(port));
}
