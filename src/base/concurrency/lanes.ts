/**
 * A keyed mutex. Work with the same key runs one task at a time, in request order. Different keys do not wait for each
 * other.
 */
export class Lanes {
  readonly #tails = new Map<string, Promise<unknown>>();

  /** Runs `work` once all earlier work with this key has finished, whether it succeeded or failed. */
  run<T>(lane: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(lane) ?? Promise.resolve();
    const result = before.then(work, work);
    const tail = result
      .then(
        () => undefined,
        () => undefined,
      )
      .then(() => {
        if (this.#tails.get(lane) === tail) this.#tails.delete(lane);
      });
    this.#tails.set(lane, tail);
    return result;
  }

  isBusy(lane: string): boolean {
    return this.#tails.has(lane);
  }
}
