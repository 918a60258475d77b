/** Has a compute fetch many pages at a time (compute/shim/prefetch.c). A statement would ask for each when it comes to it, and wait. */
import type { Client } from 'pg';
import type { ChangedPages } from '../api/row-comparison.ts';
import type { Range } from '../base/ranges.ts';
import type { Table } from './tables.ts';

export interface FileBlocks {
  /** As fileKey() names it. */
  readonly file: string;
  readonly ranges: readonly Range[];
}

/** In one statement, which nothing cancels. */
const RANGES_MAX = 1000;
/** For fewer it is not worth a statement. */
const ROWS_MIN = 16;
/** A changed row has an old place and a new one. Where more pages were written, that was a vacuum or a new index. */
const PAGES_PER_ROW = 2;
const FILES = `WITH parts (oid) AS (SELECT $1::pg_catalog.oid UNION SELECT relid FROM pg_catalog.pg_partition_tree($1::pg_catalog.oid))
  SELECT pg_catalog.substr(pg_catalog.pg_relation_filepath(oid), pg_catalog.length('base/') + 1) AS file
  FROM (TABLE parts UNION ALL SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid IN (TABLE parts)) AS relations`;

export async function prefetch(client: Client, all: readonly FileBlocks[]): Promise<void> {
  for (const { file, ranges } of all) {
    for (let at = 0; at < ranges.length; at += RANGES_MAX) {
      const blocks = ranges.slice(at, at + RANGES_MAX).flat();
      await client.query(`LOAD 'strata: fetch ${file} ${blocks.join(' ')}'`);
    }
  }
}

/** To change `rowCount` rows here as the other has takes, for the most part, the pages of the table and its indexes that it wrote there. */
export async function prefetchAsChanged(
  client: Client,
  table: Table,
  changed: ChangedPages | string,
  rowCount: number,
): Promise<void> {
  if (typeof changed === 'string' || rowCount < ROWS_MIN) return;
  const { rows } = await client.query<{ file: string | null }>(FILES, [table.oid]);
  const all = rows.flatMap(({ file }) => (file === null ? [] : [{ file, ranges: changed.blocks(file) }]));
  const isOfRows = ({ ranges }: FileBlocks): boolean =>
    ranges.reduce((sum, [start, end]) => sum + end - start, 0) <= rowCount * PAGES_PER_ROW;
  await prefetch(client, all.filter(isOfRows));
}
