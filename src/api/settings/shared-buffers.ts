/** The limits of `shared_buffers`, which the control plane validates and the agent applies. */
import { BYTES_PER_CU } from './compute-sizes.ts';
import type { TunedSetting } from './endpoint-settings.ts';

const MB = 1024 ** 2;
const UNIT_BYTES: Readonly<Record<string, number>> = { '': 8192, kB: 1024, MB, GB: 1024 * MB, TB: MB * MB };

/** The shared buffers that every compute can have. The memory that a wake reserves includes them. */
export const BASE_BUFFERS_BYTES = 128 * MB;
export const BUFFERS_BYTES_MIN = 16 * MB;
/** The largest part of a size's memory, or of a host's memory limit, that users can give to shared buffers. */
export const BUFFERS_SHARE_MAX = 0.5;

/** Parses a value as Postgres does: a number without a unit counts pages. Returns undefined if it is invalid. */
export function parseBuffers(text: string | undefined): number | undefined {
  const [, number, unit = ''] = /^((?:0|[1-9]\d*)(?:\.\d+)?) ?([kMGT]B)?$/.exec(text ?? '') ?? [];
  return number === undefined ? undefined : Math.round((Number(number) * UNIT_BYTES[unit]!) / 8192) * 8192;
}

/**
 * Returns the memory limit of a running compute of this size. Shared buffers cannot shrink, so those of an earlier,
 * larger size raise the limit until the next start. Queries thus keep at least half of the size's memory.
 */
export function memoryBytesOf(sizeCu: number, buffersBytes: number): number {
  const sizeBytes = sizeCu * BYTES_PER_CU;
  return sizeBytes + Math.max(0, Math.ceil((buffersBytes - sizeBytes * BUFFERS_SHARE_MAX) / MB) * MB);
}

/** Returns the advice for an endpoint whose data has outgrown its shared buffers, and otherwise undefined. */
export function describeOutgrownBuffers(
  endpointId: string,
  projectId: string,
  settings: readonly TunedSetting[] = [],
): string | undefined {
  const buffers = settings.find(({ name }) => name === 'shared_buffers');
  if (buffers?.source !== 'data' || buffers.next_value === undefined) return undefined;
  return (
    `shared_buffers is ${buffers.value}, but the data now calls for ${buffers.next_value}; to apply that, ` +
    `run "strata endpoints suspend ${endpointId} --project ${projectId}", which closes the endpoint's connections`
  );
}
