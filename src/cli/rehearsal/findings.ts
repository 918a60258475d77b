/** Puts the facts of a rehearsal into words, for both the text and the Markdown report, and checks its limits. */
import {
  causesAmong,
  isQuickQuery,
  type RecordedStatement,
  type TableLock,
} from '../../api/v2/rehearsal/recordings.ts';
import { longestLock, underestimatedLocks, worstLock } from '../../api/v2/rehearsal/worst-lock.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { diffText } from '../../library/diff-text.ts';
import type { Rehearsal } from '../../library/rehearsal.ts';
import { objectsText } from '../branches/object-diff.ts';

export interface Limits {
  /** The longest time that a migration may hold a lock, in milliseconds. */
  readonly maxLock?: number;
  readonly failOnScan?: true;
  readonly allowErrors?: true;
}

export interface CheckedRehearsal extends Rehearsal {
  /** The reasons why the rehearsal failed. */
  readonly failures: readonly string[];
}

/** Formats a user's text, such as the name of a table. */
export type Quote = (text: string) => string;

const SQL_LENGTH_MAX = 160;
/** A wait for storage is mentioned if it is at least this long, and at least this share of the measured time. */
const NOTABLE_WAIT_MS = 5;
const NOTABLE_WAIT_SHARE = 0.1;
const QUICK_QUERIES_SHOWN_MAX = 5;

export function failuresOf(rehearsal: Rehearsal, { maxLock, failOnScan, allowErrors }: Limits): string[] {
  const { exit_code: exitCode, statement_count: count, statements } = rehearsal;
  const failures = exitCode === 0 ? [] : [`the command failed with exit status ${exitCode}`];
  if (exitCode === 0 && count === 0) {
    failures.push('the command sent no statement to the branch: check that it connects to DATABASE_URL');
  }
  // A tool can continue after an error and exit with 0, as psql does without ON_ERROR_STOP.
  const failed = statements.find(({ error }) => error !== undefined);
  if (exitCode === 0 && failed !== undefined && !allowErrors) {
    const next = 'correct it, or pass --allow-errors if the tool expects that error';
    failures.push(`statement ${failed.number} failed, although the command succeeded: ${next}`);
  }
  const [longest, [unmeasured]] = [longestLock(rehearsal), underestimatedLocks(rehearsal)];
  if (maxLock !== undefined && longest !== undefined && longest.lock.held_ms > maxLock) {
    const held = withWait(longest.lock.held_ms, longest.lock.storage_wait_ms);
    failures.push(
      `statement ${longest.statement.number} blocked a table for ${held}, and the limit is ${formatMs(maxLock)}`,
    );
  } else if (maxLock !== undefined && unmeasured !== undefined) {
    failures.push(
      `the limit of ${formatMs(maxLock)} cannot be checked, because statement ${unmeasured.statement.number} reads a ` +
        `blocked table (${sizesOf(unmeasured.lock)}): avoid that, or rehearse on a branch that has as much data`,
    );
  }
  const scanning = statements.find(({ rewrites, scans }) => rewrites.length + scans.length > 0);
  if (failOnScan && scanning !== undefined) {
    failures.push(`statement ${scanning.number} rewrote or scanned a table while it was blocked`);
  }
  return failures;
}

export function verdictOf({ failures, unjudged }: CheckedRehearsal): string {
  return failures.length > 0 ? 'failed' : unjudged ? 'passed, but could not judge everything' : 'passed';
}

/**
 * Returns the first statement that failed. If the command failed, the last one precedes it, because a tool can expect
 * an early error, and can also fail again while it cleans up.
 */
export function failedStatements({ exit_code: exitCode, statements }: Rehearsal): RecordedStatement[] {
  const causes = causesAmong(statements, ({ error }) => error?.code);
  return [...new Set([...(exitCode === 0 ? [] : causes.slice(-1)), ...causes.slice(0, 1)])];
}

export function summaryOf(rehearsal: Rehearsal, quote: Quote): string[] {
  const { statement_count: count, duration_ms: durationMs, parent } = rehearsal;
  const total = `${formatCount(count, 'statement')} ran in ${formatMs(durationMs)} on a copy of ${quote(parent)}.`;
  const worst = worstLock(rehearsal);
  if (worst === undefined) return ['No existing table was blocked.', total];
  return [`The worst lock, at statement ${worst.statement.number}, ${lockText(worst.lock, quote)}.`, total];
}

/**
 * Returns the statements to show in the report. If there are many quick queries that affected no other session, they
 * are omitted, and `notes` says how many.
 */
export function shownStatements({ statements }: Rehearsal): { shown: readonly RecordedStatement[]; notes: string[] } {
  const shown = statements.filter((each) => !isQuickQuery(each) || findingsOf(each, oneLine).length > 0);
  const count = statements.length - shown.length;
  if (count <= QUICK_QUERIES_SHOWN_MAX) return { shown: statements, notes: [] };
  return { shown, notes: [`${count} quick queries that blocked nothing are not shown. The JSON report lists them.`] };
}

