/**
 * Runs pg_dump. Usually, its traffic is relayed over a Postgres session that this process has opened, so that pg_dump
 * needs neither a password nor network access.
 */
import { type ChildProcess, spawn, type SpawnOptions } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Duplex, Readable } from 'node:stream';
import type { Client } from 'pg';
import { CliError } from '../../base/cli-error.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';
import { lendSession, type RelayHooks } from './lent-session.ts';
import type { PgDumpProgram } from './programs.ts';

const STDERR_MAX = 4_000;

export interface DumpRequest {
  readonly program: PgDumpProgram;
  /** The options of pg_dump, except the connection options. */
  readonly options: readonly string[];
  readonly session: LentSession | ConnectingProcess;
  /** Receives pg_dump's stderr. If absent, that output is included in the error when pg_dump fails. */
  readonly onMessage?: (text: string) => void;
  readonly signal?: AbortSignal;
}

export interface LentSession extends RelayHooks {
  readonly database: string;
  /** Opens a session on the database. Called for each connection that pg_dump makes, and pg_dump closes the session. */
  readonly open: () => Promise<Client>;
  readonly environment: NodeJS.ProcessEnv;
}

/**
 * The environment and file descriptors that an installed pg_dump needs to connect to the server directly, instead of
 * through a relayed session.
 */
export type ConnectingProcess = Pick<SpawnOptions, 'env' | 'stdio'>;

/** Yields pg_dump's stdout. Throws with its stderr if it fails, and kills it if the caller stops reading. */
export async function* runPgDump(request: DumpRequest): AsyncGenerator<Buffer> {
  let failure: unknown;
  const { child, clean } = await start(request, (error) => (failure = error));
  let complaints = '';
  let isStopped = false;
  child.stderr?.setEncoding('utf8').on('data', (text: string) => {
    // If the caller stops reading, pg_dump can report the closed pipe before the signal reaches it.
    if (isStopped) return;
    if (request.onMessage !== undefined) request.onMessage(text);
    else complaints = (complaints + text).slice(-STDERR_MAX);
  });
  const exited = new Promise<string>((resolve) => {
    child.once('error', (error) => resolve(error.message));
    child.once('close', (code, signal) => resolve(signal ?? (code === 0 ? '' : `exit code ${code}`)));
  });
  request.signal?.addEventListener('abort', () => child.kill(), { once: true });
  try {
    for await (const chunk of child.stdout as Readable) yield chunk as Buffer;
    const problem = await exited;
    request.signal?.throwIfAborted();
    if (failure !== undefined) throw failure;
    if (problem !== '') throw new CliError(`pg_dump failed: ${complaints.trim() || problem}`);
  } finally {
    isStopped = true;
    child.kill();
    await exited;
    clean();
  }
}

interface StartedDump {
  readonly child: ChildProcess;
  readonly clean: () => void;
}

/** Run pg_dump in its own process group, so that Ctrl-C reaches only this process, which then stops it. */
const SPAWN_OPTIONS = { detached: true } as const;

async function start(
  { program, options, session }: DumpRequest,
  onFailure: (error: unknown) => void,
): Promise<StartedDump> {
  if (!('open' in session)) {
    const child = spawn(program.path ?? 'pg_dump', [...options, '--no-password'], { ...SPAWN_OPTIONS, ...session });
    return { child, clean: () => {} };
  }
  const serve = (socket: Duplex): void => {
    session
      .open()
      .then((client) => lendSession(client, socket, session))
      .catch((error: unknown) => {
        onFailure(error);
        socket.destroy();
      });
  };
  return program.path === undefined
    ? startBundled(options, session, serve)
    : startInstalled(program.path, options, session, serve);
}

function startBundled(
  options: readonly string[],
  { database, environment }: LentSession,
  serve: (socket: Duplex) => void,
): StartedDump {
  const script = join(import.meta.dirname, 'wasm-program.ts');
  // Do not pass on this process's Node options: a module that they preload would slow down every dump.
  const child = spawn(process.execPath, ['--disable-warning=ExperimentalWarning', script, ...options, '--host=/'], {
    ...SPAWN_OPTIONS,
    stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
    env: {
      NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'],
      ...withoutPgVariables(environment),
      PGDATABASE: database,
    },
  });
  serve(child.stdio[3] as Duplex);
  return { child, clean: () => {} };
}

/**
 * Starts an installed pg_dump. It connects to a Unix socket in a private directory, several times if `--jobs` is given.
 */
async function startInstalled(
  path: string,
  options: readonly string[],
  { database, environment }: LentSession,
  serve: (socket: Duplex) => void,
): Promise<StartedDump> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-dump-'));
  const server = createServer(serve);
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject);
    server.listen(join(directory, '.s.PGSQL.5432'), resolve);
  });
  const child = spawn(path, [...options, '--no-password'], {
    ...SPAWN_OPTIONS,
    stdio: ['ignore', 'pipe', 'pipe'],
    env: {
      ...withoutPgVariables(environment),
      ...{ PGHOST: directory, PGPORT: '5432', PGUSER: 'strata', PGDATABASE: database },
    },
  });
  const clean = (): void => {
    server.close();
    rmSync(directory, { recursive: true, force: true });
  };
  return { child, clean };
}
