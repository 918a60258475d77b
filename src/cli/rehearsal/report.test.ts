import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RecordedStatement } from '../../api/v2/rehearsal/recordings.ts';
import { type CheckedRehearsal, failuresOf } from './findings.ts';
import { rehearsalMarkdown } from './report-markdown.ts';
import { rehearsalText } from './report-text.ts';

/** Returns a report with `count` of everything, in which every name, statement and note is `text`. */
function reportOf(text: string, count: number, waitMs = 0): CheckedRehearsal {
  const many = <Item>(item: Item, most = count) => Array.from({ length: Math.min(count, most) }, () => item);
  const times = { held_ms: 120, storage_wait_ms: waitMs };
  const lock = { table: text, index: text, table_bytes: 8192, count: 1, has_lock_timeout: true, ...times };
  const statement: RecordedStatement = {
    ...{ number: 1, session: 1, database: text, sql: text.repeat(20), command: '', duration_ms: 100 },
    storage_wait_ms: waitMs,
    locks: many({ ...lock, mode: 'ShareLock', blocks: 'writes' } as const, 50),
    row_locks: many({ table: text, rows: 2, held_ms: 1 }, 50),
    rewrites: many(text, 50),
    scans: many(text, 50),
    nonblocking_sql: [text],
    no_nonblocking_reason: text,
    error: { code: '22P02', message: `a row's value ${text}` },
  };
  const {
    error: _,
    nonblocking_sql: __,
    no_nonblocking_reason: ___,
    ...plain
  } = { ...statement, locks: [], row_locks: [], rewrites: [], scans: [] };
  const points = { base_lsn: '0/1', lsn: '0/2' };
  const objects = many({ change: 'added', kind: 'table', schema_name: text, name: text } as const);
  const counts = { inserted_rows: 1, updated_rows: 0, deleted_rows: 0 };
  const tables = many({ schema_name: text, name: text, key: [], notes: [text], rows: [], ...counts });
  return {
    ...{ parent: text, branch: text, exit_code: 0, statement_count: 2 * count, duration_ms: 100, longest_lock_ms: 120 },
    storage_wait_ms: waitMs,
    statements: [...many(statement, 40), ...many(plain, 460)],
    notes: many(text),
    unjudged: many(text),
    failures: [],
    schema: { ...points, knows_renames: true, databases: [{ name: text, notes: [text], objects }] },
    rows: { ...points, databases: [{ name: text, notes: [text], tables, sequences: [] }] },
  };
}

const MARKUP = '/merge `` ``` | \\| </details><img src=x> @team [x](y)\n/close\r\n```\n\u001b[2J\u202e `';

