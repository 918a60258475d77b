/**
 * A pool of reusable arenas: the large memory blocks in which in-memory layers store their entries. Allocating and
 * dropping 4 MiB a hundred times per second would trigger a full garbage collection every few dozen arenas, and make
 * the kernel zero their pages again.
 *
 * Invariant: no view of a released arena may be retained. A released arena is either reused by the next layer or
 * detached immediately, so a stale view soon fails instead of showing unrelated data.
 */

import { viewOf } from './copy-bytes.ts';

export const ARENA_BYTES_MAX = 4 * 1024 * 1024;
const ARENA_BYTES_MIN = 16 * 1024;
/**
 * The most released memory blocks (arenas) to pool for reuse, which is enough for the largest in-memory layer and its
 * copy. Any further blocks are freed.
 */
const FREE_COUNT_MAX = 96;
/** The pooled memory blocks are freed if none has been requested for this long. */
const FREE_MS = 5_000;

export interface Arena {
  readonly bytes: Buffer;
  readonly view: DataView;
  /** The same memory as `bytes`, viewed as 32-bit words in native byte order. */
  readonly words: Int32Array;
}

const free: Arena[] = [];
let timer: NodeJS.Timeout | undefined;

/**
 * Returns an uninitialised memory block (arena) for an in-memory layer. Its size is about `bytesWanted`, and at least
 * `bytesMin`.
 */
export function takeArena(bytesMin: number, bytesWanted: number): Arena {
  const wanted = Math.min(ARENA_BYTES_MAX, Math.max(ARENA_BYTES_MIN, bytesWanted));
  const size = Math.max(wanted, (bytesMin + 3) & ~3);
  if (size === ARENA_BYTES_MAX) {
    timer?.refresh();
    const used = free.pop();
    if (used !== undefined) return used;
  }
  return arenaOf(Buffer.allocUnsafeSlow(size).buffer);
}

export function arenaOf(memory: ArrayBuffer): Arena {
  const bytes = Buffer.from(memory);
  return { bytes, view: viewOf(bytes), words: new Int32Array(memory) };
}

/** Returns a memory block to the pool, or frees it if it cannot be pooled. The caller must hold no views of it. */
export function releaseArena(arena: Arena): void {
  if (arena.bytes.length === ARENA_BYTES_MAX && free.length < FREE_COUNT_MAX) {
    free.push(arena);
    timer ??= setTimeout(freeArenas, FREE_MS).unref();
  } else {
    detach(arena);
  }
}

/** Frees all pooled memory blocks immediately. */
export function freeArenas(): void {
  clearTimeout(timer);
  timer = undefined;
  for (const arena of free.splice(0)) detach(arena);
}

/** Frees a memory block immediately by detaching its ArrayBuffer, instead of waiting for garbage collection. */
function detach({ bytes }: Arena): void {
  (bytes.buffer as ArrayBuffer).transfer(0);
}
