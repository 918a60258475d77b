/**
 * Detects a Postgres that hangs. A slow response is no evidence, so the kernel's view of the processes decides.
 * Postgres hangs if one of these holds at several samples in a row:
 *
 * - One of its processes is stopped by a signal, and has used no CPU time.
 * - A test connection is unanswered, although neither the postmaster nor a new backend is running, waiting for a CPU or
 *   waiting for a disk.
 *
 * The test connection ends before authentication, so it needs no connection slot, lock or page. Samples are counted,
 * not timed, so a pause of the agent or of the machine costs at most one.
 */
import { connect, type Socket } from 'node:net';
import { childrenOf, type ProcessState, readProcessState, readProcessTitle } from '../../base/busy-process.ts';
import { encodeSslRequest } from '../../postgres/wire.ts';

const SAMPLE_MS = 5_000;
const STUCK_SAMPLES = 3;
/**
 * How many samples in a row a session's process must be stopped before Postgres counts as hung. This is more than
 * `STUCK_SAMPLES`, because a stopped session might harm only its own client, and killing Postgres ends all sessions.
 */
const STUCK_SESSION_SAMPLES = 9;
/** Each test connection costs a fork, so it is opened only at every third sample. */
const CONNECT_SAMPLES = 3;
const SERVER_PROCESS = /^postgres: (walsender|walwriter|walreceiver|startup|checkpointer|background writer|io worker)/;
/**
 * The connection errors that point to Postgres itself. Other errors, such as a lack of file descriptors in the agent,
 * do not show that Postgres hangs.
 */
const REFUSALS = ['ENOENT', 'ECONNREFUSED', 'EAGAIN'];

/** Calls `onHang` with the evidence at each sample while Postgres hangs. Returns a function that ends the watch. */
export function watchForHang(
  postmaster: number,
  socketPath: string,
  onHang: (evidence: string) => void,
  sampleMs = SAMPLE_MS,
): () => void {
  const watch = new HangWatch(postmaster, socketPath);
  const timer = setInterval(() => {
    const evidence = watch.sample();
    if (evidence !== undefined) onHang(evidence);
  }, sampleMs).unref();
  return () => {
    clearInterval(timer);
    watch.close();
  };
}

interface Sampled extends ProcessState {
  /** The number of samples in a row at which the process was stopped. */
  readonly stoppedCount: number;
}

interface TestConnection {
  readonly socket: Socket;
  /**
   * The postmaster's child processes from before the test connection was opened. None of them can be the backend that
   * serves it.
   */
  readonly olderPids: ReadonlySet<number>;
  /** The number of consecutive samples at which no Postgres process was working on this test connection. */
  ignoredCount: number;
}

class HangWatch {
  readonly #postmaster: number;
  readonly #socketPath: string;
  #processes = new Map<number, Sampled>();
  #unanswered: TestConnection | undefined;
  #sampleCount = 0;

  constructor(postmaster: number, socketPath: string) {
    this.#postmaster = postmaster;
    this.#socketPath = socketPath;
  }

  /** Returns a description of the symptom if Postgres hangs. */
  sample(): string | undefined {
    const previous = this.#processes;
    const children = childrenOf(this.#postmaster);
    const unanswered = this.#unanswered;
    let isAnswering = false;
    this.#processes = new Map();
    for (const pid of [this.#postmaster, ...children]) {
      const { state, usedMs } = readProcessState(pid);
      const before = previous.get(pid);
      const hasRun = usedMs !== before?.usedMs;
      const stoppedCount = state !== 'T' ? 0 : hasRun ? 1 : before.stoppedCount + 1;
      this.#processes.set(pid, { state, usedMs, stoppedCount });
      isAnswering ||= unanswered?.olderPids.has(pid) === false && (hasRun || state === 'R' || state === 'D');
      if (stoppedCount < STUCK_SAMPLES) continue;
      const name = pid === this.#postmaster ? 'postmaster' : SERVER_PROCESS.exec(readProcessTitle(pid))?.[1];
      if (name === undefined && stoppedCount < STUCK_SESSION_SAMPLES) continue;
      return `its ${name ?? 'backend'} (process ${pid}) was stopped by a signal`;
    }
    const ignoredCount = unanswered === undefined || isAnswering ? 0 : unanswered.ignoredCount + 1;
    if (unanswered !== undefined) unanswered.ignoredCount = ignoredCount;
    if (ignoredCount >= STUCK_SAMPLES) return 'it was idle, but answered no new connection';
    const isDue = ++this.#sampleCount % CONNECT_SAMPLES === 0;
    if (unanswered?.socket.destroyed ?? isDue) this.#connect(new Set(children), ignoredCount);
    return undefined;
  }

  close(): void {
    this.#unanswered?.socket.destroy();
  }

  #connect(olderPids: ReadonlySet<number>, ignoredCount: number): void {
    const socket = connect(this.#socketPath).unref();
    const end = (): void => {
      socket.destroy();
      if (this.#unanswered?.socket === socket) this.#unanswered = undefined;
    };
    this.#unanswered = { socket, olderPids, ignoredCount };
    socket.on('error', ({ code }: NodeJS.ErrnoException) => REFUSALS.includes(code ?? '') || end());
    socket.on('data', end).on('end', end).write(encodeSslRequest());
  }
}
