/**
 * Reuses large buffers of one size. A new buffer for each use would cause page faults and full garbage collections.
 * Spare buffers are kept only until the next full collection, so an idle process holds none.
 */
export class SpareBuffers {
  readonly sizeBytes: number;
  #spare = new WeakRef<Buffer[]>([]);

  constructor(sizeBytes: number) {
    this.sizeBytes = sizeBytes;
  }

  /** Returns a buffer with arbitrary contents. */
  take(): Buffer {
    return this.#spare.deref()?.pop() ?? Buffer.allocUnsafeSlow(this.sizeBytes);
  }

  /** Accepts a buffer from `take`. Nothing may use it afterwards. */
  give(buffer: Buffer): void {
    const spare = this.#spare.deref();
    if (spare === undefined) this.#spare = new WeakRef([buffer]);
    else spare.push(buffer);
  }
}
