/**
 * Reads a table of any size with short snapshots: in ranges, which run in parallel, and then with corrections. A table
 * that has no key and changes meanwhile needs one snapshot for all its ranges.
 *
 * A read resumes from these scratch records. The branch's position must not advance meanwhile.
 *
 *   PATH            `Started` or `Finished`
 *   PATH START      a range that is stored, as a `StoredRange`
 */
import pLimit, { type LimitFunction } from 'p-limit';
import { allDone } from '../../../base/concurrency/all-done.ts';
import { sharedRead } from '../../../base/concurrency/shared-read.ts';
import type { Chunks } from '../../../pg-tools/raw-query.ts';
import type { Copy, SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Blob, Scratch } from '../target/scratch.ts';
import { ChangeScan } from './change-scan.ts';
import { type AssertSame, type Correction, Corrector, KeysUnknown, type ReadingParts } from './corrections.ts';
import { allRanges, inRange, isSmall, type Range, Ranges } from '../../../pg-tools/table-ranges.ts';
import {
  askAbout,
  changingError,
  columnForms,
  nameOf,
  type OpenTable,
  type Projection,
  type RowSnapshot,
  TooSlow,
} from './row-snapshot.ts';

export interface Read {
  readonly object: SchemaObject;
  readonly projection: Projection;
  /** True if the projection does not return single rows, which could be corrected. */
  readonly isAggregate?: boolean;
  readonly path: string;
  /** An earlier read at the same path is resumed only if it has the same signature. */
  readonly signature: string;
  /** Runs `work` in a transaction of the place where the ranges go. By default, they become blobs. */
  readonly sink?: Sink;
  readonly onProgress?: (fraction: number) => void;
  readonly signal?: AbortSignal;
}

/** If `isFirst`, the sink discards what it has. */
export type Sink = <T>(isFirst: boolean, work: (writer: RangeWriter) => Promise<T>) => Promise<T>;

export interface RangeWriter {
  add(rows: Chunks): Promise<readonly Blob[]>;
  /** Makes the rows durable, together with a scratch record. */
  commit(path: string, record: unknown): Promise<void>;
}

/** A table's rows at one snapshot: the pieces, each the output of one COPY, after the corrections. */
export interface Rows {
  readonly copy: Copy;
  readonly pieces: readonly (Blob | Iterable<Buffer>)[];
  readonly corrections: readonly Correction[];
}

type Started = { readonly signature: string; readonly start: OpenTable; readonly rows?: never };
type Finished = { readonly signature: string; readonly rows: Rows; readonly start?: never };
type StoredRange = Range & { readonly pieces: readonly Blob[] };

/** A table that is altered faster than its ranges can be read gets one snapshot after this many starts. */
const STARTS_MAX = 3;

export class TableReader {
  /** The number of snapshots that read at the same time. */
  readonly jobs: number;
  readonly #parts: ReadingParts;
  readonly #turns: LimitFunction;
  /** How often each unfinished read has begun its ranges, by `attemptOf`. */
  readonly #startCounts = new Map<string, number>();

  constructor(parts: ReadingParts, jobs: number) {
    [this.#parts, this.jobs, this.#turns] = [parts, jobs, pLimit(jobs)];
  }

  /** Returns the result of an earlier read. */
  async finished(read: Read): Promise<Rows | undefined> {
    return (await this.#recall(read))?.rows;
  }

  /** Throws `SourceBusy` if the table is locked or altered. */
  async read(read: Read): Promise<Rows> {
    return (await this.readBriefly(read)) ?? (await this.#begin(read, 'always')).rows!;
  }

  /** Like `read`, but returns undefined if that would need one long snapshot. */
  async readBriefly(read: Read): Promise<Rows | undefined> {
    const { object } = read;
    if (!this.#startCounts.has(attemptOf(read))) return this.#readBriefly(read, async () => false);
    // In the catalogs, GRANT looks like changing the replica identity or a key column, and changing it back. Only the
    // latter needs a lock, so a second start holds a lock throughout.
    return this.#parts.snapshots.holding(async (client) => {
      await askAbout(object, client, `LOCK TABLE ONLY ${nameOf(object)} IN ACCESS SHARE MODE`);
      const sql = `SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = '${object.oid}'`;
      const isLocked = async () => (await askAbout(object, client, sql).catch(() => [])).length > 0;
      return this.#readBriefly(read, sharedRead(isLocked));
    });
  }

  async #readBriefly(read: Read, hasStayedLocked: () => Promise<boolean>): Promise<Rows | undefined> {
    const { start, rows } =
      (await this.#resumable(read)) ??
      (await this.#begin(read, 'if small').catch((error: unknown) => {
        if (error instanceof TooSlow) return this.#begin(read, 'never');
        throw error;
      }));
    const assertSame: AssertSame = async ({ version }) => {
      if (version !== start!.version && !(await hasStayedLocked())) throw changingError(read.object);
    };
    let result = rows;
    try {
      result ??= await this.#correct(read, start!, await this.#readRanges(read, start!, assertSame), assertSame);
    } catch (error) {
      if (!(error instanceof KeysUnknown)) throw error;
    }
    this.#startCounts.delete(attemptOf(read));
    return result;
  }