test("a rehearsal's Markdown report shows users' text only as code, so it cannot inject markup", () => {
  const markdown = rehearsalMarkdown(reportOf(MARKUP, 2));
  const prose = markdown
    .replaceAll(/^ (`{3,})text\n[^]*?\n \1$/gm, '')
    .replaceAll(/(?<!`)(`+)(?!`).*?(?<!`)\1(?!`)/g, '');
  assert.doesNotMatch(prose, /merge|img|@|\[|`/);
  assert.doesNotMatch(markdown, /^\/|row's value/m);
  for (const row of markdown.match(/^\|.*/gm)!) assert([4, 5].includes(row.match(/(?<!\\)\|/g)!.length), row);
});

test("a rehearsal's text and Markdown reports contain no terminal control characters", () => {
  const report = reportOf(MARKUP, 2);
  for (const text of [rehearsalText(report), rehearsalMarkdown(report)]) {
    assert.doesNotMatch(text.replaceAll('\n', ''), /[\p{Cc}\p{Bidi_Control}]/u);
  }
});

test('the Markdown of the largest migration fits into a GitHub comment, and says what it leaves out', () => {
  for (const text of ['t', '表'.repeat(63), '|'.repeat(130), '`'.repeat(130)]) {
    const markdown = rehearsalMarkdown(reportOf(text, 1000));
    assert(Buffer.byteLength(markdown) < 64_000, `${Buffer.byteLength(markdown)} bytes`);
    assert(markdown.match(/… and \d+ more lines/g)!.length >= 6);
    assert.match(markdown, /The worst lock, at statement 1/);
  }
});

test('a report begins with its verdict, the failed statement and the worst lock, however long it is', () => {
  const report = reportOf('orders', 1);
  const { error, ...locking } = report.statements[0]!;
  const statements = Array.from({ length: 400 }, (_, at) => ({ ...locking, number: at + 1 }));
  const last = { ...locking, number: 401, sql: 'the last one', error: error! };
  const failed = { ...report, exit_code: 3, failures: ['it failed'], statements: [...statements, last] };
  assert.match(rehearsalText(failed), /^The rehearsal failed\.\n! it failed\nStatement 401 failed.*\nThe worst lock/);
  assert.match(rehearsalMarkdown(failed).slice(0, 600), /Statement 401 failed with SQLSTATE `22P02`: `the last one`/);
});

test("a report blames the error that aborted a transaction, and not the tool's cleanup", () => {
  const report = reportOf('orders', 1);
  const blamed = (...codes: string[]) => {
    const statements = codes.map((code, at) => ({
      ...report.statements[0]!,
      number: at + 1,
      error: { code, message: '' },
    }));
    return rehearsalMarkdown({ ...report, exit_code: 1, statements }).match(/(?<=^- Statement )\d+(?= failed)/gm);
  };
  assert.deepEqual(blamed('23505', '25P02', '3B001'), ['1']);
  assert.deepEqual(blamed('42P01', '23505', '25P02'), ['2', '1']);
});

test('a lock on a table that is far larger in production is the worst, and passes no limit', () => {
  const report = reportOf('orders', 1);
  const { error: _, ...first } = report.statements[0]!;
  const lock = { ...first.locks[0]!, table: 'sessions', held_ms: 1, table_bytes: 0, production_bytes: 2 ** 30 };
  const locking = { ...first, number: 2, locks: [lock], rewrites: [], scans: [] };
  const brief = { ...report, statements: [first, locking] };
  assert.deepEqual(failuresOf(brief, { maxLock: 500 }), []);
  const scanning = {
    ...report,
    statements: [first, locking, { ...locking, number: 3, locks: [], scans: ['sessions'] }],
  };
  assert.match(failuresOf(scanning, { maxLock: 500 }).join(), /cannot be checked, because statement 3/);
  assert.match(rehearsalText(scanning), /^.*could not judge.*\n.*statement 3.*empty table, 1 GB in production/);
});

test('a rehearsal report counts quick read-only queries, and lists only the notable statements', () => {
  const report = reportOf('orders', 1);
  const [locking, plain] = report.statements as [RecordedStatement, RecordedStatement];
  const query = (sql: string, ms = 1) => ({ ...plain, sql, command: 'SELECT 1', duration_ms: ms });
  const routine = Array.from({ length: 40 }, () => query('select relname from pg_class'));
  const kept = [
    query('SELECT backfill()', 900),
    query('CREATE TABLE copied AS SELECT 1'),
    { ...query('SELECT add_partition()'), locks: locking.locks },
    { ...query('SELECT missing'), command: '', error: locking.error! },
  ];
  for (const format of [rehearsalText, rehearsalMarkdown]) {
    const text = format({ ...report, statements: [...routine, ...kept] });
    assert.match(text, /40 quick queries that blocked nothing are not shown/);
    assert.doesNotMatch(text, /pg_class/);
    for (const { sql } of kept) assert(text.includes(sql), sql);
    assert.match(format({ ...report, statements: routine.slice(0, 2) }), /pg_class/);
  }
});

test("a rehearsal's report and its --max-lock error show the time spent waiting for uncached pages", () => {
  const cold = reportOf('orders', 1, 90);
  assert.match(rehearsalText(cold), /100 ms \(90 ms cold reads\)[^]*The cache was cold/);
  assert.doesNotMatch(rehearsalText(reportOf('orders', 1, 1)), /cold/);
  assert.deepEqual(failuresOf(cold, { maxLock: 100, allowErrors: true }), [
    'statement 1 blocked a table for 120 ms (90 ms cold reads), and the limit is 100 ms',
  ]);
  assert.deepEqual(failuresOf(cold, { maxLock: 120, allowErrors: true }), []);
});
