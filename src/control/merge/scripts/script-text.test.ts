import assert from 'node:assert/strict';
import { test } from 'node:test';
import { normalizeScript, planSteps, splitScript, type StepBreaks } from './script-text.ts';

const SCRIPT = String.raw`\restrict key
\set ON_ERROR_STOP on
BEGIN;
-- Add field; it's new
/* a /* nested */ comment */ CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END;
DO $a$ BEGIN PERFORM $$;$$; END $a$;;
COPY t FROM stdin (DELIMITER ';'); -- data
1;it's \N
\.
END WORK;
SELECT E'\';', 'é'`;

const stepsOf = (sql: string, breaks: StepBreaks = new Map()): string =>
  planSteps(splitScript(sql), breaks)
    .map(({ kind, first, last }) => (kind === 'standalone' ? first : `${first}-${last}`))
    .join(' ');

test('a script is split as psql does it, however it was saved', () => {
  const statements = splitScript(SCRIPT);
  assert.equal(
    statements.map(({ line, kind }) => `${line} ${kind}`).join(),
    '3 begin,5 other,6 other,7 other,10 commit,11 other',
  );
  assert.equal(statements[3]!.copyData, "1;it's \\N\n");
  for (const saved of [`\uFEFF${SCRIPT}\n\n`, SCRIPT.replaceAll('\n', '\r\n'), SCRIPT.replaceAll('\n', '\r')]) {
    assert.deepEqual(splitScript(normalizeScript(saved)), statements);
  }
  assert.equal(normalizeScript("SELECT 'a\r\nb';\n"), "SELECT 'a\r\nb';\n");
});

test('a script that cannot run as it is written is rejected with its line', () => {
  for (const [sql, problem] of [
    ['\\i other.sql', /psql command \\i/],
    ['SELECT 1 \\gexec', /psql command \\gexec/],
    ['\\echo a \\\\ SELECT 1', /psql command/],
    ["SELECT 'a", /unterminated string/],
    ['/* a', /unterminated comment/],
    ["SELECT '\uFFFD'", /not valid UTF-8/],
    ['BEGIN; SELECT 1', /does not end/],
    ['COMMIT', /without BEGIN/],
    ['BEGIN; ROLLBACK', /has ROLLBACK/],
    ['BEGIN; COMMIT /**/ AND CHAIN', /has COMMIT AND CHAIN/],
    ['BEGIN; CREATE INDEX CONCURRENTLY ON t (a); COMMIT', /cannot run in the transaction/],
    ['COPY t FROM stdin;\n1', /data does not end/],
    ['COPY t FROM stdin; SELECT 1;\n\\.', /more than a COPY/],
    ['-- +goose Down\nDROP TABLE t', /reverse migration/],
    ['-- THIS OPERATION CANNOT BE WRITTEN AS SQL', /step that is missing/],
  ] as const) {
    assert.throws(() => splitScript(`SELECT 1;\n${sql}`), new RegExp(`line 2 of the script .*${problem.source}`));
  }
  assert.throws(() => splitScript('-- nothing\n;'), /has no statement/);
});

test('statements share a transaction unless the script or Postgres requires otherwise', () => {
  assert.equal(stepsOf('SELECT; SELECT; create unique index concurrently on t (a); VACUUM; SELECT'), '1-2 3 4 5-5');
  assert.equal(stepsOf('SELECT; BEGIN; SAVEPOINT a; ROLLBACK TO a; COMMIT; SELECT'), '1-1 2-5 6-6');
  assert.equal(stepsOf('SELECT; SELECT; SELECT', new Map([[2, 'transaction']])), '1-1 2-3');
  assert.equal(stepsOf('BEGIN; CALL p(); COMMIT', new Map([[2, 'standalone']])), '1-3');
});

