/**
 * Tracks the boundaries of a server's messages, to know whether the data read so far ends with a whole message. A
 * message is a type byte, a four-byte length that includes itself, and the body.
 */
export class MessageBoundary {
  readonly #header = Buffer.alloc(5);
  #headerLength = 0;
  #left = 0;

  get isReached(): boolean {
    return this.#left === 0 && this.#headerLength === 0;
  }

  advance(data: Buffer): void {
    for (let at = 0; at < data.length;) {
      if (this.#left > 0) {
        const size = Math.min(this.#left, data.length - at);
        this.#left -= size;
        at += size;
        continue;
      }
      const size = data.copy(this.#header, this.#headerLength, at);
      at += size;
      this.#headerLength += size;
      if (this.#headerLength < this.#header.length) return;
      this.#left = this.#header.readUInt32BE(1) - 4;
      this.#headerLength = 0;
    }
  }
}
