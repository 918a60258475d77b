/** Decides whether reading a table through an index amounts to a scan of that table. */
import type { Relation, UsageEvent } from './events.ts';

const PAGE_BYTES = 8192;
/** A smaller table is taken for a placeholder of production's, so its row counts prove nothing. */
const REPRESENTATIVE_PAGES_MIN = 10;
/** Less than half, because the counters of a backend omit what its parallel workers read. */
const SCANNED_SHARE = 0.25;
const SCANNED_ROWS_MIN = 20;
/** Assumed for a table without statistics. It is low, so that a scan of wide rows is not missed. */
const DEFAULT_ROWS_PER_PAGE = 16;

/** `isRange` is true if the statement's plan reads the index by anything but a whole unique key. */
export function isIndexScanOfTable(usage: UsageEvent, index: Relation, table: Relation, isRange: boolean): boolean {
  if (index.kind !== 'i' || index.name.startsWith('pg_toast.')) return false;
  const pages = (table.bytes - (table.toastBytes ?? 0)) / PAGE_BYTES;
  if (isRange && pages < REPRESENTATIVE_PAGES_MIN) return true;
  const rows = pages * (table.rowsPerPage ?? DEFAULT_ROWS_PER_PAGE);
  return usage.reads >= Math.max(SCANNED_ROWS_MIN, rows * SCANNED_SHARE);
}
