/**
 * The memory settings of one compute, and their origins. Production's shared buffers and WAL size can grow with its
 * data (buffer-growth.ts). Otherwise, they are fixed at the start, like the number of worker processes. The other
 * settings follow a change of the size limits, with a reload.
 */
import type { ComputeSpec } from '../../api/control.ts';
import { MIN_CU } from '../../api/settings/compute-sizes.ts';
import type { PgSettings, TunedSetting } from '../../api/settings/endpoint-settings.ts';
import { BASE_BUFFERS_BYTES, parseBuffers } from '../../api/settings/shared-buffers.ts';
import { formatBytes } from '../../base/format.ts';
import {
  cacheBytesOf,
  DATA_BUFFERS_BYTES_MAX,
  type Demand,
  grantedBuffers,
  type Host,
  maintenanceBytesOf,
  type Occupancy,
  type SizeRange,
  walBytesOf,
  walWriterDelayOf,
  wantedBuffers,
  workersOf,
} from './tuning-decision.ts';

export interface TuningHost {
  /** False if the kernel counts all mapped memory as used, so that buffers can have no room to grow. */
  readonly overcommits: boolean;
  describe(spec: ComputeSpec): Host;
  /** Leaves out what `tuning` itself holds. */
  occupancy(tuning: Tuning): Occupancy;
}

interface Start {
  readonly demand: Demand;
  readonly host: Host;
  readonly buffersBytes: number;
}

export class Tuning {
  readonly spec: ComputeSpec;
  isProduction: boolean;
  readonly #host: TuningHost;
  readonly #isForTests: boolean;
  #size: SizeRange | undefined;
  #start: Start | undefined;
  #beforeGrowth: Start | undefined;
  /** The buffers that are reserved for a growth, until Postgres has them. */
  #pending: Start | undefined;
  #hasRoomToGrow: boolean;

  /** A platform for tests keeps its small settings, unless a user sets `shared_buffers`. */
  constructor(spec: ComputeSpec, host: TuningHost, isForTests: boolean) {
    this.spec = spec;
    this.isProduction = spec.isProduction !== false;
    this.#host = host;
    this.#isForTests = isForTests;
    this.#size = sizeRangeOf(spec.leastCu, spec.greatestCu);
    const isPrimary = spec.readOnly === undefined;
    const isChosen = spec.pgSettings?.['shared_buffers'] !== undefined;
    this.#hasRoomToGrow = isPrimary && !isChosen && this.#isSizedByData && host.overcommits;
  }

  /** Whether the size of the branch's data can matter, at this start or a later one. */
  get followsData(): boolean {
    return this.spec.isTuned === true && !this.#isForTests;
  }

