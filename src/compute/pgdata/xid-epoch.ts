/**
 * Raises the epoch of transaction IDs when a primary starts (`ComputeSpec.xidEpochMin`), as `pg_resetwal --epoch` does.
 * Tuples store only the low 32 bits of an ID, so no page changes. The primary's first checkpoint record carries the new
 * epoch to storage and to standbys.
 */
import { readFileSync } from 'node:fs';
import type { StartBasebackup } from '../../api/basebackup.ts';
import { decodeControlFile } from '../../postgres/control-file.ts';
import { controlFileOf } from './data-directory.ts';

const XIDS_PER_EPOCH = 2 ** 32;

/** Leaves a cluster with prepared transactions unchanged, because storage keeps them under their 64-bit IDs. */
export function withXidEpoch(basebackup: StartBasebackup, epochMin = 0): StartBasebackup {
  const { checkPoint, files } = basebackup;
  const nextXid = epochMin * XIDS_PER_EPOCH + (checkPoint.nextXid % XIDS_PER_EPOCH);
  if (nextXid <= checkPoint.nextXid || files.some(({ path }) => path.startsWith('pg_twophase/'))) return basebackup;
  return { ...basebackup, checkPoint: { ...checkPoint, nextXid } };
}

/** Returns true if a kept data directory has reached the epoch. */
export function hasXidEpoch(instanceDir: string, epochMin = 0): boolean {
  if (epochMin === 0) return true;
  const { checkPointCopy } = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
  return checkPointCopy.nextXid >= epochMin * XIDS_PER_EPOCH;
}