  async #recall({ path, signature }: Read): Promise<Started | Finished | undefined> {
    const record = await this.#parts.scratch.get<Started | Finished>(path);
    return record?.signature === signature ? record : undefined;
  }

  async #resumable(read: Read): Promise<Started | Finished | undefined> {
    const [record, { object }] = [await this.#recall(read), read];
    if (record?.start === undefined) return record;
    const open = await this.#turns(() => this.#parts.snapshots.use(object, (snapshot) => snapshot.openLocked(object)));
    return open.version === record.start.version ? record : undefined;
  }

  /** Reads the table from one snapshot if `whole` allows it, and otherwise only records the start. */
  async #begin(read: Read, whole: 'always' | 'if small' | 'never'): Promise<Started | Finished> {
    const [{ object, projection, path, signature }, { scratch }] = [read, this.#parts];
    if ((await scratch.get(path)) !== undefined) await scratch.delete([path]);
    return this.#step(read, path, async (snapshot, open, writer): Promise<Started | Finished> => {
      const startCount = this.#startCounts.get(attemptOf(read)) ?? 0;
      const isForced = whole === 'always' || startCount >= STARTS_MAX || !open.isHeap;
      if (!isForced && (whole === 'never' || !isSmall(open))) {
        if (object.table) this.#startCounts.set(attemptOf(read), startCount + 1);
        await snapshot.assertSameForm(object, open);
        return { signature, start: open };
      }
      const [conditions, pieces] = [allRanges(open), [] as Blob[]];
      for (const [i, condition] of conditions.entries()) {
        read.signal?.throwIfAborted();
        read.onProgress?.(i / conditions.length);
        const options = { isLast: i === conditions.length - 1, isTimed: !isForced };
        pieces.push(...(await writer.add(snapshot.read(object, projection, condition, options))));
      }
      return { signature, rows: { copy: open.copy, pieces, corrections: [] } };
    });
  }

  async #readRanges(read: Read, start: OpenTable, assertSame: AssertSame): Promise<Blob[]> {
    const done = await this.#parts.scratch.list<StoredRange>(read.path);
    const ranges = new Ranges(start, done);
    let [doneLength, hasFailed] = [done.reduce((sum, range) => sum + range.end - range.start, 0), false];
    const work = async (job: number): Promise<void> => {
      // Without a key, the first change makes all ranges useless, so one job watches for it.
      const watches = job === 0 && !isCorrectable(read);
      const scan = watches ? new ChangeScan(this.#parts, [{ ...read.object, copy: start.copy }]) : undefined;
      for (let range = ranges.take(); range !== undefined && !hasFailed; range = ranges.take()) {
        const stored = await this.#readRange(read, assertSame, ranges, range);
        if (stored === undefined) continue;
        done.push(stored);
        doneLength += range.end - range.start;
        read.onProgress?.(doneLength / ranges.end);
        if (scan && !(await scan.until(this.#parts.backlog.durable.lsn).next()).done) throw new KeysUnknown();
      }
    };
    const stop = (error: unknown): never => {
      hasFailed = true;
      throw error;
    };
    await allDone(Array.from({ length: this.jobs }, (_, job) => work(job).catch(stop)));
    return done.sort((a, b) => a.start - b.start).flatMap(({ pieces }) => pieces);
  }

  /** Returns undefined if the range took too long, and was put back to be divided. */
  async #readRange(read: Read, assertSame: AssertSame, ranges: Ranges, range: Range): Promise<StoredRange | undefined> {
    const [{ object, projection, path }, length] = [read, range.end - range.start];
    try {
      return await this.#step(read, `${path}${range.start} `, async (snapshot, open, writer) => {
        await assertSame(open);
        const rows = snapshot.read(object, projection, inRange(range, open), {
          isLast: true,
          isTimed: length > 1,
          onEnd: (...cost) => ranges.portion.adapt(length, ...cost),
        });
        return { ...range, pieces: await writer.add(rows) };
      });
    } catch (error) {
      if (!(error instanceof TooSlow)) throw error;
      ranges.portion.adapt(length, Infinity);
      ranges.putBack(range);
      return undefined;
    }
  }

  async #correct(read: Read, start: OpenTable, pieces: readonly Blob[], assertSame: AssertSame): Promise<Rows> {
    const { object, projection, path, signature, signal } = read;
    const corrector = new Corrector(this.#parts, object, start, isCorrectable(read));
    for (;;) {
      signal?.throwIfAborted();
      const copy = await this.#turns(() => corrector.round(path, projection, assertSame));
      if (copy === undefined) continue;
      const rows = { copy, pieces, corrections: corrector.corrections };
      await this.#parts.backlog.secure(copy.barrier);
      await this.#parts.scratch.put(path, { signature, rows } satisfies Finished);
      return rows;
    }
  }

  /** Runs `work` with a new snapshot, and commits its rows with its result as the record at `path`. */
  #step<T>(
    read: Read,
    path: string,
    work: (snapshot: RowSnapshot, open: OpenTable, writer: RangeWriter) => Promise<T>,
  ): Promise<T> {
    const { snapshots, backlog, scratch } = this.#parts;
    const { object, sink = blobSink(scratch, path) } = read;
    return this.#turns(() =>
      sink(path === read.path, async (writer) => {
        read.signal?.throwIfAborted();
        const { record, barrier } = await snapshots.use(object, async (snapshot) => ({
          record: await work(snapshot, await snapshot.openLocked(object), writer),
          barrier: snapshot.barrier,
        }));
        await backlog.secure(barrier);
        await writer.commit(path, record);
        return record;
      }),
    );
  }
}

function attemptOf({ path, object: { table } }: Read): string {
  return [path, table?.file, table?.columnCount, table && columnForms(table)].join();
}

function isCorrectable({ object, isAggregate }: Read): boolean {
  return Boolean(object.table?.key) && !isAggregate;
}

function blobSink(scratch: Scratch, path: string): Sink {
  return (_isFirst, work) =>
    work({ add: async (rows) => [await scratch.write(path, rows)], commit: (...record) => scratch.put(...record) });
}
