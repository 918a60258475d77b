/**
 * Makes the first minutes of a compute quick that starts without a cache: the pages that were in use when the branch's last one was suspended are fetched in the background, the most used first.
 *
 * Postgres leaves a list of them as it stops (shim/pages/warm.c), which goes into the branch's WAL deflated, as a file (api/files/decoding-files.ts). A process of its own reads the pages for the next Postgres, through
 * the same page map, so it can bring no others than a session would.
 *
 * A new branch or a replica gets the list of the running primary instead (control/endpoints/hot-pages.ts).
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { deflateRawSync, inflateRawSync } from 'node:zlib';
import type { BasebackupFile } from '../../api/basebackup.ts';
import { WARM_PAGES_PATH } from '../../api/files/decoding-files.ts';
import { installationEnvironment } from '../process/installation.ts';
import type { PostgresProcessOptions } from '../process/postgres-process.ts';

/** What the first clients want comes first. */
const DELAY_MS = 500;
/** The process gets them when it has claimed no page (block_signals in shim/pages/pages.c). */
const HARMLESS = new Set<NodeJS.Signals>(['SIGHUP', 'SIGINT', 'SIGTERM']);

/** Of a Postgres that was stopped cleanly, or that has just listed its buffers. */
export function warmPagesOf(dataDir: string): BasebackupFile[] {
  const list = join(dataDir, 'warm-pages');
  return existsSync(list) ? [{ path: WARM_PAGES_PATH, bytes: deflateRawSync(readFileSync(list)) }] : [];
}

export class Warming {
  readonly #timer: NodeJS.Timeout;
  #child: ChildProcess | undefined;
  #isStopped = false;
  #newerList: Uint8Array | undefined;

  /** For a Postgres that runs with these options. `onKilled`: a page may be claimed for ever, and who wants it waits. */
  constructor(options: PostgresProcessOptions, onKilled: () => void) {
    this.#timer = setTimeout(() => {
      try {
        if (this.#isFetching) this.#timer.refresh();
        else this.#start(options, onKilled);
      } catch {
        // Postgres does without: no more files can be opened, for example.
      }
    }, DELAY_MS);
    this.#timer.unref();
  }

  /** Fetches this deflated list instead of the stored one, or after it if that has begun. */
  prefer(list: Uint8Array): void {
    if (this.#isStopped) return;
    this.#newerList = list;
    this.#timer.refresh();
  }

  get #isFetching(): boolean {
    return this.#child !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  /** Before Postgres is, which could wait for a page that is on its way. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    if (!this.#isFetching) return;
    const child = this.#child!;
    const exited = new Promise((resolve) => child.once('exit', resolve));
    child.kill('SIGTERM');
    await exited;
  }

  #start({ installation, dataDir, user, env }: PostgresProcessOptions, onKilled: () => void): void {
    const list = join(dataDir, WARM_PAGES_PATH);
    if (this.#newerList === undefined && !existsSync(list)) return;
    const runs = inflateRawSync(this.#newerList ?? readFileSync(list));
    // Any program would do: it never begins.
    const child: ChildProcess = spawn(join(installation.binDir, 'postgres'), ['--version'], {
      detached: true, // A Ctrl-C in the terminal is the supervisor's to handle.
      stdio: ['pipe', 'ignore', 'ignore'],
      env: { ...installationEnvironment(installation), ...env, STRATA_WARM_PAGES: '1' },
      ...(user === undefined ? {} : { uid: user.uid, gid: user.gid }),
    });
    this.#child = child;
    child.on('error', () => {});
    child.once('exit', (_, signal) => {
      if (signal !== null && !HARMLESS.has(signal) && !this.#isStopped) onKilled();
    });
    child.stdin?.on('error', () => {}).end(runs);
  }
}