test('a down section is rejected in the form of each tool, and ordinary comments are not', () => {
  const script = (comment: string) => `UPDATE t SET a = 1;\n${comment}\nUPDATE t SET a = 0`;
  for (const marker of [
    ...['-- migrate:down transaction:false', '-- +migrate Down notransaction', '-- +micrate Down', '-- !Downs'],
    ...['---- create above / drop below ----', '-- //@UNDO', '--//@UNDO', '-- Down', '--- Down Migration ---'],
    ...['/* DOWN */', '/*\n * Roll back\n */', '-- ==== ROLLBACK ====', '-- down.sql --', '-- name: down', '-- [undo]'],
    ...['-- Down: restore the kinds', '-- Running downgrade b -> a', '-- Revert shop:kinds from pg', '-- Downgrade'],
    ...['-- Down migration for account kinds', '-- Rollback: restore the old kinds', '-- 002_kinds.down.sql'],
    ...['-- rambler down', '-- To roll back:', '-- Migration 2 (down)', '-- To undo this, run:', '-- Revert the above'],
    ...['-- 2. ROLLBACK kinds', '-- U2__kinds.sql', '-- kinds - DOWN', '-- Down\n--   DROP TABLE u;', '-- Undo: kinds'],
    ...['-- Rollback:\n-- DROP TABLE u;', '-- Rollback: drop the column', '-- Reverse migration of the kinds'],
    ...['-- Emergency rollback', '-- In case of rollback', '-- If you need to roll back, run:', '-- Undo the rename'],
    ...['-- Revert changes if needed', '-- Reverts the migration above', '-- DOWN add_account_kinds'],
    ...['-- Rollback not tested yet', '-- Rollback:\n--   drop the new kinds', "-- SQL section 'Down' is executed"],
  ]) {
    assert.throws(() => splitScript(script(marker)), /line [23] of the script begins the reverse migration/, marker);
    assert.equal(splitScript(script(marker), true).length, 2);
  }
  for (const comment of [
    ...['-- Round prices down', '-- Rollback: not needed', '--rollback UPDATE t SET a = 2;', '-- migrate:up'],
    ...['-- Downloads', '-- DropForeignKey', '-- Add field down to vote', '-- Rollback: see the runbook', '--'],
    ...['-- Round down', '-- down payment', '-- Rollback: DROP TABLE u;', '-- Rollback:\n--   DROP TABLE u;'],
    ...['-- Reverse the sign of refunds', '-- Down\n-- Up', '-- Set up', '-- Create model Rollback'],
  ]) {
    assert.equal(splitScript(script(comment)).length, 2, comment);
  }
  assert.equal(splitScript('-- migrate:up\nSELECT;\n-- migrate:down\n').length, 1);
});

test('a heading about the rollback is accepted if the script runs only one way', () => {
  for (const sql of [
    '-- Adds a note\n-- Rollback:\n-- ALTER TABLE t DROP note;\nALTER TABLE t ADD note text',
    '-- Rollback: restore the backup\nSELECT;\n-- Clean up\nSELECT',
    'BEGIN;\n-- To undo, drop the table\n-- Up\nSELECT;\n-- Down\n-- DROP TABLE t;\nCOMMIT',
  ]) {
    assert.doesNotThrow(() => splitScript(sql), sql);
  }
  for (const sql of ['-- Down\nSELECT;\n-- Up\nSELECT', '-- migrate:down\nSELECT']) {
    assert.throws(() => splitScript(sql), /line 1 of the script begins the reverse migration/, sql);
  }
  assert.throws(() => splitScript('SELECT;\n-- Down\n-- Clean up\nSELECT'), /line 2/);
});

test('only the concurrent statements of indexes are exempt from the lock timeout', () => {
  const exempt = `CREATE UNIQUE INDEX CONCURRENTLY ON t (a); DROP INDEX CONCURRENTLY i; REINDEX TABLE CONCURRENTLY t;
    REINDEX (VERBOSE, CONCURRENTLY) INDEX i`;
  assert(splitScript(exempt).every(({ isConcurrent }) => isConcurrent));
  const blocking = 'CREATE INDEX ON t (a); REINDEX (CONCURRENTLY false) TABLE t; VACUUM FULL t';
  assert(splitScript(blocking).every(({ isConcurrent }) => !isConcurrent));
});
