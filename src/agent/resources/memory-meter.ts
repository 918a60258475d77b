/**
 * Measures the memory of this host's computes, for the control plane's wake queue.
 *
 * A compute starts small and grows, so it reserves all of its shared buffers from the start. A background loop measures
 * the processes; a wake only reads the results.
 */
import { availableParallelism } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import type { HostMemory } from '../../api/settings/host-resources.ts';
import { BASE_BUFFERS_BYTES } from '../../api/settings/shared-buffers.ts';
import { memoryWithChildren, type ProcessMemory } from './process-usage.ts';
import { SystemMemory } from './system-memory.ts';

export interface MeteredCompute {
  readonly spec: { readonly endpointId: string };
  readonly isProduction: boolean;
  readonly processId: number | undefined;
  readonly buffersBytes: number;
}

interface Measured {
  readonly sinceMs: number;
  memory: ProcessMemory;
  dueAtMs: number;
}

const MB = 1024 ** 2;
/** The shared memory of a compute with the base amount of shared buffers. It includes WAL buffers and lock tables. */
const SHARED_BYTES = BASE_BUFFERS_BYTES + 16 * MB;
/** Further buffers come with headers, hash entries, and larger WAL and SLRU buffers. */
const BUFFER_OVERHEAD = 1 / 16;
/** The private memory reserved for a new compute: enough for Postgres' background processes and a few sessions. */
const PRIVATE_BYTES = 32 * MB;
/**
 * Headroom for a compute that has outgrown its initial memory reservation, as a fraction of its current use. The
 * reservation becomes the current use plus this headroom.
 */
const GROWTH_SHARE = 0.25;
/** Memory set aside for the platform's own processes, the operating system and a minimum of page cache. */
const PLATFORM_BYTES = 512 * MB;
const PLATFORM_SHARE = 0.15;
/** The fraction of total memory that wakes must leave available. */
const MARGIN_SHARE = 0.05;
const MARGIN_BYTES_MAX = 1024 * MB;
/**
 * For this long after a compute starts, memory accounting assumes that it will still grow to use all of its reserved
 * memory.
 */
const GROWING_MS = 10_000;
const INTERVAL_MS = 1_000;
/**
 * The interval between memory measurements of a stable compute, whose private memory has changed by less than a
 * megabyte.
 */
const STEADY_INTERVAL_MS = 3_000;
/** The pause after measuring one compute. It bounds the meter's work per second, however many computes run. */
const PAUSE_MS = 20;
/** Read once, because the agent may later pin itself to a CPU. */
export const CPU_COUNT = availableParallelism();
/** One per CPU, because further starts delay commits. */
const STARTS_MAX = Math.max(2, CPU_COUNT);
const UNMEASURED: ProcessMemory = { privateBytes: 0, sharedBytes: 0 };

export const WAKE_BYTES = SHARED_BYTES + PRIVATE_BYTES;

export function defaultMemoryLimit(totalBytes: number): number {
  return Math.max(WAKE_BYTES, Math.floor(totalBytes * (1 - PLATFORM_SHARE)) - PLATFORM_BYTES);
}

/** The shared memory that a compute with these shared buffers reserves. */
export function sharedBytesOf(buffersBytes: number): number {
  return SHARED_BYTES + Math.max(0, buffersBytes - BASE_BUFFERS_BYTES) * (1 + BUFFER_OVERHEAD);
}

export function reservedBytesOf({ privateBytes, sharedBytes }: ProcessMemory, buffersBytes: number): number {
  const processBytes = Math.max(Math.ceil(privateBytes * (1 + GROWTH_SHARE)), PRIVATE_BYTES);
  return Math.max(sharedBytes, sharedBytesOf(buffersBytes)) + processBytes;
}

/** The memory that a compute uses beyond what its wake reserved. */
export function excessBytesOf({ privateBytes, sharedBytes }: ProcessMemory, buffersBytes: number): number {
  return Math.max(0, privateBytes - PRIVATE_BYTES) + Math.max(0, sharedBytes - sharedBytesOf(buffersBytes));
}

export class MemoryMeter {
  readonly #system = new SystemMemory();
  readonly #computes: () => readonly MeteredCompute[];
  readonly #limitBytes: number | undefined;
  readonly #measured = new WeakMap<MeteredCompute, Measured>();

  /** An undefined `limitBytes` means this host's default memory limit for computes. */
  constructor(computes: () => readonly MeteredCompute[], limitBytes: number | undefined, signal: AbortSignal) {
    this.#computes = computes;
    this.#limitBytes = limitBytes;
    void this.#keepMeasuring(signal);
  }

  capacity(): { readonly totalBytes: number; readonly limitBytes: number } {
    const { totalBytes } = this.#system.read();
    return { totalBytes, limitBytes: this.#limitBytes ?? defaultMemoryLimit(totalBytes) };
  }

  read(): HostMemory {
    const { totalBytes, availableBytes } = this.#system.read();
    let growthBytes = 0;
    const computes = this.#computes().map((compute) => {
      const { sinceMs, memory } = this.#entryOf(compute);
      const { isProduction, buffersBytes } = compute;
      const usedBytes = memory.privateBytes + memory.sharedBytes;
      const reservedBytes = reservedBytesOf(memory, buffersBytes);
      if (performance.now() - sinceMs < GROWING_MS) growthBytes += reservedBytes - usedBytes;
      return { endpointId: compute.spec.endpointId, usedBytes, reservedBytes, buffersBytes, isProduction };
    });
    return {
      limitBytes: this.#limitBytes ?? defaultMemoryLimit(totalBytes),
      availableBytes: availableBytes - Math.min(Math.ceil(totalBytes * MARGIN_SHARE), MARGIN_BYTES_MAX) - growthBytes,
      wakeBytes: WAKE_BYTES,
      startsMax: STARTS_MAX,
      computes,
    };
  }

  #entryOf(compute: MeteredCompute): Measured {
    let entry = this.#measured.get(compute);
    if (entry === undefined)
      this.#measured.set(compute, (entry = { sinceMs: performance.now(), memory: UNMEASURED, dueAtMs: 0 }));
    return entry;
  }

  async #keepMeasuring(signal: AbortSignal): Promise<void> {
    while (await sleep(INTERVAL_MS, true, { signal, ref: false }).catch(() => false)) {
      for (const compute of this.#computes()) {
        const { processId } = compute;
        const entry = this.#entryOf(compute);
        if (processId === undefined || performance.now() < entry.dueAtMs) continue;
        const memory = memoryWithChildren(processId) ?? UNMEASURED;
        const isSteady = Math.abs(memory.privateBytes - entry.memory.privateBytes) < MB;
        entry.memory = memory;
        entry.dueAtMs = isSteady ? performance.now() + STEADY_INTERVAL_MS : 0;
        await sleep(PAUSE_MS, undefined, { ref: false });
      }
    }
  }
}
