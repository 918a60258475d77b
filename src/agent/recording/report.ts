/**
 * Builds a report from the recorded statements and locks of a compute's sessions. Only tables that existed when the
 * recording started are reported. Locks on a new index count only after the statement that created it. That statement's
 * exclusive lock blocks nothing, because other sessions see the index only after the commit.
 */
import {
  causesAmong,
  isQuickQuery,
  type ReadTable,
  type RecordedStatement,
  type Recording,
} from '../../api/v2/rehearsal/recordings.ts';
import { withoutPassword } from '../../base/log-line.ts';
import type { Catalog, RecordedDatabase, RecordedEvent, Relation, StatementEvent } from './events.ts';
import { isIndexScanOfTable } from './index-scans.ts';
import { heldUs, LockSpans, locksOf, type Span } from './lock-spans.ts';

const STATEMENTS_MAX = 500;
export const TABLES_MAX = 50;
const ERRORS_MAX = 100;
/** Statements that read all rows, and succeed with any values. An index has no expression, and is not unique. */
const TAKES_ANY_VALUES = /^(?:create\s+index\s[^()]*\([^()]*\)[\s;]*$|(?:reindex|vacuum|cluster|analyze)\b)/i;
const NEW_INDEX = { kind: 'i', file: 0, bytes: 0 };
const LEADING_COMMENTS = /^(?:[\s;]+|--.*|\/\*(?:(?!\/\*)[^])*?\*\/)*/;

/** The effects of the current statement, accumulated from the events read so far. */
interface Effects {
  readonly dropped: Set<number>;
  /** The tables that got a new file, and whether their rows were copied into it. */
  readonly replaced: Map<number, boolean>;
  readonly scanned: Set<number>;
  readonly used: Set<number>;
  /** The indexes that a plan reads by anything but a whole unique key. */
  readonly ranged: Set<number>;
  readonly changedRows: Map<number, number>;
  /** The times at which transactions ended. */
  readonly endsUs: number[];
}

interface Statement {
  readonly number: number;
  readonly event: StatementEvent;
  readonly session: Session;
  readonly spans: Span[];
  readonly rewrites: readonly number[];
  readonly scans: readonly number[];
  readonly changedRows: readonly (readonly [table: number, rows: number])[];
  rowLockUs: number;
}

interface Session {
  readonly number: number;
  readonly database: RecordedDatabase;
  readonly locks: LockSpans;
  effects: Effects;
  last?: Statement;
  /** The statements whose row locks last until the open transaction ends. */
  uncommitted: { readonly statement: Statement; readonly sinceUs: number }[];
}

export class Report {
  readonly catalog: Catalog;
  readonly #sessions = new Map<string, Session>();
  readonly #statements: Statement[] = [];
  /** The files that tables have received. A rollback returns a table to an earlier file, which is not a rewrite. */
  readonly #files = new Set<string>();
  readonly #notes = new Set<string>();
  readonly #readTables = new Map<Relation, ReadTable>();
  #lastUs = 0;

  constructor(catalog: Catalog) {
    this.catalog = catalog;
  }

  add(event: RecordedEvent): void {
    const session = this.#sessionOf(event);
    const { effects, locks, database } = session;
    if ('atUs' in event) this.#lastUs = Math.max(this.#lastUs, event.atUs);
    if (event.kind === 'statement') return this.#endStatement(session, event);
    if (event.kind === 'end') return this.#endTransaction(session, event.atUs, event.isAbandoned);
    if (event.kind === 'index') {
      const table = database.relations[event.table]?.table;
      if (table !== undefined) database.relations[event.relation] ??= { ...NEW_INDEX, name: event.name, table };
      return;
    }
    const relation = database.relations[event.relation];
    if (relation === undefined) return;
    if (event.kind === 'usage') effects.used.add(relation.table);
    if (event.kind === 'lock') locks.lock(event);
    else if (event.kind === 'unlock') locks.unlock(event);
    else if (event.kind === 'drop') effects.dropped.add(event.relation);
    else if (event.kind === 'file') {
      const file = `${event.database} ${event.file}`;
      const isNew = event.file !== relation.file && !this.#files.has(file);
      this.#files.add(file);
      const isCopied = event.command !== 'TRUNCATE TABLE' || effects.replaced.get(event.relation) === true;
      if (isNew) effects.replaced.set(event.relation, isCopied);
    } else if (event.kind === 'usage' && relation.table === event.relation) {
      if (event.scans > 0) effects.scanned.add(event.relation);
      if (event.rows > 0 && relation.kind === 'r') effects.changedRows.set(event.relation, event.rows);
    } else if (event.kind === 'plan') {
      if (event.equalities < (relation.uniqueColumns ?? Infinity)) effects.ranged.add(event.relation);
    } else if (event.kind === 'usage') {
      const table = database.relations[relation.table];
      const isRange = effects.ranged.has(event.relation);
      if (table && isIndexScanOfTable(event, relation, table, isRange)) effects.scanned.add(relation.table);
    }
  }

