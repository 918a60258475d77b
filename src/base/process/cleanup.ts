import { startTimeLimit } from '../time-limit.ts';

/**
 * The timeout of a shutdown step: longer than any step's own limits, and shorter than the systemd unit's
 * `TimeoutStopSec`.
 */
const STEP_TIMEOUT_MS = 90_000;

type Step = () => void | Promise<void>;

/**
 * Shutdown steps, which run in the reverse order of their registration. A step that fails or does not finish in time
 * does not stop the others. Abandoning a step loses nothing, because the platform recovers from a crash at any point.
 */
export class Cleanup {
  readonly #steps: Step[] = [];
  readonly #stepTimeoutMs: number;
  #isRunning = false;

  constructor(stepTimeoutMs = STEP_TIMEOUT_MS) {
    this.#stepTimeoutMs = stepTimeoutMs;
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  add(step: Step): void {
    this.#steps.push(step);
  }

  async run(report: (message: string) => void = console.error): Promise<void> {
    this.#isRunning = true;
    for (let step = this.#steps.pop(); step !== undefined; step = this.#steps.pop()) {
      try {
        await this.#inTime(step);
      } catch (error) {
        report(`error during shutdown: ${error instanceof Error ? error.message : String(error)}`);
      }
    }
  }

  async #inTime(step: Step): Promise<void> {
    const late = Promise.withResolvers<never>();
    const limit = {
      step: `the step ${step.name || String(step)}`,
      limitMs: this.#stepTimeoutMs,
      outcome: 'the shutdown continues without it, and the next start recovers',
    };
    const endLimit = startTimeLimit(limit, late.reject);
    try {
      await Promise.race([step(), late.promise]);
    } finally {
      endLimit();
    }
  }
}