  /** The buffers that count against the host's budget. */
  get buffersBytes(): number {
    return (this.#pending ?? this.#start)?.buffersBytes ?? BASE_BUFFERS_BYTES;
  }

  /** The size to which the running Postgres could grow its buffers. Undefined if it cannot grow them. */
  get buffersBytesMax(): number | undefined {
    return this.#hasRoomToGrow ? DATA_BUFFERS_BYTES_MAX.production : undefined;
  }

  get canGrow(): boolean {
    return (this.#start?.buffersBytes ?? BASE_BUFFERS_BYTES) < (this.buffersBytesMax ?? 0);
  }

  /** The size that `grow` has reserved, until Postgres has it. */
  get pendingBytes(): number | undefined {
    return this.#pending?.buffersBytes;
  }

  /** Chooses the shared buffers, which count against the host's budget from now on. Replaces an earlier choice. */
  begin(dataBytes: number): void {
    const chosenBytes = this.spec.isTuned && parseBuffers(this.spec.pgSettings?.['shared_buffers']);
    if (this.#isForTests && chosenBytes === undefined) return;
    const demand = { size: this.#size, isProduction: this.isProduction && this.followsData, chosenBytes, dataBytes };
    const host = this.#host.describe(this.spec);
    let buffersBytes = this.spec.isTuned ? wantedBuffers(demand) : BASE_BUFFERS_BYTES;
    if (buffersBytes > BASE_BUFFERS_BYTES) buffersBytes = grantedBuffers(demand, host, this.#host.occupancy(this));
    this.#start = this.#beforeGrowth = { demand, host, buffersBytes };
  }

  /** Raises `buffersBytes` to what the data calls for. Returns false if the host has no room for all of that. */
  grow(dataBytes: number): boolean {
    if (!this.#isGrowing || this.#start === undefined) return true;
    const demand = { ...this.#start.demand, dataBytes };
    const wantedBytes = wantedBuffers(demand);
    if (wantedBytes <= this.buffersBytes) return true;
    const host = this.#host.describe(this.spec);
    const grantedBytes = grantedBuffers(demand, host, this.#host.occupancy(this));
    if (grantedBytes > this.buffersBytes) this.#pending = { demand, host, buffersBytes: grantedBytes };
    return grantedBytes === wantedBytes;
  }

  /** Call when Postgres has `buffersBytes`. The settings then follow. */
  completeGrowth(): void {
    this.#start = this.#pending ?? this.#start;
    this.#pending = undefined;
  }

  /** Call if Postgres cannot grow its buffers after all. */
  endGrowth(): void {
    this.#hasRoomToGrow = false;
    this.#pending = undefined;
  }

  /** Returns true if the new size limits change a setting. */
  resize(leastCu: number | undefined, greatestCu: number | undefined): boolean {
    const before = JSON.stringify(this.apply({}));
    this.#size = sizeRangeOf(leastCu, greatestCu);
    return JSON.stringify(this.apply({})) !== before;
  }

  /** Returns the settings to give to Postgres. Those of the endpoint win, but the buffers stay as they were granted. */
  apply(own: PgSettings = {}): PgSettings {
    const { shared_buffers: _, ...others } = own;
    const delayMs = this.#start && walWriterDelayOf(this.#beforeGrowth!.buffersBytes, this.#start.buffersBytes);
    return { ...this.#derived(), ...(delayMs && { wal_writer_delay: `${delayMs}ms` }), ...others };
  }

  needsRestart(own: PgSettings): boolean {
    return this.spec.isTuned === true && parseBuffers(own['shared_buffers']) !== this.#start?.demand.chosenBytes;
  }

  /** `dataBytes` is the present size of the branch's data, if it is known. */
  describe(own: PgSettings, dataBytes: number | undefined): TunedSetting[] {
    if (this.#start === undefined) return [];
    const automatic = (size: SizeRange | undefined) => (size === undefined ? 'host' : 'size');
    const { size: startSize } = this.#start.demand;
    // A replica's number of worker processes depends on its primary.
    const shown = Object.entries(this.#derived()).filter(
      ([name]) => name !== 'max_worker_processes' || this.spec.readOnly === undefined,
    );
    return shown.map(([name, value]): TunedSetting => {
      if (name === 'shared_buffers') return { name, value, ...this.#describeBuffers(this.#start!, dataBytes) };
      if (own[name] !== undefined) return { name, value: own[name], source: 'user' };
      if (name === 'max_wal_size') return { name, value, source: 'buffers' };
      return { name, value, source: automatic(name === 'max_worker_processes' ? startSize : this.#size) };
    });
  }

  get #isSizedByData(): boolean {
    return this.followsData && this.isProduction && this.#size === undefined;
  }

  get #isGrowing(): boolean {
    return this.#hasRoomToGrow && this.#isSizedByData;
  }

  #describeBuffers(
    { demand, buffersBytes }: Start,
    dataBytes = demand.dataBytes,
  ): Pick<TunedSetting, 'source' | 'note' | 'next_value'> {
    if (this.spec.isTuned === undefined) return { source: 'host' };
    const source = demand.chosenBytes === undefined ? (demand.size === undefined ? 'data' : 'size') : 'user';
    const wantedBytes = wantedBuffers(demand);
    const nextBytes = wantedBuffers({ ...demand, size: this.#size, isProduction: this.isProduction, dataBytes });
    if (this.#isGrowing) {
      const grantedBytes = grantedBuffers({ ...demand, dataBytes }, this.#start!.host, this.#host.occupancy(this));
      const hasRoom = Math.max(buffersBytes, grantedBytes) >= nextBytes;
      return hasRoom ? { source } : { source, note: `the host has no room for ${formatMemory(nextBytes)}` };
    }
    // Data always grows a little, which is no reason for a restart.
    const isDue = source === 'data' && !this.#size ? nextBytes >= 2 * wantedBytes : nextBytes !== wantedBytes;
    const next = formatMemory(nextBytes);
    if (isDue) return { source, note: `changes to ${next} at the next start, if the host has room`, next_value: next };
    if (buffersBytes < wantedBytes)
      return { source, note: `the host had no room for ${formatMemory(wantedBytes)} at the start` };
    if (wantedBytes < (demand.chosenBytes ?? 0))
      return { source, note: `${formatBytes(demand.chosenBytes!)} is more than half of the minimum size` };
    return { source };
  }

  #derived(): PgSettings {
    if (this.#start === undefined) return {};
    const { demand, host, buffersBytes } = this.#start;
    const current = { ...demand, size: this.#size };
    const { all } = workersOf(demand, this.spec.isTuned ? host : { ...host, cpuCount: 1 });
    const { parallel, each } = workersOf(current, host);
    return {
      shared_buffers: formatMemory(buffersBytes),
      maintenance_work_mem: formatMemory(maintenanceBytesOf(current, host)),
      effective_cache_size: formatMemory(cacheBytesOf(current, host)),
      max_wal_size: formatMemory(walBytesOf(demand.isProduction ? buffersBytes : 0, host)),
      max_worker_processes: String(all),
      max_parallel_workers: String(Math.min(all, parallel)),
      max_parallel_workers_per_gather: String(each),
      max_parallel_maintenance_workers: String(each),
    };
  }
}

function sizeRangeOf(leastCu: number | undefined, greatestCu: number | undefined): SizeRange | undefined {
  return greatestCu === undefined ? undefined : { leastCu: leastCu ?? MIN_CU, greatestCu };
}

/** Formats a size as SHOW does. */
function formatMemory(bytes: number): string {
  if (bytes % 2 ** 30 === 0) return `${bytes / 2 ** 30}GB`;
  return bytes % 2 ** 20 === 0 ? `${bytes / 2 ** 20}MB` : `${bytes / 1024}kB`;
}