  finish(): Recording {
    // A deferred trigger can take a lock after its session's last statement.
    for (const { last, locks, effects } of this.#sessions.values()) {
      for (const span of locks.endStatement(effects.dropped, []).spans) last?.spans.push(span);
    }
    const all = this.#statements;
    const statements = this.#listed().map((statement) => this.#describe(statement));
    const totalMs = (us: (event: StatementEvent) => number) =>
      all.reduce((sum, { event }) => sum + us(event), 0) / 1000;
    return {
      statement_count: all.length,
      duration_ms: totalMs(({ startUs, atUs }) => atUs - startUs),
      storage_wait_ms: totalMs(({ waitUs }) => waitUs),
      longest_lock_ms: Math.max(0, ...statements.map(({ locks }) => locks[0]?.held_ms ?? 0)),
      statements,
      notes: [...this.#notes],
      read_tables: [...this.#readTables.values()],
    };
  }

  #noteRead({ name: database, relations }: RecordedDatabase, oid: number, { event }: Statement): void {
    const table = relations[oid];
    if (table === undefined || !'rm'.includes(table.kind)) return;
    if (this.#readTables.get(table)?.depends_on_values) return;
    const read = { database, name: table.name, bytes: table.bytes, is_unlogged: !!table.isUnlogged };
    const takesAny = TAKES_ANY_VALUES.test(event.sql.replace(LEADING_COMMENTS, ''));
    this.#readTables.set(table, { ...read, depends_on_values: !takesAny });
  }

  #sessionOf({ pid, database: oid }: RecordedEvent): Session {
    const key = `${pid} ${oid}`;
    let session = this.#sessions.get(key);
    if (session === undefined) {
      const database = this.catalog[oid] ?? { name: '', relations: {} };
      const locks = new LockSpans(database.relations);
      session = { number: this.#sessions.size + 1, database, locks, effects: noEffects(), uncommitted: [] };
      this.#sessions.set(key, session);
    }
    return session;
  }

  #endStatement(session: Session, event: StatementEvent): void {
    const { dropped, replaced, scanned, changedRows, endsUs } = session.effects;
    const onlyScanned = [...scanned].filter((table) => !replaced.has(table));
    const { spans, scans } = session.locks.endStatement(dropped, onlyScanned);
    // A procedure that commits releases its row locks each time.
    const boundsUs = [event.startUs, ...endsUs.filter((atUs) => atUs > event.startUs)];
    const statement: Statement = {
      number: this.#statements.length + 1,
      event,
      session,
      spans,
      rewrites: [...replaced].flatMap(([table, isCopied]) => (isCopied ? [table] : [])),
      scans,
      changedRows: [...changedRows],
      rowLockUs: boundsUs.reduce((most, atUs, index) => Math.max(most, atUs - (boundsUs[index - 1] ?? atUs)), 0),
    };
    if (event.isUncommitted && changedRows.size > 0) session.uncommitted.push({ statement, sinceUs: boundsUs.at(-1)! });
    if (event.command === 'PREPARE TRANSACTION') {
      this.#notes.add('The locks of a prepared transaction are counted only until PREPARE TRANSACTION.');
    }
    for (const table of [...session.effects.used, ...statement.rewrites])
      this.#noteRead(session.database, table, statement);
    this.#statements.push(statement);
    session.last = statement;
    session.effects = noEffects();
  }

  #endTransaction(session: Session, atUs: number, isAbandoned: boolean): void {
    for (const { statement, sinceUs } of session.uncommitted.splice(0)) {
      statement.rowLockUs = Math.max(statement.rowLockUs, atUs - sinceUs);
    }
    session.effects.endsUs.push(atUs);
    if (isAbandoned) this.#notes.add('A session ended without committing, so its last transaction was rolled back.');
  }

