/**
 * Long computations for one request, cut into slices so that the event loop serves other clients in between. Such a
 * computation is a generator that yields after each slice.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';

export type Sliced<T> = Generator<void, T, void>;

/**
 * How much input is processed before yielding to the event loop, in bytes or characters. It takes a few milliseconds at
 * most.
 */
export const SLICE_LENGTH = 32 * 1024;

/**
 * Runs a generator's computation, and yields to the event loop between its steps. Returns the result directly if the
 * first step finishes the computation. Otherwise returns a promise, which rejects if `signal` is aborted.
 */
export function runSliced<T>(work: Sliced<T>, signal: AbortSignal): T | Promise<T> {
  const first = work.next();
  return first.done === true ? first.value : runRest(work, signal);
}

/** Runs a generator's computation to its end, without yielding to the event loop. */
export function runAtOnce<T>(work: Sliced<T>): T {
  for (;;) {
    const step = work.next();
    if (step.done === true) return step.value;
  }
}

/** Returns the end of the slice of `text` that begins at `start`. A slice never splits a surrogate pair. */
export function sliceEnd(text: string, start: number): number {
  const end = start + SLICE_LENGTH;
  if (end >= text.length) return text.length;
  return text.codePointAt(end - 1)! > 0xffff ? end + 1 : end;
}

/**
 * Builds a text from many small strings. Concatenating them with `+=` would retain about 50 extra bytes per string
 * until the text is complete.
 */
export class TextBuilder {
  readonly #joined: string[] = [];
  #recent: string[] = [];

  add(text: string): void {
    if (this.#recent.push(text) < 4096) return;
    this.#joined.push(this.#recent.join(''));
    this.#recent = [];
  }

  finish(): string {
    return [...this.#joined, this.#recent.join('')].join('');
  }
}

async function runRest<T>(work: Sliced<T>, signal: AbortSignal): Promise<T> {
  for (;;) {
    await nextTurn();
    signal.throwIfAborted();
    const step = work.next();
    if (step.done === true) return step.value;
  }
}
