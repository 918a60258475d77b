/** Fills the tables of the first copy. Each range goes straight into its table, in a transaction of its own. */
import pLimit from 'p-limit';
import { forEachLimited } from '../../../base/concurrency/all-done.ts';
import { StrataError } from '../../../base/errors.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Parts } from '../parts.ts';
import { listed } from '../source/catalog.ts';
import { disconnect, SourceBusy } from '../source/sessions.ts';
import { streamedForm } from '../stream/streamed-tables.ts';
import { isRejection, type TargetSession } from '../target/session.ts';
import { WrittenTables } from '../target/written-tables.ts';
import { allColumns, RowLoader } from './row-loader.ts';
import { nameOf } from './row-snapshot.ts';
import { SessionPool } from './session-pool.ts';
import type { RangeWriter, Sink } from './table-reader.ts';

const FIRST_COPY = 'first ';

export class FirstCopy {
  readonly #parts: Parts;
  readonly #writers: SessionPool<TargetSession>;
  /** For the main session, and for the tables that only one session at a time can open. */
  readonly #exclusive = pLimit(1);

  constructor(parts: Parts) {
    this.#parts = parts;
    const open = () => parts.target.another(parts.sessions.signal);
    this.#writers = new SessionPool(open, ({ client }) => disconnect(client));
  }

  /**
   * Fills tables that have no indexes yet. If some are busy in the source, it throws `SourceBusy` after the others. No
   * transaction may be open. `sizes` also has the tables that are already filled.
   */
  async fill(tables: readonly SchemaObject[], sizes: ReadonlyMap<number, number>): Promise<void> {
    const sizeOf = ({ oid }: SchemaObject): number => sizes.get(oid) ?? 0;
    const totalBytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
    const doneBytes = tables.reduce((rest, object) => rest - sizeOf(object), totalBytes);
    const progress: Parts['copy'] = (this.#parts.copy = { totalBytes, doneBytes });
    const busy: string[] = [];
    await forEachLimited(tables, this.#parts.reader.jobs, async (object) => {
      let countedBytes = 0;
      const count = (fraction: number): void => {
        progress.doneBytes -= countedBytes - (countedBytes = Math.round(fraction * sizeOf(object)));
        if (fraction > 0 && fraction < 1) progress.table = nameOf(object);
      };
      progress.table = nameOf(object);
      try {
        await this.#fill(object, count);
        count(1);
      } catch (error) {
        if (isRejection(error)) throw new StrataError('conflict', couldNotCopy(object, error));
        if (!(error instanceof SourceBusy)) throw error;
        busy.push(nameOf(object));
      }
    });
    delete progress.table;
    if (busy.length > 0) throw new SourceBusy(`these tables are locked or changing in the source: ${listed(busy)}`);
    await this.#parts.scratch.delete([FIRST_COPY]);
  }

  async #fill(object: SchemaObject, onProgress: (fraction: number) => void): Promise<void> {
    const [{ reader, scratch, target, written, state }, table] = [this.#parts, object.table!];
    const [own] = await scratch.query<{ oid: number }>('SELECT $1::regclass::oid', [table.name]);
    let hasRanges = false;
    const rows = await reader.read({
      ...{ object, projection: allColumns(object), onProgress, path: `${FIRST_COPY}${object.oid} ` },
      signature: [own!.oid, streamedForm(table), table.storage].join(),
      sink: this.#sink(object, (isFirst) => (hasRanges = !isFirst)),
    });
    await this.#exclusive(async () => {
      await target.begin();
      await new RowLoader(this.#parts, object).complete(rows);
      await written.restore();
      state.set({ ...object, copy: rows.copy });
      await state.commit();
    });
    // COPY could not freeze the ranges. Mark their pages as all-visible, so that a child's first scan writes nothing.
    if (hasRanges) await this.#writers.use((writer) => writer.run([`VACUUM (TRUNCATE false) ${table.name}`]));
  }

  #sink(object: SchemaObject, onBegin: (isFirst: boolean) => void): Sink {
    const { scratch } = this.#parts;
    return (isFirst, work) =>
      this.#writers.use(async (target) => {
        const written = new WrittenTables(target);
        const loader = new RowLoader({ target, written, scratch }, object);
        onBegin(isFirst);
        await target.begin();
        if (isFirst) await loader.truncate();
        const writer: RangeWriter = {
          add: (rows) => loader.append(rows).then(() => []),
          commit: async (path, record) => {
            await written.restore();
            await scratch.put(path, record, target.client);
            await target.run(['COMMIT']);
          },
        };
        const write = () => written.open(nameOf(object)).then(() => work(writer));
        return (await written.describe(nameOf(object))).isExclusive ? this.#exclusive(write) : write();
      });
  }
}

export function couldNotCopy(object: SchemaObject, { message }: Error): string {
  return `could not copy table ${nameOf(object)}: ${message}`;
}