  /**
   * Selects the statements to report: the first and the last errors, the first scans of tables, the longest locks, and
   * then the slowest. Quick queries come last.
   */
  #listed(): readonly Statement[] {
    const all = this.#statements;
    if (all.length <= STATEMENTS_MAX) return all;
    this.#notes.add(`Only the ${STATEMENTS_MAX} statements with the longest locks and durations are listed.`);
    const causes = causesAmong(all, ({ event }) => (event.error === undefined ? undefined : event.code));
    const errors = new Set([causes[0], ...causes.slice(-ERRORS_MAX)]);
    const scanned = new Set<number>();
    const isFirstScan = ({ rewrites, scans }: Statement): boolean =>
      [...rewrites, ...scans].filter((table) => scanned.size < scanned.add(table).size).length > 0;
    const firstScans = new Set(all.filter(isFirstScan).slice(0, STATEMENTS_MAX / 2));
    const ranked = all.map((statement) => {
      const { spans, event } = statement;
      const lockUs = spans.reduce((most, span) => Math.max(most, heldUs(span, this.#lastUs) + 1), 0);
      const isRequired = errors.has(statement) || firstScans.has(statement);
      const us = isQuickQuery(summaryOf(statement)) ? -1 : event.atUs - event.startUs;
      return { statement, lockUs: isRequired ? Number.MAX_VALUE : lockUs, us };
    });
    ranked.sort((a, b) => b.lockUs - a.lockUs || b.us - a.us);
    const listed = ranked.slice(0, STATEMENTS_MAX).map(({ statement }) => statement);
    return listed.sort((a, b) => a.number - b.number);
  }

  #describe(statement: Statement): RecordedStatement {
    const { number, event, session, ...effects } = statement;
    const { name: database, relations } = session.database;
    const nameOf = (table: number) => relations[table]!.name;
    const limited = <Item>(items: readonly Item[]): readonly Item[] => {
      if (items.length > TABLES_MAX) this.#notes.add(`At most ${TABLES_MAX} tables are listed for each statement.`);
      return items.slice(0, TABLES_MAX);
    };
    const summary = summaryOf(statement);
    const rowLocks = effects.changedRows.toSorted(([, a], [, b]) => b - a);
    return {
      number,
      session: session.number,
      database,
      ...summary,
      sql: withoutPassword(summary.sql),
      locks: limited(locksOf(effects.spans, relations, this.#lastUs)),
      row_locks: limited(rowLocks).map(([table, rows]) => ({
        table: nameOf(table),
        rows,
        held_ms: effects.rowLockUs / 1000,
      })),
      rewrites: limited(effects.rewrites).map(nameOf),
      scans: limited(effects.scans).map(nameOf),
      ...(event.error !== undefined && { error: { code: event.code, message: withoutPassword(event.error) } }),
    };
  }
}

function summaryOf({ event }: Statement) {
  return {
    sql: event.sql.replace(LEADING_COMMENTS, '').trimEnd() || event.sql,
    command: event.command ?? '',
    duration_ms: (event.atUs - event.startUs) / 1000,
    storage_wait_ms: event.waitUs / 1000,
  };
}

function noEffects(): Effects {
  return {
    dropped: new Set(),
    replaced: new Map(),
    scanned: new Set(),
    used: new Set(),
    ranged: new Set(),
    changedRows: new Map(),
    endsUs: [],
  };
}
