/**
 * A running job, through which its work reports progress and learns of a cancellation. A cancellation is a failure
 * that the work raises itself, so the same code cleans up after both.
 */
import { StrataError } from '../../base/errors.ts';
import type { JobKind, JobStep } from './job-kinds.ts';

const INTERRUPT_INTERVAL_MS = 1000;

export interface JobRefs {
  /** Absent for a job of the whole platform. */
  readonly projectId?: string;
  readonly branchId?: string;
  readonly endpointId?: string;
  /** The branches that the job locks. The default is its branch. */
  readonly lockedIds?: readonly string[];
  /** The source of a merge, which is locked in the mode `compare`. */
  readonly sourceId?: string;
  /** The name under which the job is listed. The default is the label of its branch. */
  readonly label?: string;
}

export interface JobRunner<Kind extends JobKind = JobKind> {
  /** Records a job, runs it, and records its outcome. */
  perform<T>(kind: Kind, refs: JobRefs, work: (job: Job) => Promise<T>): Promise<T>;
}

export class JobCancelled extends StrataError {
  constructor(message: string) {
    super('conflict', message);
  }
}

interface JobRecord {
  onStep?(step: JobStep): Promise<void> | undefined;
  onCancel?(): void;
  /** Can cancel the job, just before it begins a step or commits. */
  authorize?(): void;
  onCommit?(): void;
}

export class Job {
  readonly id: string;
  currentStep: JobStep | undefined;
  /** Describes the progress within the current step. */
  progress: (() => string | undefined) | undefined;
  /** True once the job is past its point of no return. */
  isCommitted = false;
  readonly #record: JobRecord;
  readonly #aborter = new AbortController();

  constructor(id: string, record: JobRecord = {}) {
    this.id = id;
    this.#record = record;
  }

  get signal(): AbortSignal {
    return this.#aborter.signal;
  }

  /** Begins a step. Throws if the job is cancelled. */
  async step(step: JobStep): Promise<void> {
    [this.currentStep, this.progress] = [step, undefined];
    await this.#record.onStep?.(step);
    this.#record.authorize?.();
    this.signal.throwIfAborted();
  }

  /** Passes the point of no return, or throws if the job is cancelled. Call it first in the deciding transaction. */
  commit(): void {
    this.#record.authorize?.();
    this.signal.throwIfAborted();
    this.#record.onCommit?.();
    this.isCommitted = true;
  }

  /** Asks the work to stop, unless it is too late. Any other reason than `JobCancelled` counts as a failure. */
  cancel(reason: StrataError = new JobCancelled(`operation ${this.id} was cancelled`)): void {
    if (this.isCommitted || this.signal.aborted) return;
    try {
      if (reason instanceof JobCancelled) this.#record.onCancel?.();
    } finally {
      // Stop even if the record cannot be written, because the job may be what fills the disk.
      this.#aborter.abort(reason);
    }
  }
}

/** Waits for work that takes no signal. `stop` is repeated after an abort, because the work may not have begun yet. */
export async function interruptible<T>(signal: AbortSignal | undefined, work: Promise<T>, stop: () => unknown) {
  let timer: NodeJS.Timeout | undefined;
  const interrupt = (): void => {
    timer = setTimeout(interrupt, INTERRUPT_INTERVAL_MS).unref();
    new Promise((resolve) => resolve(stop())).catch(() => {});
  };
  if (signal?.aborted) interrupt();
  signal?.addEventListener('abort', interrupt);
  try {
    return await work;
  } finally {
    signal?.removeEventListener('abort', interrupt);
    clearTimeout(timer);
  }
}
