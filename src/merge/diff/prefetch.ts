/**
 * Makes a compute prefetch pages in batches (compute/shim/pages/prefetch.c). A statement would otherwise fetch each
 * page on demand and wait for it.
 */
import type { Client, QueryResult } from 'pg';
import type { Cells, ChangedPages } from '../../api/row-comparison.ts';
import type { Range } from '../../base/ranges.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { hasKeyIn } from '../core/by-keys.ts';
import type { KeyedTable } from '../core/row-statements.ts';
import type { TablePair } from './table-pairs.ts';
import type { Table } from '../core/tables.ts';

export interface FileBlocks {
  /** The relation file, in `fileKey()` format. */
  readonly file: string;
  readonly ranges: readonly Range[];
}

/**
 * The maximum number of block ranges in one prefetch statement. A limit is needed because such a statement cannot be
 * cancelled.
 */
const RANGES_MAX = 1000;
/** The minimum number of pages or rows to prefetch. For fewer, the prefetch statement costs more than it saves. */
export const PREFETCH_MIN = 16;
/**
 * The expected maximum number of pages that one row update changes: one for the old row version and one for the new. A
 * relation file with more changed pages per changed row was probably vacuumed or newly built, so it is not prefetched.
 */
const PAGES_PER_ROW = 2;
/**
 * A merge starts to prefetch the target's pages while it still reads the source's changes, but only for up to this many
 * changed rows. A larger merge starts to write before it has read all changes.
 */
const AHEAD_ROWS_MAX = 200_000;
const SAMPLED_EACH = 16;
const FILES = `WITH parts (oid) AS (
    SELECT $1::pg_catalog.oid UNION SELECT relid FROM pg_catalog.pg_partition_tree($1::pg_catalog.oid))
  SELECT pg_catalog.substr(pg_catalog.pg_relation_filepath(oid), pg_catalog.length('base/') + 1) AS file
  FROM (TABLE parts UNION ALL SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid IN (TABLE parts)) AS relations`;

export async function prefetch(client: Client, all: readonly FileBlocks[]): Promise<void> {
  for (const { file, ranges } of all.filter((each) => blockCount(each) >= PREFETCH_MIN)) {
    for (let at = 0; at < ranges.length; at += RANGES_MAX) {
      const blocks = ranges.slice(at, at + RANGES_MAX).flat();
      await client.query(`LOAD 'strata: fetch ${file} ${blocks.join(' ')}'`);
    }
  }
}

/**
 * Prefetches pages in the merge's target, so that the source's `rowCount` row changes are applied faster. It fetches
 * the table and index pages that the source wrote, because applying the changes needs mostly the same pages. Returns
 * the files that were prefetched.
 */
export async function prefetchAsChanged(
  client: Client,
  table: Table,
  changed: ChangedPages | string,
  rowCount: number,
): Promise<readonly string[]> {
  if (typeof changed === 'string') return [];
  const { rows } = await client.query<{ file: string | null }>(FILES, [table.oid]);
  const all = rows.flatMap(({ file }) => (file === null ? [] : [{ file, ranges: changed.blocks(file) }]));
  const few = all.filter((each) => blockCount(each) <= rowCount * PAGES_PER_ROW);
  await prefetch(client, few);
  return few.map(({ file }) => file);
}

/**
 * Prefetches the merge target's pages while the source's changed rows are still being read, if the pageserver has
 * listed the positions of those rows.
 */
export async function prefetchAhead(
  client: Client,
  table: Table,
  { after }: TablePair,
  changed: ChangedPages | string,
): Promise<void> {
  const found = await Promise.all(after.parts.map(async (part) => (await part.changed?.())?.places.length ?? 0));
  const rowCount = found.reduce((sum, count) => sum + count, 0) / PAGES_PER_ROW;
  if (rowCount >= PREFETCH_MIN && rowCount <= AHEAD_ROWS_MAX) await prefetchAsChanged(client, table, changed, rowCount);
}

/**
 * Prefetches the table pages that currently hold the rows with these keys. It uses a bitmap scan, which fetches many
 * pages at once, whereas an UPDATE fetches them one by one. `keys` must be sorted.
 */
export async function prefetchRows(client: Client, { table, key }: KeyedTable, keys: readonly Cells[]): Promise<void> {
  const fetch = async (some: readonly Cells[]): Promise<number> => {
    const pages = `SELECT count(DISTINCT (ctid::text::point)[0])::int AS pages
      FROM ${ownRows(table)} WHERE ${hasKeyIn(key, some)}`;
    const results = await client.query(
      `SET LOCAL enable_indexscan = off; ${pages}; SET LOCAL enable_indexscan TO DEFAULT`,
    );
    return (results as unknown as QueryResult<{ pages: number }>[])[1]!.rows[0]!.pages;
  };
  if (keys.length === 0) return;
  // Prefetch a sample of the rows first. If the sampled rows lie on only a few pages, those pages probably hold the
  // unsampled rows too. Prefetch all rows only if the sample is spread over many pages.
  const sample = keys.filter((_, at) => at % SAMPLED_EACH === 0);
  if ((await fetch(sample)) > sample.length / 2) await fetch(keys);
}

function blockCount({ ranges }: FileBlocks): number {
  return ranges.reduce((sum, [start, end]) => sum + end - start, 0);
}
