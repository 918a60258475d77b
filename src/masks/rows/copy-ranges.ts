/**
 * Writes the rows of a full copy: large tables in ranges of `ctid`, on several pairs of sessions. Each range commits
 * with its record in the journal, and a recorded range is not written again.
 *
 * The source must not change, not even between an interruption and the resumption. Its sessions then need no common
 * snapshot, and a row keeps its `ctid`.
 */
import { availableParallelism } from 'node:os';
import type { Client } from 'pg';
import { allDone } from '../../base/concurrency/all-done.ts';
import { tunable } from '../../base/process/tunable.ts';
import { type Extent, inRange, isSmall, type Range, Ranges } from '../../pg-tools/table-ranges.ts';
import type { CopyJournal } from '../core/copy-journal.ts';
import { RejectedWrite } from '../core/rejected-write.ts';
import type { Target } from '../core/sessions.ts';
import type { Part } from '../plan/catalog.ts';
import type { RowWork } from './row-work.ts';
import { type MaskThreads, maskThreads } from './table-mask.ts';

/** A pair of sessions that writes one range at a time. */
export interface Lane {
  readonly source: Client;
  readonly target: Target;
}

export interface RangeCopy {
  readonly database: string;
  readonly journal: CopyJournal;
  readonly main: Lane;
  readonly openLane: () => Promise<Lane & AsyncDisposable>;
  /** Writes `work.only`, and passes the size of each batch to `onRows`. */
  readonly insert: (lane: Lane, work: RowWork, onRows: (count: number) => void) => Promise<void>;
  /** Receives the rows that were written now or before an interruption. A rollback gives a negative count. */
  readonly onRows: (work: RowWork, count: number) => void;
}

interface SourcePart {
  readonly work: RowWork;
  readonly part: Part;
  readonly extent: Extent;
}

const LANES_MAX = 16;
/** One thread can mask the rows of this many lanes. Further lanes get a pool, with one thread for every two. */
const UNTHREADED_LANES_MAX = 4;
const WHOLE: Range = { start: 0, end: Number.MAX_SAFE_INTEGER };
/** Each COPY can leave some pages unused, so the ranges of a table grow to this multiple of their usual size. */
const GROWTH_MAX = 8;
const GROWTH_STEP_BYTES = 256 * 1024 * 1024;

const EXTENTS = `SELECT (pg_relation_size(c.oid) / current_setting('block_size')::int)::float8 AS "pageCount",
    pg_table_size(c.oid)::float8 AS "sizeBytes", amname = 'heap' AS "isHeap",
    current_setting('server_version_num')::int / 10000 AS major
  FROM unnest($1::oid[]) WITH ORDINALITY AS given (oid, position)
    JOIN pg_class AS c USING (oid) JOIN pg_am ON pg_am.oid = relam ORDER BY position`;

export async function copyRanges(copy: RangeCopy, all: readonly RowWork[]): Promise<void> {
  const listed = all.flatMap((work) => work.parts.map((part) => ({ work, part })));
  const { rows: extents } = await copy.main.source.query<Extent>(EXTENTS, [listed.map(({ part }) => part.oid)]);
  const parts = listed.map((each, at) => ({ ...each, extent: extents[at]! }));
  for (const { work, part } of parts) {
    for (const { rowCount = 0 } of copy.journal.finished([copy.database, part.oid])) copy.onRows(work, rowCount);
  }
  if (!isSmall({ sizeBytes: extents.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) })) {
    // A filter that depends on the state of a session must select all of its rows in one.
    const shared = parts.filter(({ work }) => work.plan.table.filter?.dependsOn !== 'state');
    const left = rangesLeft(copy, shared);
    const length = Math.min(tunable('MASK_LANE_COUNT', availableParallelism()), LANES_MAX);
    await using cleanup = new AsyncDisposableStack();
    const threads = length > UNTHREADED_LANES_MAX ? maskThreads(Math.ceil(length / 2)) : undefined;
    cleanup.defer(() => threads?.stop());
    const inLane = async (): Promise<void> => {
      await using lane = await copy.openLane();
      // A failure ends the generator, and with it the other lanes.
      for (const [each, range] of left) await copyRange(copy, lane, each, range, threads);
    };
    // A check can read a table that another lane has not finished. Continue in order, where a real fault recurs.
    const unlessRejected = (error: unknown): void => {
      if (!(error instanceof RejectedWrite)) throw error;
    };
    await allDone(Array.from({ length }, () => inLane().catch(unlessRejected)));
  }
  for (const [each, range] of rangesLeft(copy, parts)) await copyRange(copy, copy.main, each, range);
}

function* rangesLeft({ database, journal }: RangeCopy, parts: readonly SourcePart[]): Generator<[SourcePart, Range]> {
  for (const each of parts) {
    const { part, extent } = each;
    const finished = journal.finished([database, part.oid]);
    if (finished.length === 0 && (isSmall(extent) || !extent.isHeap)) {
      yield [each, WHOLE];
      continue;
    }
    const ranges = new Ranges(extent, finished);
    ranges.portion.size *= Math.min(GROWTH_MAX, Math.ceil(extent.sizeBytes / GROWTH_STEP_BYTES));
    for (let range = ranges.take(); range !== undefined; range = ranges.take()) yield [each, range];
  }
}

async function copyRange(
  copy: RangeCopy,
  lane: Lane,
  { work, part, extent }: SourcePart,
  range: Range,
  threads?: MaskThreads,
): Promise<void> {
  const only = { relation: part, threads, ...(range !== WHOLE && { conditions: [inRange(range, extent, 'ctid')] }) };
  let [rowCount, hasFailed] = [0, false];
  try {
    await copy.insert(lane, { ...work, only }, (count) => {
      if (hasFailed) return;
      rowCount += count;
      copy.onRows(work, count);
    });
    await copy.journal.commit(lane.target, [copy.database, part.oid], { ...range, rowCount });
  } catch (error) {
    hasFailed = true;
    copy.onRows(work, -rowCount);
    throw error;
  }
}
