/**
 * Stores Postgres' cumulative statistics in a branch's WAL. Postgres writes them only to a file at shutdown. A
 * suspended compute therefore appends a logical message (postgres/logical-message.ts) with the prefix
 * "strata.statistics" and the file's bytes, deflated (RFC 1951).
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib';
import { encodeLogicalMessage, logicalMessageOf } from '../../postgres/logical-message.ts';

/** The file in which a stopped Postgres keeps its statistics (PGSTAT_STAT_PERMANENT_FILENAME). */
export const STATISTICS_PATH = 'pg_stat/pgstat.stat';

/**
 * Postgres' statistics file is saved in the WAL only up to this size. Reading it back has the same limit, so saving a
 * larger file could prevent the branch from starting.
 */
export const STATISTICS_BYTES_MAX = 256 * 1024 * 1024;

const PREFIX = 'strata.statistics';

/** Returns the main data of the WAL record that stores the statistics. */
export function encodeStatisticsMessage(file: Buffer): Buffer {
  return encodeLogicalMessage(PREFIX, deflateRawSync(file));
}

/** Returns the deflated statistics in a logical message, or undefined for a message with another prefix. */
export function statisticsOfMessage(mainData: Buffer): Buffer | undefined {
  return logicalMessageOf(PREFIX, mainData);
}

/** Decompresses saved statistics. Throws if the bytes are corrupt. */
export function inflateStatistics(deflated: Buffer): Buffer {
  return inflateRawSync(deflated, { maxOutputLength: STATISTICS_BYTES_MAX });
}