/** Lists what a statement did that affects other sessions. */
export function findingsOf(statement: RecordedStatement, quote: Quote): string[] {
  const { locks, row_locks: rowLocks, rewrites, scans } = statement;
  return [
    ...locks.map((lock) => lockText(lock, quote)),
    ...rewrites.map((table) => `rewrites ${quote(table)}`),
    ...scans.map((table) => `scans ${quote(table)} while it is blocked`),
    ...rowLocks.map(
      ({ table, rows, held_ms: heldMs }) =>
        `locks ${formatCount(rows, 'row')} of ${quote(table)} for up to ${formatMs(heldMs)}`,
    ),
  ];
}

/** Returns the warnings that follow from the measurements. Unlike the rehearsal's notes, they quote no user's text. */
export function warningsOf({ statements, duration_ms: durationMs, storage_wait_ms: waitMs }: Rehearsal): string[] {
  const locks = statements.flatMap((statement) => statement.locks);
  const isCold = isNotable(durationMs, waitMs) || locks.some((lock) => isNotable(lock.held_ms, lock.storage_wait_ms));
  const warnings: string[] = [];
  if (isCold) {
    warnings.push(
      `The cache was cold: statements spent ${formatMs(waitMs)} fetching pages from storage. ` +
        'With those pages cached, they take less time.',
    );
  }
  if (locks.some((lock) => !lock.has_lock_timeout)) {
    warnings.push('lock_timeout was not set. While a lock waits for a long transaction, it already blocks the table.');
  }
  return warnings;
}

/** Formats the rehearsal's schema and row diffs as pairs of title and text. */
export function diffsOf({ schema, rows }: Rehearsal): (readonly [title: string, text: string])[] {
  const printable = <Diff>(diff: Diff) =>
    JSON.parse(JSON.stringify(diff), (_, value: unknown) =>
      typeof value === 'string' ? oneLine(value) : value,
    ) as Diff;
  return [
    ...(schema === undefined ? [] : [['Schema', objectsText(printable(schema))] as const]),
    ...(rows === undefined ? [] : [['Rows', diffText(printable(rows))] as const]),
  ];
}

export function durationOf({ duration_ms: durationMs, storage_wait_ms: waitMs }: RecordedStatement): string {
  return withWait(durationMs, waitMs);
}

export function shortSql({ sql }: RecordedStatement): string {
  const characters = Array.from(oneLine(sql));
  return characters.length > SQL_LENGTH_MAX ? `${characters.slice(0, SQL_LENGTH_MAX).join('')}…` : characters.join('');
}

/** Unlike `oneLine`, it keeps the spaces within string constants, because the user runs the result. */
export function printableSql(sql: string): string {
  return `${sql.replaceAll(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, '\uFFFD')};`;
}

/** Collapses white space, and removes the characters that control a terminal or the direction of text. */
export function oneLine(text: string): string {
  return text.replaceAll(/[\s\p{Cc}\p{Bidi_Control}]+/gu, ' ').trim();
}

function lockText(lock: TableLock, quote: Quote): string {
  const { table, table_bytes: bytes, production_bytes: productionBytes, mode, index, count } = lock;
  const details = [
    index === undefined ? mode : `${mode} on ${quote(index)}`,
    ...(bytes > 0 || productionBytes !== undefined ? [sizesOf(lock)] : []),
    ...(count > 1 ? [`the longest of ${count} times`] : []),
  ];
  const blocked = lock.blocks.replaceAll('_', ' ');
  const held = withWait(lock.held_ms, lock.storage_wait_ms);
  return `blocks ${blocked} of ${quote(table)} for ${held}: ${details.join(', ')}`;
}

function sizesOf({ table_bytes: bytes, production_bytes: productionBytes }: TableLock): string {
  const here = bytes === 0 ? 'empty table' : `${formatBytes(bytes)} table`;
  return productionBytes === undefined ? here : `${here}, ${formatBytes(productionBytes)} in production`;
}

function withWait(durationMs: number, waitMs: number): string {
  return isNotable(durationMs, waitMs)
    ? `${formatMs(durationMs)} (${formatMs(waitMs)} cold reads)`
    : formatMs(durationMs);
}

function isNotable(durationMs: number, waitMs: number): boolean {
  return waitMs >= Math.max(NOTABLE_WAIT_MS, durationMs * NOTABLE_WAIT_SHARE);
}

function formatMs(ms: number): string {
  if (ms >= 999.5) return `${Number((ms / 1000).toFixed(ms < 10_000 ? 2 : 1))} s`;
  return `${Number(ms.toFixed(ms < 1 ? 2 : ms < 10 ? 1 : 0))} ms`;
}
