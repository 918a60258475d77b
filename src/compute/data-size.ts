/**
 * The size of a branch's data, which a start needs before it writes the configuration. A basebackup lists it. A wake
 * with a kept cache has no basebackup, and should not wait for the pageserver. The size is therefore measured at the
 * suspend, and stored in the cache's mark. It is only a hint: a wrong size gives too many or too few shared buffers.
 */
import type { StartBasebackup } from '../api/basebackup.ts';
import type { DataSize } from '../api/pageserver.ts';
import { BASE_BUFFERS_BYTES } from '../api/settings/shared-buffers.ts';
import { within } from '../base/time-limit.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { BLOCK_SIZE } from '../postgres/page-size.ts';
import type { ComputeOptions } from './compute-options.ts';

const TIMEOUT_MS = 1_000;
/** A small branch is measured again after this much WAL. */
const STALE_BYTES = 16 * 1024 ** 2;

export function dataSizeOf({ relations, lsn }: StartBasebackup): DataSize {
  let bytes = 0;
  relations.forEach(({ blocks }) => (bytes += blocks * BLOCK_SIZE));
  return { bytes, lsn };
}

/** Estimates the size at `lsn`. The WAL after the measurement counts as new data. */
export function dataBytesAt(size: DataSize | undefined, lsn: Lsn): number {
  return size === undefined ? 0 : size.bytes + Math.max(0, lsn - size.lsn);
}

/** Asks the pageserver. Resolves to undefined if the size cannot matter, or the pageserver does not respond in time. */
export async function measureData({ spec, environment, tuning }: ComputeOptions): Promise<DataSize | undefined> {
  if (!tuning.followsData) return undefined;
  return within(TIMEOUT_MS, environment.pageserver.dataSize(spec.timelineId)).catch(() => undefined);
}

/** Returns the size to store with a cache that ends at `lsn`. A small branch with few changes needs no request. */
export async function refreshDataSize(
  options: ComputeOptions,
  known: DataSize | undefined,
  lsn: Lsn,
): Promise<DataSize | undefined> {
  const isSmall = known !== undefined && lsn - known.lsn < STALE_BYTES && dataBytesAt(known, lsn) <= BASE_BUFFERS_BYTES;
  return isSmall ? known : ((await measureData(options)) ?? known);
}
