/**
 * Runs a service as a supervised child process. The service gets its configuration on standard input, is restarted when
 * it dies, and is killed when it hangs. The child's side of the protocol is in base/process/service-process.ts.
 *
 * A service counts as hung after several consecutive unanswered pings. Pings are counted, not timed, so a pause of the
 * supervisor or of the whole machine costs at most one ping.
 */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { closeSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { isBusy, isStarved } from '../../base/busy-process.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { openLogFile } from '../../base/log-file.ts';
import type { Metric } from '../../base/metrics.ts';
import { ALIVE, ASKED, CREDENTIALS, FAILED, METRICS, PING, STOP, STORE } from '../../base/process/service-process.ts';
import type { StorePlace } from '../../base/store-access.ts';
import { startTimeLimit } from '../../base/time-limit.ts';
import type { Credentials } from '../../base/trust/credentials.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';

export interface ChildServiceOptions {
  /** The service's name in messages, for example `safekeeper-2`. */
  readonly name: string;
  /** Arguments after the executable's own, for example `['safekeeper']`. */
  readonly command: readonly string[];
  /** Node flags to add to those of this process. */
  readonly nodeFlags?: readonly string[];
  /** Called each time the service's process becomes ready, after the first start and after each restart. */
  readonly onStarted?: (child: ChildProcess) => void;
  /**
   * Returns the configuration, which is sent as one line of JSON and may contain secrets. Called at each start of the
   * process.
   */
  readonly config: () => unknown;
  readonly logFile: string;
  readonly log: Logger;
  /**
   * Returns true during platform shutdown. A signal to the service then causes no restart, because the supervisor stops
   * services in order.
   */
  readonly isPlatformStopping?: () => boolean;
  readonly pingIntervalMs?: number;
}

const READY_STALL_MS = 60_000;
const STOP_TIMEOUT_MS = 10_000;
/**
 * The interval between pings of a child service. The service counts as hung after `MAX_UNANSWERED_PINGS` intervals
 * without a response, which leaves enough time for a service that is merely busy.
 */
const PING_INTERVAL_MS = 5_000;
const METRICS_TIMEOUT_MS = 2_000;
const MAX_UNANSWERED_PINGS = 6;
/**
 * The delay before restarting a service that has received a SIGTERM. If the whole platform is stopping, the supervisor
 * receives its own SIGTERM within this time, and does not restart the service.
 */
const SIGTERM_GRACE_MS = 1_000;
const RESTART_DELAY_MIN_MS = 50;
const RESTART_DELAY_MAX_MS = 5_000;
/** The restart backoff is reset for a service that ran for this long. */
const STABLE_MS = 10_000;

export class ChildService {
  readonly #options: ChildServiceOptions;
  #child: ChildProcess | undefined;
  #stopping = false;
  #isRestarting = false;
  #restartDelayMs = RESTART_DELAY_MIN_MS;
  #restartCount = 0;
  #unansweredPings = 0;
  /** Callbacks of the pending metrics requests. */
  readonly #askers = new Set<(metrics: readonly Metric[]) => void>();

  /** Callbacks of the places that the running process has not confirmed, by their numbers. */
  readonly #unconfirmed = new Map<number, () => void>();
  #placeCount = 0;

  private constructor(options: ChildServiceOptions) {
    this.#options = options;
  }

  /** Resolves when the service reports that it is ready. Throws `unavailable` if it dies first. */
  static async start(options: ChildServiceOptions): Promise<ChildService> {
    const service = new ChildService(options);
    await service.#launch();
    return service;
  }

  /** Like `start`, but a failed first attempt is reported to `onFailure` and retried like a crash. */
  static async startPersistently(
    options: ChildServiceOptions,
    onFailure: (error: StrataError) => void,
  ): Promise<ChildService> {
    const service = new ChildService(options);
    try {
      await service.#launch();
    } catch (error) {
      const failure = toStrataError(error);
      onFailure(failure);
      void service.#restart(failure.message, 0);
    }
    return service;
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  get restartCount(): number {
    return this.#restartCount;
  }

  get isStopping(): boolean {
    return this.#stopping;
  }

  /** True if the process has left two pings in a row unanswered, or has exited and is not ready again yet. */
  get isSilent(): boolean {
    return !this.#stopping && (this.#unansweredPings > 1 || this.#isRestarting);
  }

  get name(): string {
    return this.#options.name;
  }

  /** Sends new credentials to the running process, if any. The next process gets its credentials from `config`. */
  renew(credentials: Credentials): void {
    this.#child?.stdin?.write(`${CREDENTIALS} ${JSON.stringify(credentials)}\n`);
  }

  /** Resolves when the running process follows `place`, or has exited. The next gets its place from `config`. */
  async followStore(place: StorePlace): Promise<void> {
    const child = this.#child;
    if (child?.pid === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const id = ++this.#placeCount;
    child.stdin?.write(`${STORE} ${JSON.stringify([id, place])}\n`);
    await new Promise<void>((resolve) => this.#unconfirmed.set(id, resolve));
    this.#unconfirmed.delete(id);
  }

  /** Returns the service's metrics, or undefined if it does not respond in time. */
  async metrics(): Promise<readonly Metric[] | undefined> {
    const answered = Promise.withResolvers<readonly Metric[] | undefined>();
    const timer = setTimeout(() => answered.resolve(undefined), METRICS_TIMEOUT_MS);
    if (this.#askers.size === 0) this.#child?.stdin?.write(`${METRICS}\n`);
    this.#askers.add(answered.resolve);
    const metrics = await answered.promise;
    clearTimeout(timer);
    this.#askers.delete(answered.resolve);
    return metrics;
  }

  async stop(): Promise<void> {
    this.#stopping = true;
    const child = this.#child;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const gone = new Promise<void>((resolve) => child.once('exit', () => resolve()));
    child.stdin?.write(`${STOP}\n`);
    // Kill a service that has stopped answering pings, instead of waiting for it. SIGKILL is safe, and only costs the
    // service some recovery time at its next start.
    if (this.#unansweredPings > 1) child.kill('SIGKILL');
    const limit = {
      step: `stopping ${this.name}`,
      limitMs: STOP_TIMEOUT_MS,
      outcome: 'the process was killed, and the shutdown continues',
      isProgressing: isStarved(child.pid, STOP_TIMEOUT_MS),
    };
    const endLimit = startTimeLimit(limit, ({ message }) => {
      this.#options.log.warn({ service: this.name }, message);
      child.kill('SIGKILL');
    });
    await gone;
    endLimit();
  }

  async #launch(): Promise<void> {
    const { name, command, nodeFlags = [], onStarted, config, logFile, log } = this.#options;
    const startedAtMs = performance.now();
    const logHandle = openLogFile(logFile);
    const [, script] = process.argv;
    const node = [process.execPath, ...process.execArgv, ...nodeFlags];
    const [program, ...args] = [...dieWithParent(), ...node, script ?? '', ...command];
    const child = spawn(program!, args, {
      stdio: ['pipe', 'pipe', logHandle],
      env: withoutPgVariables(process.env),
      // Linux divides CPU time among Unix sessions (sched(7)), and each Postgres process has its own. In the
      // supervisor's session, all services together would get only the share of one backend.
      detached: true,
    });
    closeSync(logHandle);
    this.#child = child;
    const exited = new Promise<string>((resolve) => {
      child.once('exit', (code, signal) => resolve(signal === null ? `exit code ${code}` : `signal ${signal}`));
      child.once('error', (error) => resolve(error.message));
    });
    void exited.then(() => this.#unconfirmed.forEach((confirm) => confirm()));
    child.stdin?.on('error', () => {});
    // Standard input stays open: EOF tells the service that the supervisor is gone.
    child.stdin?.write(`${JSON.stringify(config())}\n`);
    const stalled = Promise.withResolvers<StrataError>();
    const limit = {
      step: `starting ${name}`,
      limitMs: READY_STALL_MS,
      outcome: `the process was stopped; see ${logFile}`,
      isProgressing: () => isBusy(child.pid),
    };
    const endLimit = startTimeLimit(limit, stalled.resolve);
    const lines = createInterface({ input: child.stdout! });
    let failure: string | undefined;
    const ready = await Promise.race([
      new Promise<void>((resolve) => {
        lines.on('line', (line) => {
          if (line.startsWith('{')) resolve();
          else if (line.startsWith(STORE)) this.#unconfirmed.get(Number(line.slice(STORE.length)))?.();
          else if (line.startsWith(FAILED)) failure = JSON.parse(line.slice(FAILED.length)) as string;
        });
      }),
      exited.then((reason) => {
        return new StrataError('unavailable', `${name} stopped while starting (${failure ?? reason}): see ${logFile}`);
      }),
      stalled.promise,
    ]);
    endLimit();
    if (ready instanceof StrataError) {
      child.kill('SIGKILL');
      throw ready;
    }
    log.info(
      { service: name, pid: child.pid, startMs: Math.round(performance.now() - startedAtMs) },
      'service is ready',
    );
    onStarted?.(child);
    const pings = this.#ping(child);
    lines.on('line', (line) => {
      if (line === ALIVE) this.#unansweredPings = 0;
      else if (line === ASKED) this.#asked(child);
      else if (line.startsWith(METRICS)) {
        const metrics = JSON.parse(line.slice(METRICS.length)) as readonly Metric[];
        for (const tell of this.#askers) tell(metrics);
      }
    });
    void exited.then((reason) => {
      clearInterval(pings);
      return this.#restart(reason, performance.now() - startedAtMs);
    });
  }

  #ping(child: ChildProcess): NodeJS.Timeout {
    const { name, log, pingIntervalMs = PING_INTERVAL_MS } = this.#options;
    const limitMs = MAX_UNANSWERED_PINGS * pingIntervalMs;
    let isWaitingForCpu = (): boolean => false;
    this.#unansweredPings = 0;
    const timer = setInterval(() => {
      if (this.#unansweredPings === 1) isWaitingForCpu = isStarved(child.pid, limitMs);
      if (this.#unansweredPings === MAX_UNANSWERED_PINGS) {
        if (isWaitingForCpu()) return;
        log.error(
          { service: name, pid: child.pid, unansweredPings: this.#unansweredPings, limitMs },
          'service is unresponsive; killing it',
        );
        child.kill('SIGKILL');
      } else if (!this.#stopping) {
        child.stdin?.write(`${PING}\n`);
      }
      this.#unansweredPings++;
    }, pingIntervalMs);
    timer.unref();
    return timer;
  }

  /**
   * Handles a SIGTERM that the service received. Unless the whole platform is stopping, the service is stopped and
   * restarted.
   */
  #asked(child: ChildProcess): void {
    const timer = setTimeout(() => {
      if (this.#options.isPlatformStopping?.() !== true) child.stdin?.write(`${STOP}\n`);
    }, SIGTERM_GRACE_MS);
    timer.unref();
  }

  async #restart(reason: string, ranMs: number): Promise<void> {
    const { name, log } = this.#options;
    if (ranMs > STABLE_MS) this.#restartDelayMs = RESTART_DELAY_MIN_MS;
    this.#isRestarting = true;
    while (!this.#stopping) {
      log.warn({ service: name, reason, delayMs: this.#restartDelayMs }, 'service stopped; restarting it');
      await sleep(this.#restartDelayMs);
      this.#restartDelayMs = Math.min(2 * this.#restartDelayMs, RESTART_DELAY_MAX_MS);
      if (this.#stopping) return;
      try {
        this.#restartCount++;
        await this.#launch();
        this.#isRestarting = false;
        return;
      } catch (error) {
        log.error({ service: name, err: error }, 'could not start service');
      }
    }
  }
}

let hasSetpriv: boolean | undefined;

/**
 * Returns the prefix for a command that the kernel must kill when this process dies. Without `setpriv`, a service only
 * kills itself when its standard input closes, which a stuck service does not notice.
 */
function dieWithParent(): readonly string[] {
  const args = ['--pdeathsig', 'KILL'];
  hasSetpriv ??= spawnSync('setpriv', [...args, 'true'], { stdio: 'ignore' }).status === 0;
  return hasSetpriv ? ['setpriv', ...args] : [];
}
