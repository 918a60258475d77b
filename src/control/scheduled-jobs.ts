/** Runs the scheduled jobs, such as branch expiration. Every few seconds, each job checks whether it has work to do. */
import type { Logger } from '../base/log.ts';
import { tunable } from '../base/process/tunable.ts';

const CHECK_INTERVAL_MS = tunable('SCHEDULE_MS', 5_000);

export class ScheduledJobs {
  readonly #log: Logger;
  readonly #jobs: Record<string, () => void>;
  #timer: NodeJS.Timeout | undefined;

  /** `jobs` is keyed by the name that appears in log messages. */
  constructor(log: Logger, jobs: Readonly<Record<string, () => void>>) {
    this.#log = log;
    this.#jobs = { ...jobs };
  }

  add(name: string, job: () => void): void {
    this.#jobs[name] = job;
  }

  start(): void {
    this.#timer = setInterval(() => this.runOnce(), CHECK_INTERVAL_MS);
    this.#timer.unref();
  }

  close(): void {
    clearInterval(this.#timer);
  }

  runOnce(): void {
    for (const [name, job] of Object.entries(this.#jobs)) {
      try {
        job();
      } catch (error) {
        this.#log.error({ err: error }, `${name} failed`);
      }
    }
  }
}

/** Returns a scheduled job that runs `work` in its first round, and then at most once per `intervalMs`. */
export function every(intervalMs: number, now: () => number, work: () => void): () => void {
  let dueMs = 0;
  return () => {
    if (now() < dueMs) return;
    dueMs = now() + intervalMs;
    work();
  };
}
