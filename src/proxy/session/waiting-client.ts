/**
 * A client that is waiting for its endpoint to wake. Its socket is read meanwhile, because a disconnect would otherwise
 * go unnoticed. Clients rarely send anything at this stage, and any data is buffered.
 */
import type { Duplex } from 'node:stream';
import { StrataError } from '../../base/errors.ts';

/** Beyond this many buffered bytes, the client is paused until it is served. */
const RETAINED_BYTES_MAX = 16 * 1024;

export class WaitingClient {
  readonly #client: Duplex;
  readonly #gone = new AbortController();
  readonly #chunks: Buffer[] = [];
  #length = 0;

  constructor(client: Duplex) {
    this.#client = client;
    client.once('close', this.#leave);
    client.once('end', this.#leave);
    this.read();
  }

  /** A signal that is aborted when the client disconnects. */
  get gone(): AbortSignal {
    return this.#gone.signal;
  }

  /** Pauses the client and returns its buffered bytes. Call `read` to resume if the client has to keep waiting. */
  hold(): Buffer {
    this.#client.off('data', this.#keep);
    this.#client.pause();
    return Buffer.concat(this.#chunks);
  }

  read(): void {
    this.#client.on('data', this.#keep);
    this.#client.resume();
  }

  readonly #leave = (): void => this.#gone.abort(new StrataError('unavailable', 'the client disconnected'));

  readonly #keep = (chunk: Buffer): void => {
    this.#chunks.push(chunk);
    this.#length += chunk.length;
    if (this.#length > RETAINED_BYTES_MAX) this.#client.pause();
  };
}
