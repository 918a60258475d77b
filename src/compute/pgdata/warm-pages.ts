/**
 * Prewarms a compute that starts without a cache. The pages that were in use at the branch's last suspend are fetched
 * in the background, the most used first.
 *
 * Postgres writes a list of these pages when it stops (shim/pages/warm.c). The list is deflated and stored in the
 * branch's WAL as a file (api/files/decoding-files.ts). A separate process reads the pages for the next Postgres. It
 * uses the same page map, so it fetches exactly the versions that a session would.
 *
 * A new branch or a replica gets the list of the running primary instead (control/endpoints/hot-pages.ts).
 *
 * The process is stopped while its branch yields to production, and started again afterwards. Its low priority does not
 * slow the pageserver, which needs milliseconds for each page that bulk work has just changed.
 */
import type { ChildProcess } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { deflateRawSync, inflateRawSync } from 'node:zlib';
import type { BasebackupFile } from '../../api/basebackup.ts';
import { WARM_PAGES_PATH } from '../../api/files/decoding-files.ts';
import { ownTurn } from '../../base/concurrency/own-turn.ts';
import { launchProgram } from '../confinement/launch.ts';
import { installationEnvironment } from '../process/installation.ts';
import type { PostgresProcessOptions } from '../process/postgres-process.ts';

/** Prewarming is delayed, so that the first clients' own page reads go first. */
const DELAY_MS = 500;
/** A compute writes the list, so the agent does not trust its size. */
const LIST_BYTES_MAX = 256 * 1024 * 1024;
/**
 * The signals that can end the prewarm process safely. The process blocks them while it has claimed a page for fetching
 * (`block_signals` in shim/pages/pages.c), so it never dies of one and leaves the page claimed.
 */
const HARMLESS = new Set<NodeJS.Signals>(['SIGHUP', 'SIGINT', 'SIGTERM']);

/** Returns the compressed list of pages in shared buffers, which Postgres wrote at a clean shutdown or on request. */
export function warmPagesOf(dataDir: string): BasebackupFile[] {
  const list = join(dataDir, 'warm-pages');
  return existsSync(list) ? [{ path: WARM_PAGES_PATH, bytes: deflateRawSync(readFileSync(list)) }] : [];
}

export class Warming {
  readonly #timer: NodeJS.Timeout;
  #child: ChildProcess | undefined;
  #isStopped = false;
  #newerList: Uint8Array | undefined;
  /** True while the list waits for a process to fetch it. */
  #isDue = true;

  /**
   * Starts prewarming the cache of the Postgres that `options` describes. `onKilled` is called if the prewarm process
   * is killed. That process may have left a page claimed for fetching, which would block every reader of the page.
   */
  constructor(options: PostgresProcessOptions, onKilled: () => void, isYielding = (): boolean => false) {
    const check = (): void => {
      if (this.#isStopped) return;
      if (this.#isFetching && isYielding()) {
        this.#isDue = true;
        this.#child!.kill('SIGTERM');
      } else if (this.#isDue && !this.#isFetching && !isYielding()) {
        this.#isDue = false;
        this.#start(options, onKilled);
      }
      if (this.#isDue || this.#isFetching) this.#timer.refresh();
    };
    // Ignore errors, because prewarming is optional. It can fail, for example, when no more files can be opened.
    const checkInTurn = (): Promise<void> => ownTurn().then(check);
    this.#timer = setTimeout(() => void checkInTurn().catch(() => {}), DELAY_MS);
    this.#timer.unref();
  }

  /**
   * Prewarms the pages in `list`, a compressed page list. If prewarming has not begun, `list` is used instead of the
   * list saved at the last suspend. If it has begun, the pages in `list` are fetched after the current list.
   */
  prefer(list: Uint8Array): void {
    if (this.#isStopped) return;
    this.#newerList = list;
    this.#isDue = true;
    this.#timer.refresh();
  }

  get #isFetching(): boolean {
    return this.#child !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  /** Stops prewarming. Call before stopping Postgres, which could otherwise wait for a page that is being fetched. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    if (!this.#isFetching) return;
    const child = this.#child!;
    const exited = new Promise((resolve) => child.once('exit', resolve));
    child.kill('SIGTERM');
    await exited;
  }

  #start({ installation, dataDir, user, env, launch }: PostgresProcessOptions, onKilled: () => void): void {
    const list = join(dataDir, WARM_PAGES_PATH);
    if (this.#newerList === undefined && !existsSync(list)) return;
    const runs = inflateRawSync(this.#newerList ?? readFileSync(list), { maxOutputLength: LIST_BYTES_MAX });
    // The choice of program does not matter: the preloaded shim does the prewarming, and exits before `main` runs.
    const child = launchProgram(join(installation.binDir, 'postgres'), ['--version'], {
      ...{ user, launch },
      // Use a separate process group, because only the supervisor should handle Ctrl-C from the terminal.
      detached: true,
      stdio: ['pipe', 'ignore', 'ignore'],
      env: { ...installationEnvironment(installation), ...env, STRATA_WARM_PAGES: '1' },
    });
    this.#child = child;
    child.on('error', () => {});
    child.once('exit', (_, signal) => {
      if (signal !== null && !HARMLESS.has(signal) && !this.#isStopped) onKilled();
    });
    child.stdin?.on('error', () => {}).end(runs);
  }
}
