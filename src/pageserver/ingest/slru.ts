/**
 * The SLRUs are four arrays of fixed-size entries that Postgres stores in files of 32 pages: transaction statuses,
 * multixact offsets, multixact members and commit timestamps. Their page numbers wrap around with the IDs that index
 * them, except for multixact members from Postgres 19. (Postgres: slru.c, clog.c, multixact.c, commit_ts.c.)
 */

import { versionFacts } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { SLRU } from '../key.ts';
import { COMMIT_TIMESTAMPS_PER_PAGE, multixactOffsetsPerPage, TRANSACTIONS_PER_CLOG_PAGE } from '../redo/derived.ts';

export const PAGES_PER_SLRU_SEGMENT = 32;

const DIRECTORIES = ['pg_xact', 'pg_multixact/offsets', 'pg_multixact/members', 'pg_commit_ts'] as const;

/** Every SLRU that the pageserver stores, with its directory. */
export const SLRUS: readonly { readonly slru: number; readonly directory: string }[] = DIRECTORIES.map(
  (directory, slru) => ({ slru, directory }),
);

/** Returns a segment's path relative to the data directory, such as `pg_xact/0000`. */
export function slruSegmentPath(slru: number, segment: number, version: PgVersion): string {
  const digits = neverWraps(slru, version) ? 15 : 4;
  return `${DIRECTORIES[slru]}/${segment.toString(16).toUpperCase().padStart(digits, '0')}`;
}

/** Returns the segment number, or undefined if `name` is not an SLRU segment name. */
export function parseSlruFileName(name: string): number | undefined {
  return /^(?:[0-9A-F]{4,6}|[0-9A-F]{15})$/.test(name) ? parseInt(name, 16) : undefined;
}

/** Returns true if every page of the segment precedes `cutoffPage`, which holds the oldest entry still needed. */
export function slruSegmentIsOld(slru: number, segment: number, cutoffPage: number, version: PgVersion): boolean {
  const first = segment * PAGES_PER_SLRU_SEGMENT;
  return (
    slruPagePrecedes(slru, first, cutoffPage, version) &&
    slruPagePrecedes(slru, first + PAGES_PER_SLRU_SEGMENT - 1, cutoffPage, version)
  );
}

/** Returns true if ID `a` precedes `b`, modulo 2^32. */
export function idPrecedes(a: number, b: number): boolean {
  return ((a - b) | 0) < 0;
}

/**
 * Returns true if SLRU page `a` precedes all entries of page `b`, allowing for wraparound. Each page is represented by
 * the ID at position `skip` on it, rather than by its first ID. This avoids the special IDs at the start of page 0:
 * `skip` is the first normal xid or multixact ID, plus 1.
 */
function slruPagePrecedes(slru: number, a: number, b: number, version: PgVersion): boolean {
  if (neverWraps(slru, version)) return a < b;
  const perPage = slru === SLRU.multixactOffsets ? multixactOffsetsPerPage(version) : ENTRIES_PER_PAGE[slru];
  if (perPage === undefined) throw new RangeError(`SLRU ${slru} does not support truncation by age`);
  const skip = slru === SLRU.multixactOffsets ? 2 : 4;
  const first = a * perPage + skip;
  const second = b * perPage + skip;
  return idPrecedes(first, second) && idPrecedes(first, second + perPage - 1);
}

function neverWraps(slru: number, version: PgVersion): boolean {
  return slru === SLRU.multixactMembers && versionFacts(version).multixactOffsetBytes === 8;
}

const ENTRIES_PER_PAGE: Partial<Record<number, number>> = {
  [SLRU.clog]: TRANSACTIONS_PER_CLOG_PAGE,
  [SLRU.commitTs]: COMMIT_TIMESTAMPS_PER_PAGE,
};
