/**
 * Carries the rows of one step of a statement to the shards that run later steps (sharding/scatter/steps.ts). The
 * router keeps about one chunk of rows, which it sends as parameters. It stores the earlier chunks on those shards
 * (sharding/database/spools.sql), so its memory does not grow with the number of rows.
 */
import type { InputColumn } from '../../../sharding/scatter/steps.ts';
import { forEachField } from '../../pool/protocol/data-rows.ts';
import type { Link } from '../link.ts';
import { ALL_TEXT, closePortals, HELD_BYTES_MAX, onEach, ownStatement, run } from '../own-statements.ts';
import { withTextArrays } from '../parameters.ts';
import { haveRevision, requireRevision } from '../revisions.ts';

export const CHUNK_BYTES = 1024 * 1024;
const TEXT_OID = 25;
const ARRAY_HEADER_BYTES = 20;
/** Up to this length, a loop copies a value faster than Buffer.copy. */
const SHORT_BYTES = 32;

export class Gathered {
  readonly columns: readonly InputColumn[];
  readonly cursors: { readonly name: string; readonly rowCount: number }[] = [];
  /** The name prefix of the cursors that store the rows on the shards. */
  readonly prefix: string;
  /** The shards that read the rows. */
  readers: readonly Link[] = [];
  /** The DataRow messages that are still in the router's memory, and not yet stored in cursors on the shards. */
  #rows: Buffer[] = [];
  #bytes = 0;

  constructor(columns: readonly InputColumn[], prefix: string) {
    this.columns = columns;
    this.prefix = prefix;
  }

  get rowCount(): number {
    const stored = this.cursors.reduce((sum, { rowCount }) => sum + rowCount, 0);
    return this.#rows.reduce((sum, rows) => sum + forEachField(rows, () => {}), stored);
  }

  /** Adds rows, as complete DataRow messages in text format. The connections in `readers` must be idle. */
  async add(rows: Buffer): Promise<void> {
    if (rows.length > 0) this.#rows.push(rows);
    this.#bytes += rows.length;
    if (this.#bytes < CHUNK_BYTES) return;
    if (this.#bytes > HELD_BYTES_MAX || (await haveRevision(this.readers, 3))) await this.store();
  }

  /** Moves the rows that are in the router's memory to cursors on the shards that will read them. */
  async store(): Promise<void> {
    const chunk = this.rest();
    if (chunk === undefined) return;
    await requireRevision(this.readers, 3);
    const name = this.prefix + this.cursors.length;
    const values = [`'${chunk.rowCount}'`, ...chunk.arrays.map((_, index) => `$${index + 1}::pg_catalog.text`)];
    const statement = withTextArrays(
      ownStatement(`SELECT strata_shards.spool('${name}', ARRAY[${values.join()}])`),
      chunk.arrays,
      ALL_TEXT,
    );
    this.cursors.push({ name, rowCount: chunk.rowCount });
    this.#rows = [];
    this.#bytes = 0;
    await onEach(this.readers, (link) => run(link, statement));
  }

  /**
   * Returns the router's rows as one binary text[] value for each column. The elements of such a value have the same
   * format as the fields of a DataRow: a length, or -1 for NULL, and the bytes.
   */
  rest(): { readonly rowCount: number; readonly arrays: Buffer[] } | undefined {
    if (this.#bytes === 0) return undefined;
    const rows = Buffer.concat(this.#rows);
    const sizes = this.columns.map(() => ARRAY_HEADER_BYTES);
    const rowCount = forEachField(rows, (column, from, to) => (sizes[column]! += to - from));
    const arrays = sizes.map((size) => {
      const array = Buffer.allocUnsafe(size);
      // The number of dimensions, whether there can be NULLs, the element type, the length and the lower bound.
      for (const [index, value] of [1, 1, TEXT_OID, rowCount, 1].entries()) array.writeUInt32BE(value, 4 * index);
      return array;
    });
    sizes.fill(ARRAY_HEADER_BYTES);
    forEachField(rows, (column, from, to) => {
      const array = arrays[column]!;
      let at = sizes[column]!;
      if (to - from > SHORT_BYTES) at += rows.copy(array, at, from, to);
      else while (from < to) array[at++] = rows[from++]!;
      sizes[column] = at;
    });
    return { rowCount, arrays };
  }

  async close(): Promise<void> {
    const names = this.cursors.splice(0).map(({ name }) => name);
    if (names.length > 0) await onEach(this.readers, (link) => closePortals(link, names));
  }
}
