/**
 * Child processes for work that would block the event loop, or that may run out of memory. The parent calls a worker's
 * service through net/invocations.ts, over Node's IPC channel.
 *
 * Each job gets its own worker, so a crash fails only that job. Jobs share workers only when `workersMax` are busy, and
 * never wait for one another. An idle worker exits after a while, which frees all of its memory.
 */
import { type ChildProcess, fork } from 'node:child_process';
import type { EventEmitter } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { flushCompileCache } from 'node:module';
import { type ErrorCode, StrataError, toStrataError } from '../errors.ts';
import type { Logger } from '../log.ts';
import { type CallbackRequest, invocationHandlers, Invocations, type Peer, type Remote } from '../net/invocations.ts';
import type { RpcReply } from '../net/rpc-connection.ts';

export interface WorkerPoolOptions {
  /** The worker's name in messages, for example `merge worker`. */
  readonly name: string;
  /** The script that each worker process runs. It must call `serveParent`. */
  readonly script: string;
  readonly nodeFlags: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  readonly workersMax: number;
  readonly idleMs: number;
  readonly onStarted?: (child: ChildProcess) => void;
  readonly log: Logger;
}

/** The error of a call to a worker process that exited before it responded. */
export class WorkerLost extends StrataError {}

interface Worker<Service> {
  readonly child: ChildProcess;
  readonly service: Remote<Service>;
  jobCount: number;
  idleTimer?: NodeJS.Timeout;
}

type Message =
  | { readonly id: number; readonly method: string; readonly params: unknown }
  | { readonly id: number; readonly result: unknown }
  | {
      readonly id: number;
      readonly error: { readonly code: ErrorCode; readonly message: string; readonly stack: string };
    };

const SERVICE = 'worker';

export class WorkerPool<Service> {
  readonly #options: WorkerPoolOptions;
  readonly #workers = new Set<Worker<Service>>();

  constructor(options: WorkerPoolOptions) {
    this.#options = options;
  }

  /**
   * Picks a worker process, and passes `job` a proxy for calling that worker's methods. Such a call rejects with
   * `WorkerLost` if the worker exits before it responds.
   */
  async use<T>(job: (service: Remote<Service>) => Promise<T>): Promise<T> {
    const worker = this.#choose();
    clearTimeout(worker.idleTimer);
    worker.jobCount++;
    try {
      return await job(worker.service);
    } finally {
      if (--worker.jobCount === 0) worker.idleTimer = setTimeout(() => this.#end(worker), this.#options.idleMs).unref();
    }
  }

  close(): void {
    for (const worker of this.#workers) this.#end(worker);
  }

  /**
   * Chooses the worker process for a job. Among idle workers, it prefers the oldest, so that the others stay idle and
   * time out.
   */
  #choose(): Worker<Service> {
    const [least] = [...this.#workers].sort((a, b) => a.jobCount - b.jobCount);
    return least?.jobCount === 0 || this.#workers.size >= this.#options.workersMax ? least! : this.#start();
  }

  #start(): Worker<Service> {
    const { name, script, nodeFlags, env, onStarted, log } = this.#options;
    const child = fork(script, { execArgv: [...nodeFlags], env, stdio: ['ignore', 'ignore', 'inherit', 'ipc'] });
    const invocations = new Invocations(async () => channel);
    const channel: Channel = new Channel(child, async (_method, params) => ({
      result: await invocations.callback(params as CallbackRequest),
    }));
    const worker = { child, service: invocations.service<Service>(SERVICE), jobCount: 0 };
    const onEnded = (reason: string): void => {
      if (this.#workers.delete(worker)) log.warn({ pid: child.pid, reason }, `${name} ended unexpectedly`);
      channel.fail(new WorkerLost('unavailable', `the ${name} ended unexpectedly (${reason})`));
    };
    child.once('exit', (code, signal) => onEnded(signal === null ? `exit code ${code}` : `signal ${signal}`));
    child.on('error', (error) => onEnded(error.message));
    this.#workers.add(worker);
    if (child.pid !== undefined) onStarted?.(child);
    return worker;
  }

  #end(worker: Worker<Service>): void {
    this.#workers.delete(worker);
    worker.child.kill('SIGKILL');
  }
}

/** Serves the parent's calls in a worker process. The worker exits with its parent. */
export function serveParent(service: object): void {
  process.on('disconnect', () => process.exit());
  // Ignore SIGINT and SIGTERM, which a terminal and systemd send to all processes. Only the parent decides when its
  // workers stop.
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => {});
  offerToOomKiller();
  const handlers = invocationHandlers({ [SERVICE]: service });
  const { signal } = new AbortController();
  const connection: Channel = new Channel(process, async (method, params) => {
    const reply = await handlers[method as keyof typeof handlers](params as never, { connection, signal });
    // Flush Node's compile cache after each call. Node would write it only at a normal exit, but a worker is killed.
    setImmediate(flushCompileCache);
    return reply;
  });
}

/** If memory runs out, the kernel should kill a worker rather than its parent. */
function offerToOomKiller(): void {
  const file = '/proc/self/oom_score_adj';
  try {
    writeFileSync(file, String(Math.min(1000, Number(readFileSync(file, 'utf8')) + 500)));
  } catch {
    // Failing to raise the worker's OOM score is harmless, because the kernel usually kills the worker first anyway, as
    // the largest process.
  }
}

type Port = EventEmitter & { send?(message: Message, callback: () => void): unknown };

/** An RPC peer over Node's IPC channel, with calls in both directions. */
class Channel implements Peer {
  readonly #port: Port;
  readonly #calls = new Map<number, PromiseWithResolvers<RpcReply>>();
  #lastId = 0;
  #failure: Error | undefined;

  constructor(port: Port, handle: (method: string, params: unknown) => Promise<RpcReply>) {
    this.#port = port;
    port.on('message', (message: Message) => {
      const { id } = message;
      if (!('method' in message)) return this.#settle(message);
      handle(message.method, message.params)
        .then(({ result }) => this.#send({ id, result }))
        .catch((error: unknown) => {
          const { code, message } = toStrataError(error);
          this.#send({ id, error: { code, message, stack: error instanceof Error ? (error.stack ?? '') : '' } });
        });
    });
  }

  async call(method: string, params: unknown): Promise<RpcReply> {
    if (this.#failure !== undefined) throw this.#failure;
    const [id, call] = [++this.#lastId, Promise.withResolvers<RpcReply>()];
    this.#send({ id, method, params });
    this.#calls.set(id, call);
    return call.promise;
  }

  fail(error: Error): void {
    this.#failure ??= error;
    for (const { reject } of this.#calls.values()) reject(error);
    this.#calls.clear();
  }

  #settle(response: Exclude<Message, { method: string }>): void {
    const call = this.#calls.get(response.id);
    this.#calls.delete(response.id);
    if (!('error' in response)) return call?.resolve({ result: response.result });
    const { code, message, stack } = response.error;
    call?.reject(Object.assign(new StrataError(code, message), { stack }));
  }

  /** IPC send errors are ignored, because pending calls fail anyway when the other process exits. */
  #send(message: Message): void {
    this.#port.send?.(message, () => {});
  }
}
