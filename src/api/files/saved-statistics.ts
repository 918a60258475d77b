/**
 * Stores Postgres' cumulative statistics in a branch's WAL. Postgres writes them only to a file at shutdown. A
 * suspended compute therefore appends a logical message (postgres/logical-message.ts) with the prefix
 * "strata.statistics" and the file's bytes, deflated (RFC 1951).
 */
import { constants, deflateRawSync, inflateRawSync } from 'node:zlib';
import { encodeLogicalMessage, logicalMessageOf } from '../../postgres/logical-message.ts';

/** The file in which a stopped Postgres keeps its statistics (PGSTAT_STAT_PERMANENT_FILENAME). */
export const STATISTICS_PATH = 'pg_stat/pgstat.stat';
/** The name of the deflated file in a basebackup, for a caller that inflates it itself. */
export const DEFLATED_STATISTICS_PATH = `${STATISTICS_PATH}.deflated`;

/**
 * Postgres' statistics file is saved in the WAL only up to this size. Reading it back has the same limit, so saving a
 * larger file could prevent the branch from starting.
 */
export const STATISTICS_BYTES_MAX = 256 * 1024 * 1024;

const PREFIX = 'strata.statistics';
/** A larger file is deflated for speed instead of size. It has about 800 bytes per table with its indexes. */
const LARGE_BYTES = 1024 * 1024;

/** Returns the main data of the WAL record that stores the statistics. */
export function encodeStatisticsMessage(file: Buffer): Buffer {
  const level = file.length > LARGE_BYTES ? constants.Z_BEST_SPEED : constants.Z_DEFAULT_COMPRESSION;
  return encodeLogicalMessage(PREFIX, deflateRawSync(file, { level }));
}

/** Returns the deflated statistics in a logical message, or undefined for a message with another prefix. */
export function statisticsOfMessage(mainData: Buffer): Buffer | undefined {
  return logicalMessageOf(PREFIX, mainData);
}

/** Decompresses saved statistics. Throws if the bytes are corrupt. */
export function inflateStatistics(deflated: Buffer): Buffer {
  // Most of the file is zeros. With room for all of it in one chunk, zlib need not copy the result.
  const chunkSize = Math.min(Math.max(deflated.length * 64, constants.Z_DEFAULT_CHUNK), STATISTICS_BYTES_MAX);
  return inflateRawSync(deflated, { chunkSize, maxOutputLength: STATISTICS_BYTES_MAX });
}
