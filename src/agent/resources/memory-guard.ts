/**
 * Keeps non-production computes from exhausting the host's memory. It needs no privileges and no cgroup.
 *
 * A query can allocate a gigabyte per second, and the agent's event loop can be late by seconds. A thread therefore
 * watches the memory and sends the signals (shortage-thread.ts). It starts with the first non-production compute. If
 * the kernel's OOM killer still comes first, it prefers those computes because of their higher OOM score.
 */
import { Worker } from 'node:worker_threads';
import { MEMORY_REASON } from '../../api/control.ts';
import type { MemoryStops } from '../../api/settings/host-resources.ts';
import { formatBytes } from '../../base/format.ts';
import type { Logger } from '../../base/log.ts';
import { counters } from '../../base/metrics.ts';
import { inRequest } from '../../base/request-id.ts';
import { setOomScores } from '../../compute/process/oom-score.ts';
import type { MeteredCompute } from './memory-meter.ts';

export interface StoppableCompute extends MeteredCompute {
  readonly memoryLimitFile: string;
  readonly exited: Promise<unknown>;
  die(reason: string): void;
}

export type Watched = Pick<StoppableCompute, 'memoryLimitFile' | 'buffersBytes'>;

/** Tells the thread to guard a compute or, without `watched`, to leave it alone. */
export interface GuardRequest {
  readonly postmaster: number;
  readonly watched: Watched | undefined;
}

export interface StopReport {
  readonly kind: 'sessions' | 'compute';
  readonly postmaster: number;
  readonly processCount: number;
  readonly excessBytes: number;
  readonly availableBytes: number;
}

const stopCount = counters(
  'strata_memory_stops_total',
  'Times that sessions or the compute of a non-production branch were stopped because memory ran short',
).of();

export class MemoryGuard {
  readonly #log: Logger;
  readonly #signal: AbortSignal;
  readonly #isInPod: boolean;
  /** The computes that have not exited, by the PID of their postmaster. */
  readonly #computes = new Map<number, StoppableCompute>();
  #thread: Worker | undefined;
  #stops: MemoryStops | undefined;

  /** Nothing is stopped in a pod, because its memory limit protects the other computes. */
  constructor(isInPod: boolean, log: Logger, signal: AbortSignal) {
    this.#isInPod = isInPod;
    this.#log = log;
    this.#signal = signal;
    signal.addEventListener('abort', () => void this.#thread?.terminate());
  }

  get stops(): MemoryStops | undefined {
    return this.#stops;
  }

  /** Call when a compute has started. */
  add(compute: StoppableCompute): void {
    const postmaster = compute.processId;
    if (postmaster === undefined) return;
    this.#computes.set(postmaster, compute);
    this.#update(postmaster, compute);
    void compute.exited.then(() => {
      if (this.#computes.get(postmaster) !== compute) return;
      this.#computes.delete(postmaster);
      this.#send({ postmaster, watched: undefined });
    });
  }

  /** Call when the compute's `isProduction` has changed. */
  noteChange(compute: StoppableCompute): void {
    const { processId: postmaster, isProduction } = compute;
    if (postmaster === undefined) return;
    setOomScores(postmaster, isProduction);
    this.#update(postmaster, compute);
  }

  #update(postmaster: number, compute: StoppableCompute): void {
    const { memoryLimitFile, buffersBytes } = compute;
    this.#send({ postmaster, watched: compute.isProduction ? undefined : { memoryLimitFile, buffersBytes } });
  }

  #send(request: GuardRequest): void {
    if (this.#isInPod || this.#signal.aborted) return;
    if (this.#thread === undefined && request.watched !== undefined) {
      this.#thread = new Worker(new URL('shortage-thread.ts', import.meta.url));
      this.#thread.on('message', (report: StopReport) => inRequest(undefined, () => this.#noteStop(report)));
      this.#thread.on('error', (error) => this.#log.error({ err: error }, 'memory shortages are no longer detected'));
      this.#thread.unref();
    }
    this.#thread?.postMessage(request, []);
  }

  #noteStop({ kind, postmaster, processCount, excessBytes, availableBytes }: StopReport): void {
    const compute = this.#computes.get(postmaster);
    if (compute === undefined) return;
    const { endpointId } = compute.spec;
    stopCount.value++;
    this.#stops = { count: (this.#stops?.count ?? 0) + 1, lastEndpointId: endpointId, lastAtMs: Date.now() };
    const message = `memory ran short: ${kind === 'compute' ? 'killed' : 'ended sessions of'} a non-production compute`;
    this.#log.warn({ endpointId, processCount, excessBytes, availableBytes }, message);
    if (kind === 'compute') compute.die(`${MEMORY_REASON}: the compute had grown by ${formatBytes(excessBytes)}`);
  }
}
