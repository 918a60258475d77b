/**
 * Rereads only the changed parts of tables without a replica identity. The worker remembers the rows of each *block* of
 * pages. A block is unchanged if it has as many rows as before, and none of them is newer than the previous snapshot.
 * Testing that still scans the table, but sends and compares no rows.
 */
import { buffer as readAll } from 'node:stream/consumers';
import { isDeepStrictEqual } from 'node:util';
import { zstdCompressSync, zstdDecompressSync } from 'node:zlib';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { ask } from '../source/sessions.ts';
import { xminOf } from '../source/visibility.ts';
import { pageRanges } from '../../../pg-tools/table-ranges.ts';
import { allColumns, type LoadingParts, RowLoader } from './row-loader.ts';
import { nameOf, type OpenTable, type Projection, type RowSnapshot } from './row-snapshot.ts';

interface Block {
  readonly rowCount: number;
  /** COPY's text, compressed. */
  readonly rows: Buffer;
}

interface Remembered {
  readonly open: OpenTable;
  readonly columnsVersion: string | undefined;
  readonly blocks: readonly Block[];
  /** The target's transaction that wrote these rows, and when. */
  readonly xid: string;
  readonly atMs: number;
}

const BLOCK_PAGES = 128;
const BLOCKS_PER_QUERY = 50;
/** Limits on sizes in the source: of all remembered tables, and of a page with its TOAST values. */
const TOTAL_BYTES_MAX = 1024 ** 3;
const PAGE_BYTES_MAX = 32 * 1024;
/** Far less than the time in which transaction IDs could wrap around. */
const LIFETIME_MS = 6 * 3_600_000;

export class KeylessTables {
  readonly #tables = new Map<number, Remembered>();

  /** Returns a function that writes the table in the target, or undefined if the table is too small or too large. */
  async read(snapshot: RowSnapshot, object: SchemaObject, open: OpenTable, { list } = allColumns(object)) {
    const known = this.#recall(object, open);
    const others = [...this.#tables].flatMap(([oid, each]) => (oid === object.oid ? [] : each.open.sizeBytes));
    const isSuitable = open.isHeap && open.pageCount > BLOCK_PAGES && open.sizeBytes <= open.pageCount * PAGE_BYTES_MAX;
    if (!isSuitable || others.reduce((sum, size) => sum + size, open.sizeBytes) > TOTAL_BYTES_MAX) return undefined;

    const projection: Projection = { list, format: 'text' };
    const conditions = pageRanges(open, BLOCK_PAGES);
    const kept = known === undefined ? [] : await unchangedBlocks(snapshot, object, conditions, known);
    const blocks: Block[] = [];
    for (const [i, condition] of conditions.entries())
      blocks.push(kept[i] ?? blockOf(await readAll(snapshot.read(object, projection, condition))));

    return async (parts: LoadingParts): Promise<void> => {
      const loader = new RowLoader(parts, object, projection);
      const old = known?.blocks ?? [];
      const rowCount = blocks.reduce((sum, block) => sum + block.rowCount, 0);
      const isPatched =
        known && (await loader.patch(without(blocks, old), without(old, blocks), known.xid)) === rowCount;
      if (!isPatched) await loader.replace({ pieces: [without(blocks, [])], corrections: [] });
      const { rows } = await parts.target.client.query<{ xid: string }>('SELECT pg_current_xact_id()::xid AS xid');
      const columnsVersion = object.table?.columnsVersion;
      this.#tables.set(object.oid, { open, columnsVersion, blocks, ...rows[0]!, atMs: Date.now() });
    };
  }

  /** The remembered rows count only if the target has committed them, and has not copied the table since. */
  #recall({ oid, table, copy }: SchemaObject, { version }: OpenTable): Remembered | undefined {
    for (const [each, { atMs }] of this.#tables) if (Date.now() - atMs > LIFETIME_MS) this.#tables.delete(each);
    const known = this.#tables.get(oid);
    const isSame = known?.open.version === version && known.columnsVersion === table?.columnsVersion;
    return isSame && isDeepStrictEqual(known.open.copy, copy) ? known : undefined;
  }
}

async function unchangedBlocks({ client }: RowSnapshot, object: SchemaObject, conditions: string[], known: Remembered) {
  const isNew = `age(t.xmin) BETWEEN 0 AND (SELECT age('${xminOf(known.open.copy.visibility)}'::xid))`;
  const queries = conditions.map(
    (condition, i) => `SELECT ${i} AS i, count(*)::int, bool_or(${isNew}) AS "hasNew"
      FROM ONLY ${nameOf(object)} AS t WHERE ${condition}`,
  );
  const kept: (Block | undefined)[] = [];
  while (queries.length > 0) {
    const sql = queries.splice(0, BLOCKS_PER_QUERY).join(' UNION ALL ');
    for (const { i, count, hasNew } of await ask<{ i: number; count: number; hasNew: boolean | null }>(client, sql))
      if (!hasNew && count === known.blocks[i]?.rowCount) kept[i] = known.blocks[i];
  }
  return kept;
}

function blockOf(text: Buffer): Block {
  return { rowCount: linesOf(text).length, rows: zstdCompressSync(text) };
}

function linesOf(text: Buffer): string[] {
  return text.toString('latin1').split('\n').slice(0, -1);
}

/** Yields the rows of each block that the corresponding one of `others` lacks. */
function* without(blocks: readonly Block[], others: readonly Block[]): Generator<Buffer> {
  for (const [i, block] of blocks.entries()) {
    const other = others[i];
    if (other === undefined) yield zstdDecompressSync(block.rows);
    if (other === undefined || other === block) continue;
    const counts = new Map<string, number>();
    const add = (line: string, step: number): number => counts.set(line, (counts.get(line) ?? 0) + step).get(line)!;
    for (const line of linesOf(zstdDecompressSync(other.rows))) add(line, 1);
    const rest = linesOf(zstdDecompressSync(block.rows)).filter((line) => add(line, -1) < 0);
    yield Buffer.from(rest.map((line) => `${line}\n`).join(''), 'latin1');
  }
}
