/**
 * Turns the lock events of one session into *spans*: the periods in which a table was blocked. A lock on an index or a
 * TOAST table counts for its table, because a query locks all indexes of the tables that it plans.
 *
 * A new lock joins its table's open span if that span already blocks everything that the lock blocks. A span ends when
 * its last lock is released.
 */
import type { TableLock } from '../../api/v2/rehearsal/recordings.ts';
import type { LockEvent, RecordedDatabase } from './events.ts';

const MODES: Readonly<Record<number, TableLock['mode']>> = {
  5: 'ShareLock',
  6: 'ShareRowExclusiveLock',
  7: 'ExclusiveLock',
  8: 'AccessExclusiveLock',
};
const SHARE = 5;
const ACCESS_EXCLUSIVE = 8;

export interface Span {
  readonly table: number;
  readonly start: LockEvent;
  end?: LockEvent;
  /** The strongest lock mode, and the locked relations, of the statement that began blocking the table. */
  mode: number;
  readonly relations: Set<number>;
  lockCount: number;
}

export class LockSpans {
  readonly #relations: RecordedDatabase['relations'];
  /** The lock spans that have not ended, keyed by table and by whether they block reads. */
  readonly #open = new Map<string, Span>();
  /** For each lock that is still held, the period of blocking that it belongs to. Keyed by relation and mode. */
  readonly #held = new Map<string, Span>();
  #opened = new Set<Span>();
  /** The tables that an earlier statement blocked and the current one has released. */
  #released = new Set<number>();

  constructor(relations: RecordedDatabase['relations']) {
    this.#relations = relations;
  }

  lock(event: LockEvent): void {
    const { relation, mode } = event;
    const table = this.#relations[relation]?.table;
    // No statement writes to a materialized view, so only a lock that blocks reads matters there.
    if (table === undefined || (this.#relations[table]?.kind === 'm' && mode !== ACCESS_EXCLUSIVE)) return;
    let span = this.#open.get(keyOf(table, ACCESS_EXCLUSIVE)) ?? this.#open.get(keyOf(table, mode));
    if (span === undefined) {
      span = { table, start: event, mode, relations: new Set(), lockCount: 0 };
      this.#open.set(keyOf(table, mode), span);
      this.#opened.add(span);
    }
    if (this.#opened.has(span)) {
      span.mode = Math.max(span.mode, mode);
      span.relations.add(relation);
    }
    span.lockCount++;
    this.#held.set(`${relation} ${mode}`, span);
  }

  unlock(event: LockEvent): void {
    const key = `${event.relation} ${event.mode}`;
    const span = this.#held.get(key);
    this.#held.delete(key);
    if (span === undefined || --span.lockCount > 0) return;
    span.end = event;
    if (!this.#opened.has(span)) this.#released.add(span.table);
    this.#open.delete(keyOf(span.table, span.mode));
  }

  /**
   * Call at the end of a statement. Returns the lock spans (periods in which a table is blocked) that it began, and the
   * subset of the `scanned` tables that were blocked while it ran.
   *
   * DROP INDEX CONCURRENTLY and REINDEX CONCURRENTLY lock the old index only after all queries have stopped using it.
   * A span is therefore omitted if it consists of indexes that the statement dropped.
   */
  endStatement(dropped: ReadonlySet<number>, scanned: readonly number[]): { spans: Span[]; scans: number[] } {
    const isUnusedIndex = (oid: number) => dropped.has(oid) && this.#relations[oid]!.kind === 'i';
    const spans = [...this.#opened].filter(({ relations }) => ![...relations].every(isUnusedIndex));
    const blocked = new Set([...this.#released, ...spans.map(({ table }) => table)]);
    const isOpen = (table: number) =>
      this.#open.has(keyOf(table, ACCESS_EXCLUSIVE)) || this.#open.has(keyOf(table, SHARE));
    this.#opened = new Set();
    this.#released = new Set();
    return { spans, scans: scanned.filter((table) => blocked.has(table) || isOpen(table)) };
  }
}

/**
 * Converts one statement's lock spans into the locks to report, longest first. Spans that block the same table in the
 * same way are reported as one lock with a count.
 */
export function locksOf(spans: readonly Span[], relations: RecordedDatabase['relations'], endUs: number): TableLock[] {
  const longestFirst = spans.toSorted((a, b) => heldUs(b, endUs) - heldUs(a, endUs));
  return [...Map.groupBy(longestFirst, ({ table, mode }) => keyOf(table, mode)).values()].map((repeated) => {
    const span = repeated[0]!;
    const { name, bytes } = relations[span.table]!;
    const first = relations[span.start.relation]!;
    return {
      table: name,
      ...(!span.relations.has(span.table) && first.kind.toLowerCase() === 'i' && { index: first.name }),
      table_bytes: bytes,
      mode: MODES[span.mode]!,
      blocks: span.mode === ACCESS_EXCLUSIVE ? 'reads_and_writes' : 'writes',
      held_ms: heldUs(span, endUs) / 1000,
      storage_wait_ms: ((span.end ?? span.start).waitedUs - span.start.waitedUs) / 1000,
      count: repeated.length,
      has_lock_timeout: repeated.every(({ start }) => start.timeoutMs > 0),
    };
  });
}

/** Returns how long a table was blocked. If its locks have not been released, measures until `endUs`. */
export function heldUs({ start, end }: Span, endUs: number): number {
  return (end?.atUs ?? endUs) - start.atUs;
}

function keyOf(table: number, mode: number): string {
  return `${table} ${mode === ACCESS_EXCLUSIVE}`;
}
