/**
 * Reads the rows that a later transaction of the target will load, so that no snapshot of the source waits for that
 * transaction. Large tables are *staged*: read in ranges into the scratch storage, where they survive interruptions.
 */
import { hash } from 'node:crypto';
import { forEachLimited } from '../../../base/concurrency/all-done.ts';
import type { Named, Table } from '../../../pg-tools/schema/catalog.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { BranchState } from '../branch-state.ts';
import { streamedForm } from '../stream/streamed-tables.ts';
import type { Scratch } from '../target/scratch.ts';
import { allRanges } from '../../../pg-tools/table-ranges.ts';
import { allColumns } from './row-loader.ts';
import type { OpenTable, RowSnapshot } from './row-snapshot.ts';
import type { Read, Rows, TableReader } from './table-reader.ts';

/** The scratch record at this path has the branch's `moment`, and the staged `tables`. */
const STAGED = 'staged ';
const OVERFLOW = `${STAGED}overflow `;
const MEMORY_BYTES_MAX = 128 * 1024 * 1024;

/** The source's objects by their keys. */
type Schema = ReadonlyMap<string, SchemaObject>;
type Piece = Rows['pieces'][number];

export class Staging {
  readonly #scratch: Scratch;
  readonly #state: BranchState;
  readonly #reader: TableReader;
  /** The tables since the last `clear`, with how often each has been staged completely. */
  readonly #tables = new Map<number, Named & { count: number; staged?: Table }>();
  readonly #viewMemory = { freeBytes: MEMORY_BYTES_MAX };
  #isUsed = true;

  constructor(scratch: Scratch, state: BranchState, reader: TableReader) {
    [this.#scratch, this.#state, this.#reader] = [scratch, state, reader];
  }

  /** Returns the tables that an earlier run was staging. */
  async recover(): Promise<readonly Named[]> {
    const record = await this.#scratch.get<{ moment: string; tables: Named[] }>(STAGED);
    if (record?.moment !== this.#state.moment) await this.clear();
    else for (const table of record.tables) this.#tables.set(table.oid, { ...table, count: 0 });
    return [...this.#tables.values()];
  }

  countOf({ oid }: SchemaObject): number {
    return this.#tables.get(oid)?.count ?? 0;
  }

  /**
   * Returns a table's staged rows, if they are complete and still fit its definition. They are in doubt if its schema
   * has changed since, as by a GRANT: the stream may then have its changes under another name.
   */
  async find(object: SchemaObject, schema: Schema): Promise<(Rows & { isInDoubt: boolean }) | undefined> {
    const [known, table] = [this.#tables.get(object.oid), object.table!];
    const { schemaVersion } = known?.staged?.name === table.name ? known.staged : table;
    const read = this.#readOf({ ...object, table: { ...table, schemaVersion } }, schema);
    const rows = known && (await this.#reader.finished(read));
    return rows && { ...rows, isInDoubt: schemaVersion !== table.schemaVersion };
  }

  async stageTables(tables: readonly SchemaObject[], schema: Schema): Promise<void> {
    for (const object of tables) {
      const { oid, schema: place, ownName, name } = object.table!;
      this.#tables.set(oid, { oid, schema: place, ownName, name, count: this.countOf(object) });
    }
    this.#isUsed = true;
    const names = Array.from(this.#tables.values(), (each) => ({ ...each, staged: undefined }));
    await this.#scratch.put(STAGED, { moment: this.#state.moment, tables: names });
    await forEachLimited(tables, this.#reader.jobs, async (object) => {
      await this.#reader.read(this.#readOf(object, schema));
      Object.assign(this.#tables.get(object.oid)!, { count: this.countOf(object) + 1, staged: object.table });
    });
  }

  /** Returns undefined if the materialized view is refreshed concurrently meanwhile. */
  async stageView(view: SchemaObject, schema: Schema): Promise<Rows | undefined> {
    await this.discard([view]);
    this.#isUsed = true;
    return this.#reader.readBriefly(this.#readOf(view, schema));
  }

  /** Like `readAt`. The rows stay until `clear`, or until the view is staged. */
  readView(snapshot: RowSnapshot, view: SchemaObject, open: OpenTable): Promise<Rows> {
    return this.#readWhole(snapshot, view, open, (rows) => this.#keep(rows, this.#viewMemory, `${STAGED}${view.oid} `));
  }

  /** Reads tables from one snapshot, into memory as far as they fit. */
  async readAt(snapshot: RowSnapshot, opened: ReadonlyMap<SchemaObject, OpenTable>): Promise<Map<number, Rows>> {
    const [found, memory] = [new Map<number, Rows>(), { freeBytes: MEMORY_BYTES_MAX }];
    if (this.#isUsed) await this.#scratch.delete([OVERFLOW]);
    for (const [object, open] of opened)
      found.set(
        object.oid,
        await this.#readWhole(snapshot, object, open, (rows) => this.#keep(rows, memory, OVERFLOW)),
      );
    return found;
  }

  discard(tables: readonly { readonly oid: number }[]): Promise<void> {
    return this.#scratch.delete(tables.map(({ oid }) => `${STAGED}${oid} `));
  }

  async clear(): Promise<void> {
    if (this.#isUsed) await this.#scratch.delete([STAGED]);
    this.#tables.clear();
    this.#viewMemory.freeBytes = MEMORY_BYTES_MAX;
    this.#isUsed = false;
  }

  /** Returns a text that changes when rows that were read earlier no longer fit. */
  signatureOf(object: SchemaObject, schema: Schema): string {
    // The text of a value depends on its type's definition, such as an enum's labels.
    const needed = new Set([object]);
    for (const { needs } of needed) for (const key of needs) if (schema.has(key)) needed.add(schema.get(key)!);
    const types = [...needed]
      .filter(({ kind }) => kind === 'TYPE')
      .map((type) => [type.definition, type.memberVersions]);
    const form = object.table ? streamedForm(object.table) : object.definition;
    // Staged rows need the changes after their snapshot, so they are useless once the branch has advanced.
    return hash('sha256', JSON.stringify([this.#state.moment, form, types]));
  }

  #readOf(object: SchemaObject, schema: Schema): Read {
    const signature = this.signatureOf(object, schema);
    return { object, projection: allColumns(object), path: `${STAGED}${object.oid} `, signature };
  }

  async #readWhole(
    snapshot: RowSnapshot,
    object: SchemaObject,
    open: OpenTable,
    keep: (rows: AsyncIterable<Buffer>) => Promise<Piece>,
  ): Promise<Rows> {
    const pieces: Piece[] = [];
    for (const condition of allRanges(open))
      pieces.push(await keep(snapshot.read(object, allColumns(object), condition)));
    return { copy: open.copy, pieces, corrections: [] };
  }

  async #keep(rows: AsyncIterable<Buffer>, memory: { freeBytes: number }, path: string): Promise<Piece> {
    const [chunks, kept] = [rows[Symbol.asyncIterator](), [] as Buffer[]];
    while (memory.freeBytes > 0) {
      const next = await chunks.next();
      if (next.done) return kept;
      kept.push(next.value);
      memory.freeBytes -= next.value.length;
    }
    const all = async function* (): AsyncGenerator<Buffer> {
      yield* kept;
      yield* { [Symbol.asyncIterator]: () => chunks };
    };
    this.#isUsed = true;
    return this.#scratch.write(path, all());
  }
}
