/**
 * Reuses large buffers of one size. A new buffer for each use would cause page faults and full garbage collections.
 * Buffers that have not been needed for a while are dropped, so an idle process holds none.
 */
const UNUSED_MS = 4_000;

export class SpareBuffers {
  readonly sizeBytes: number;
  readonly #spare: Buffer[] = [];
  /** The number of buffers that have stayed spare since the timer was set. */
  #unusedCount = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(sizeBytes: number) {
    this.sizeBytes = sizeBytes;
  }

  /** Returns a buffer with arbitrary contents. */
  take(): Buffer {
    const buffer = this.#spare.pop() ?? Buffer.allocUnsafeSlow(this.sizeBytes);
    this.#unusedCount = Math.min(this.#unusedCount, this.#spare.length);
    return buffer;
  }

  /** Accepts a buffer from `take`. Nothing may use it afterwards. */
  give(buffer: Buffer): void {
    this.#spare.push(buffer);
    if (this.#timer === undefined) this.#dropUnused();
  }

  #dropUnused(): void {
    this.#spare.splice(0, this.#unusedCount);
    this.#unusedCount = this.#spare.length;
    this.#timer = this.#spare.length === 0 ? undefined : setTimeout(() => this.#dropUnused(), UNUSED_MS).unref();
  }
}
