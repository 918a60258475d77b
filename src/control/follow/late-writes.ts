/**
 * Watches a source after the cutover, and records the writes that the branch lacks. The follow keeps its slot until the
 * watch is over, and follow-reconciler.ts then releases it.
 *
 * Invariants:
 * - The transaction of the cutover starts the watch, at the position that the branch has.
 * - The slot advances only to a position that is stored, together with the writes before it.
 * - A watch is over only after a read that began after its end, or after such reads have kept failing.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import pLimit, { type LimitFunction } from 'p-limit';
import type { ReadCopyRows } from '../../api/follow/follower.ts';
import { type CutoverWatch, LATE_BYTES_MAX, LATE_WRITES_MAX, type LateWrite } from '../../api/v2/follow/late-writes.ts';
import { toStrataError } from '../../base/errors.ts';
import { tunable } from '../../base/process/tunable.ts';
import type { Marks } from '../../follow/late-writes/marks.ts';
import type { LateWriteReader, Position, Reading } from '../../follow/late-writes/reader.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import { exclusionsOf, type FollowRecords } from './follow-records.ts';
import { type FollowParts, withCopyAt } from './follow-run.ts';
import { prepareDrop } from './slot-ownership.ts';

/** The column `follows.watch`. */
export interface Watch extends Position {
  readonly untilMs: number;
  /** Physical method only: the end of the source's WAL in the branch. */
  readonly branchLsn?: Lsn;
  readonly counts: readonly (readonly [table: string, count: number])[];
  /** The number of writes that can still be stored. */
  readonly room: number;
  /** The source's marks at the cutover, until the watch is over. */
  readonly marks?: Marks | undefined;
  /** The objects whose marks have changed. */
  readonly changes?: readonly string[];
  readonly error?: string | undefined;
  readonly isOver?: true;
  readonly isDismissed?: true;
}

interface Run {
  readonly stop: AbortController;
  readonly turn: LimitFunction;
  reader: LateWriteReader | undefined;
}

const POLL_MS = tunable('LATE_WRITES_POLL_MS', 3_000);
/** Marks read the catalogs of every database, so only some polls compare them. */
const POLLS_PER_MARKS = 10;
const READ_TIMEOUT_MS = 600_000;
/** How long failing reads are repeated after the end of a watch. */
const OVERTIME_MS = 600_000;
/** Without writes, the position is stored only after this much WAL. */
const UNSTORED_BYTES_MAX = 1024 ** 2;

export function newWatch(untilMs: number, verifiedLsn: Lsn, branchLsn?: Lsn, marks?: Marks): string {
  const position = { readLsn: branchLsn ?? verifiedLsn, resumeLsn: verifiedLsn, ...(branchLsn && { branchLsn }) };
  return JSON.stringify({ untilMs, ...position, counts: [], room: LATE_WRITES_MAX, marks } satisfies Watch);
}

export function watchOf({ watch }: FollowRow): Watch | undefined {
  return watch === null ? undefined : (JSON.parse(watch) as Watch);
}

export function isWatched(row: FollowRow): boolean {
  return row.watch !== null && row.released_at === null && watchOf(row)!.isOver === undefined;
}

/** Returns true while a watch is active, or has a result that no admin has dismissed. */
export function needsAttention(row: FollowRow): boolean {
  const watch = watchOf(row);
  if (watch === undefined || watch.isDismissed) return false;
  return isWatched(row) || watch.counts.length > 0 || watch.changes !== undefined || watch.error !== undefined;
}

export function describeCutoverWatch(row: FollowRow): CutoverWatch {
  const { untilMs, counts, changes = [], error, isDismissed = false } = watchOf(row)!;
  return {
    ...{ until: formatTimestampMs(untilMs), is_active: isWatched(row), is_dismissed: isDismissed },
    late_write_count: counts.reduce((sum, [, count]) => sum + count, 0),
    tables: counts.map(([table, count]) => ({ table, late_write_count: count })),
    other_changes: [...changes],
    ...(error !== undefined && { error }),
  };
}

export class LateWrites {
  readonly #parts: FollowParts;
  readonly #records: FollowRecords;
  readonly #onOver: () => void;
  readonly #runs = new Map<string, Run>();

  constructor(parts: FollowParts, records: FollowRecords, onOver: () => void) {
    [this.#parts, this.#records, this.#onOver] = [parts, records, onOver];
  }

  start(id: string): void {
    if (this.#runs.has(id)) return;
    const run = { stop: new AbortController(), turn: pLimit(1), reader: undefined };
    this.#runs.set(id, run);
    this.#poll(id, run.stop.signal).catch((error: unknown) => {
      if (run.stop.signal.aborted) return;
      this.#parts.context.log.error({ err: error }, 'could not record the writes after a cutover');
      this.stop(id);
    });
  }

  stop(id: string): void {
    this.#runs.get(id)?.stop.abort();
    this.#runs.delete(id);
  }

