/**
 * Tracks the shared buffers of this host's computes, from their start until their exit, and describes the host to
 * compute/tuning/. The wake queue admits a compute with the base amount of buffers. A compute gets more only from
 * memory that is free at that moment, so large buffers never make its own wake wait.
 */
import { readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import type { ComputeSpec } from '../../api/control.ts';
import { BYTES_PER_CU } from '../../api/settings/compute-sizes.ts';
import { BASE_BUFFERS_BYTES } from '../../api/settings/shared-buffers.ts';
import { readDiskSpace } from '../../base/disk/disk-space.ts';
import type { ComputeEnvironment } from '../../compute/compute-options.ts';
import { Tuning, type TuningHost } from '../../compute/tuning/tuning.ts';
import type { Host, Occupancy } from '../../compute/tuning/tuning-decision.ts';
import { CPU_COUNT, defaultMemoryLimit, type MemoryMeter, sharedBytesOf, WAKE_BYTES } from './memory-meter.ts';

export interface BufferBudgetOptions {
  readonly meter: MemoryMeter;
  readonly environment: Pick<ComputeEnvironment, 'sharedMemoryDir' | 'isInPod' | 'isForTests' | 'cacheBytes'>;
  readonly computesDir: string;
  /** The configured disk budget of the computes' caches. */
  readonly diskLimitBytes: number | undefined;
}

const STRICT_OVERCOMMIT = 2;

export class BufferBudget implements TuningHost {
  readonly overcommits = readOvercommitMode() !== STRICT_OVERCOMMIT;
  readonly #options: BufferBudgetOptions;
  readonly #tunings = new Set<Tuning>();

  constructor(options: BufferBudgetOptions) {
    this.#options = options;
  }

  /** Call before a compute starts. `release` must follow when it has exited, or has failed to start. */
  open(spec: ComputeSpec): Tuning {
    const tuning = new Tuning(spec, this, this.#options.environment.isForTests === true);
    this.#tunings.add(tuning);
    return tuning;
  }

  release(tuning: Tuning): void {
    this.#tunings.delete(tuning);
  }

  /**
   * A pod is resized only after its compute has started, and the resize can be rejected. Its present limit therefore
   * bounds the buffers. Only the settings that allocate nothing anticipate the new size.
   */
  describe({ greatestCu }: ComputeSpec): Host {
    const { meter, environment, computesDir, diskLimitBytes = Infinity } = this.#options;
    const { totalBytes, limitBytes } = meter.capacity();
    const isResized = environment.isInPod === true && greatestCu !== undefined;
    return {
      totalBytes: isResized ? greatestCu * BYTES_PER_CU : totalBytes,
      limitBytes: Math.min(limitBytes, defaultMemoryLimit(totalBytes)),
      cpuCount: isResized ? greatestCu : CPU_COUNT,
      segmentBytes: environment.isInPod ? Infinity : readDiskSpace(dirname(environment.sharedMemoryDir)).freeBytes,
      diskBytes: Math.min(readDiskSpace(computesDir).freeBytes, diskLimitBytes, environment.cacheBytes ?? Infinity),
    };
  }

  occupancy(own: Tuning): Occupancy {
    const { limitBytes, availableBytes, computes } = this.#options.meter.read();
    const runningIds = new Set(computes.map(({ endpointId }) => endpointId));
    const others = [...this.#tunings].filter((each) => each !== own);
    const counts = ({ isProduction }: { isProduction?: boolean }): boolean =>
      !own.isProduction || isProduction === true;
    const startingBytes = (tunings: readonly Tuning[]): number =>
      sum(tunings, (each) => (runningIds.has(each.spec.endpointId) ? 0 : sharedBytesOf(each.buffersBytes)));
    const reservedBytes =
      sum(computes.filter(counts), (each) => each.reservedBytes) + startingBytes(others.filter(counts));
    const extraBytes = (isProduction: boolean): number =>
      sum(others, (each) =>
        each.isProduction === isProduction ? Math.max(0, each.buffersBytes - BASE_BUFFERS_BYTES) : 0,
      );
    return {
      productionExtraBytes: extraBytes(true),
      otherExtraBytes: extraBytes(false),
      roomBytes: Math.min(limitBytes - reservedBytes, availableBytes - startingBytes(others)) - WAKE_BYTES,
    };
  }
}

function readOvercommitMode(): number | undefined {
  try {
    return Number(readFileSync('/proc/sys/vm/overcommit_memory', 'latin1'));
  } catch {
    return undefined;
  }
}

function sum<T>(items: readonly T[], valueOf: (item: T) => number): number {
  return items.reduce((total, item) => total + valueOf(item), 0);
}
