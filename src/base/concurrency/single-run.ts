/**
 * Runs a background task, with at most one run in progress at a time. A run continues for as long as it finds work. If
 * work arrives after the run's last check, a new run starts as soon as that one ends.
 */
export class SingleRun {
  readonly #run: () => Promise<void>;
  readonly #isWanted: () => boolean;
  #current: Promise<void> | undefined;

  /**
   * `run` is the background task, and must never reject. `isWanted` returns true if work remains, in which case the
   * task runs again immediately.
   */
  constructor(run: () => Promise<void>, isWanted: () => boolean) {
    this.#run = run;
    this.#isWanted = isWanted;
  }

  /** Resolves when the current run of the background task has ended. Undefined if the task is not running. */
  get current(): Promise<void> | undefined {
    return this.#current;
  }

  /** Call when there is work. Starts the background task unless it is running. */
  start(): void {
    this.#current ??= this.#run().finally(() => {
      this.#current = undefined;
      if (this.#isWanted()) this.start();
    });
  }

  /** Resolves when the background task is not running and has no work left. */
  async settled(): Promise<void> {
    while (this.#current !== undefined) await this.#current;
  }
}
