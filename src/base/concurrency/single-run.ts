/**
 * Runs background work one run at a time. A run continues while it finds work. If more work arrives after its last
 * check, another run starts when it ends.
 */
export class SingleRun {
  readonly #run: () => Promise<void>;
  readonly #isWanted: () => boolean;
  #current: Promise<void> | undefined;

  /**
   * `run` must never reject. `isWanted` returns whether there is work for which another run should start immediately.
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