  close(): void {
    for (const id of this.#runs.keys()) this.stop(id);
  }

  /** Reads all that the slot has now. Resolves to false after a failure, which the watch then shows. */
  async read(id: string, comparesMarks: boolean): Promise<boolean> {
    const run = this.#runs.get(id);
    if (run === undefined) return false;
    return run.turn(async () => {
      try {
        while (!(await this.#readOnce(id, run)));
        if (comparesMarks) await this.#compareMarks(id, run.stop.signal);
        return true;
      } catch (error) {
        run.reader = undefined;
        if (!run.stop.signal.aborted) this.#change(id, { error: toStrataError(error).message });
        return false;
      }
    });
  }

  async readMarks(row: FollowRow, signal: AbortSignal): Promise<Marks> {
    const { readMarks } = await import('../../follow/late-writes/marks.ts');
    const spec = { method: row.method, source: this.#records.sourceOf(row), exclusions: exclusionsOf(row) };
    return readMarks(spec, AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]));
  }

  /** Ends the watch and its warnings. The writes stay stored. */
  dismiss(id: string): void {
    this.stop(id);
    this.#change(id, { isOver: true, isDismissed: true, marks: undefined });
  }

  writesOf({ id, sealed_late_writes: sealed }: FollowRow): LateWrite[] {
    return sealed === null ? [] : (JSON.parse(this.#parts.context.secrets.open(sealed, sealedFor(id))) as LateWrite[]);
  }

  async #poll(id: string, signal: AbortSignal): Promise<void> {
    const { now } = this.#parts.context;
    for (let poll = 1, endedAtMs: number | undefined; ; poll++) {
      await sleep(POLL_MS, undefined, { signal });
      if (now() >= watchOf(this.#records.find(id)!)!.untilMs) endedAtMs ??= now();
      const isRead = await this.read(id, endedAtMs !== undefined || poll % POLLS_PER_MARKS === 0);
      signal.throwIfAborted();
      if (endedAtMs === undefined || !(isRead || now() - endedAtMs >= OVERTIME_MS)) continue;
      this.#change(id, { isOver: true, marks: undefined });
      return this.#onOver();
    }
  }

  /** Returns false if the slot has more. */
  async #readOnce(id: string, run: Run): Promise<boolean> {
    const { advanceSlot, inSource } = await import('../../follow/late-writes/reader.ts');
    run.stop.signal.throwIfAborted();
    const row = this.#records.find(id)!;
    const [watch, signal] = [watchOf(row)!, AbortSignal.any([run.stop.signal, AbortSignal.timeout(READ_TIMEOUT_MS)])];
    run.reader ??= await this.#open(row, watch);
    const reading = await run.reader.read(watch.room, signal);
    signal.throwIfAborted();
    const { counts, resumeLsn, isAtEnd } = reading;
    if (counts.size === 0 && isAtEnd && resumeLsn - watch.resumeLsn < UNSTORED_BYTES_MAX) {
      this.#change(id, { error: undefined });
      return true;
    }
    this.#store(row, watch, reading);
    // As before a drop, a platform that is recovered from the object store must not need what the slot gives up.
    const check = await prepareDrop(this.#parts.context, id);
    await inSource(this.#records.sourceOf(row), signal, async (client) => {
      await check?.(client);
      await advanceSlot(client, id, resumeLsn);
    });
    return isAtEnd;
  }

  async #compareMarks(id: string, signal: AbortSignal): Promise<void> {
    const row = this.#records.find(id)!;
    const { marks, changes = [] } = watchOf(row)!;
    if (marks === undefined) return;
    const now = await this.readMarks(row, signal);
    signal.throwIfAborted();
    // A new or dropped object changes the mark of its schema.
    const changed = Object.keys(now).filter((subject) => subject in marks && marks[subject] !== now[subject]);
    if (changed.length > 0) this.#change(id, { changes: [...new Set([...changes, ...changed])] });
  }

  #store(row: FollowRow, watch: Watch, { writes, counts, readLsn, resumeLsn }: Reading): void {
    const { secrets, log } = this.#parts.context;
    const all = new Map(watch.counts);
    for (const [table, count] of counts) all.set(table, (all.get(table) ?? 0) + count);
    const stored = watch.room > 0 && writes.length > 0 ? this.writesOf(row) : undefined;
    let [room, bytes] = [watch.room, JSON.stringify(stored ?? []).length];
    for (const write of writes) {
      if (room === 0) break;
      stored!.push(write);
      room = (bytes += JSON.stringify(write).length) < LATE_BYTES_MAX ? room - 1 : 0;
    }
    this.#records.update(row.id, {
      watch: JSON.stringify({ ...watch, readLsn, resumeLsn, counts: [...all], room, error: undefined } satisfies Watch),
      ...(stored && { sealed_late_writes: secrets.seal(JSON.stringify(stored), sealedFor(row.id)) }),
    });
    if (watch.counts.length > 0 || counts.size === 0) return;
    log.error({ branchId: row.branch_id }, 'the source was written after the cutover: run "strata follow late-writes"');
  }

  #change(id: string, change: Partial<Watch>): void {
    const row = this.#records.find(id)!;
    const watch = JSON.stringify({ ...watchOf(row), ...change });
    if (watch !== row.watch) this.#records.update(id, { watch });
  }

  async #open(row: FollowRow, watch: Watch): Promise<LateWriteReader> {
    const { metadata, computeAdmin } = this.#parts.context;
    const source = this.#records.sourceOf(row);
    if (row.method === 'logical') {
      const { LogicalReader } = await import('../../follow/late-writes/logical-reader.ts');
      return new LogicalReader({ source, name: row.id, exclusions: exclusionsOf(row) }, watch);
    }
    const { PhysicalReader } = await import('../../follow/late-writes/physical-reader.ts');
    const withCopy = (use: (read: ReadCopyRows) => Promise<void>) =>
      withCopyAt(this.#parts, row, watch.branchLsn!, (id) => use((...each) => computeAdmin.readRowsAt(id, ...each)));
    const earlier = () => this.writesOf(this.#records.find(row.id)!);
    const { pg_version: pgVersion } = metadata.byId('branches', row.branch_id)!;
    return new PhysicalReader({ source, pgVersion, withCopy, earlier }, watch);
  }
}

function sealedFor(id: string): string {
  return `late writes of ${id}`;
}
