/**
 * Compares rows by their count and checksum. The source's side is read first, with short snapshots. The target's side
 * is read later, once the target has exactly the transactions that the source's snapshot saw.
 */
import { text as readText } from 'node:stream/consumers';
import type { Table } from '../../../pg-tools/schema/catalog.ts';
import type { Copy } from '../../../pg-tools/schema/objects.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { Parts } from '../parts.ts';
import { ask } from '../source/sessions.ts';
import type { Blob } from '../target/scratch.ts';
import { keyColumns, keyCondition, withKeys } from './keys.ts';
import { allRanges, type Extent } from '../../../pg-tools/table-ranges.ts';
import { RowLoader } from './row-loader.ts';
import type { Projection, RowSnapshot } from './row-snapshot.ts';
import type { Read } from './table-reader.ts';

/** The source's side of a comparison. */
export interface Digest {
  readonly table: Table;
  /** Selects the compared rows. Absent for all rows. */
  readonly condition?: string;
  readonly count: bigint;
  readonly checksum: bigint;
}

type Sums = { readonly count: string; readonly checksum: string };

/** The number of keys that one snapshot looks up. */
export const KEYS_AT_ONCE = 2_000;

export class Digests {
  readonly #parts: Parts;
  readonly #hasChecksums: boolean;

  constructor(parts: Parts, hasChecksums: boolean) {
    this.#parts = parts;
    this.#hasChecksums = hasChecksums;
  }

  /** Reads the rows with the given keys, or all rows, of a table that the snapshot has opened. */
  async read({ client }: RowSnapshot, table: Table, extent: Extent, keys: readonly string[] | null): Promise<Digest> {
    const condition = keys && withKeys(table, await keyCondition(client, table), keys);
    const sums: Sums[] = [];
    for (const each of condition ? [condition] : allRanges(extent))
      sums.push(...(await ask<Sums>(client, this.#query(table, each))));
    return { table, ...(condition && { condition }), ...total(sums) };
  }

  /** Reads a large table in ranges. No transaction may be open in the target. */
  async readInRanges(read: Omit<Read, 'projection'>): Promise<{ digest: Digest; copy: Copy }> {
    const [{ reader, scratch, target }, table] = [this.#parts, read.object.table!];
    // Try one sum for each range first. Sums cannot be corrected by key, so this works only if no row changes.
    const summing: Read = { ...read, isAggregate: true, projection: { list: this.#sums(table), format: 'text' } };
    const summed = await (table.key ? reader.readBriefly(summing) : reader.read(summing));
    if (summed !== undefined) {
      const sums: Sums[] = [];
      for (const piece of summed.pieces) {
        const [count, checksum] = (await readText(scratch.read(piece as Blob))).split(/\s/);
        sums.push({ count: count!, checksum: checksum! });
      }
      return { digest: { table, ...total(sums) }, copy: summed.copy };
    }
    const list = `${keyColumns(table)
      .map((name) => quoteName(name))
      .join()}, ${this.#hash(table)} AS strata_follow_hash`;
    const projection: Projection = { list, format: 'text' };
    const rows = await reader.read({ ...read, projection, path: `${read.path.trim()}-rows ` });
    await target.begin();
    const sums = await new RowLoader(this.#parts, read.object, projection).withTable(rows, (name) =>
      target.readQualified<Sums>(`SELECT count(*), coalesce(sum(strata_follow_hash), 0) AS checksum FROM ${name}`),
    );
    await target.run(['ROLLBACK']);
    this.#parts.written.reset();
    return { digest: { table, ...total(sums) }, copy: rows.copy };
  }

  /** Describes how the target differs, in its open transaction. */
  async difference({ table, condition, count, checksum }: Digest): Promise<string | undefined> {
    const { target } = this.#parts;
    await target.run([`SET LOCAL enable_seqscan = ${condition === undefined}`]);
    const ours = total(await target.readQualified<Sums>(this.#query(table, condition ?? 'true')));
    await target.run(['SET LOCAL enable_seqscan = on']);
    const rows = condition === undefined ? 'rows' : 'of some recently changed rows';
    if (ours.count !== count) return `table ${table.name} has ${ours.count} ${rows} instead of ${count}`;
    return ours.checksum === checksum ? undefined : `table ${table.name} has another checksum`;
  }

  #query(table: Table, condition: string): string {
    return `SELECT ${this.#sums(table)} FROM ONLY ${table.name} AS t WHERE ${condition}`;
  }

  #sums(table: Table): string {
    return `count(*), coalesce(sum(${this.#hash(table)}), 0) AS checksum`;
  }

  #hash({ columns }: Table): string {
    const row = `ROW(${columns.map(({ name }) => `t.${quoteName(name)}`).join()})::text COLLATE "C"`;
    return this.#hasChecksums ? `hashtextextended(${row}, 0)` : '0';
  }
}

function total(sums: readonly Sums[]): Pick<Digest, 'count' | 'checksum'> {
  const of = (field: keyof Sums): bigint => sums.reduce((sum, each) => sum + BigInt(each[field]), 0n);
  return { count: of('count'), checksum: of('checksum') };
}
