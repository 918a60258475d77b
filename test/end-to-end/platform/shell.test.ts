/**
 * Tests the built-in shell that `strata psql` runs if no psql is installed. Its output and exit codes must equal those
 * of the real psql, byte for byte. psql's output differs between its minor versions, so the expected output comes from
 * a recording (recorded-psql.ts).
 */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PassThrough, Readable } from 'node:stream';
import { after, before, test } from 'node:test';
import { escapeLiteral } from 'pg';
import { runShell } from '../../../src/cli/shell/shell.ts';
import { waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';
import { type Printed, RecordedPsql } from './recorded-psql.ts';

/** Statements that the test passes to the shell with `-c`. Each runs once for every set of command-line flags. */
const STATEMENTS: readonly string[] = [
  'SELECT 1',
  "SELECT 1 AS id, 'a' AS note, 2.50 AS price, NULL AS nothing, true AS yes",
  'SELECT',
  'SELECT 1 WHERE false',
  "SELECT * FROM (VALUES (1, 'x'), (22, 'longer'), (333, NULL)) AS t (number, text)",
  "SELECT 'two' || chr(10) || 'lines' AS a, 1 AS b, 'tab' || chr(9) || '.' AS c, chr(13) AS \"back\"",
  "SELECT '日本語' AS \"漢字\", 'é' AS e, 'é' AS combined, '👍' AS emoji, 'ﬁ' AS ligature, 1 AS n " +
    "UNION ALL SELECT 'abc', 'x', 'y', 'z', 'w', 22",
  'SELECT \'a\' AS "a name\nof two lines", 2 AS n',
  "SELECT 'a,b' AS x, 'say \"hi\"' AS y, 'l' || chr(10) || 'm' AS z, '\\.' AS e",
  "SELECT 'a|b' AS x, ARRAY[1, 2, NULL] AS list, '{\"a\": 1}'::jsonb AS json, '\\x00ff'::bytea AS bytes",
  "SELECT 1.5::float8 AS f, 2::int2 AS i, 3::oid AS o, '4'::money AS m, '1 day'::interval AS d, " +
    "'2026-01-31'::date AS day",
  'SELECT 1; SELECT 2 AS two; ; SELECT 3 WHERE false',
  'CREATE TEMP TABLE t (a int); INSERT INTO t VALUES (1), (2); UPDATE t SET a = 3; DELETE FROM t WHERE false; ' +
    'SELECT * FROM t; INSERT INTO t VALUES (4) RETURNING a',
  'SELEC 1',
  'SELECT 1; SELECT nothing; SELECT 2',
  'SELECT 1 / 0',
  "SELECT 'a very long statement whose error is far to the right of what fits in a line' AS a, nothing, " +
    "'and goes on for quite a while after that' AS b",
  "SELECT '日本語の長い文字列がここにあります日本語の長い文字列がここにあります', nothing",
  'SELECT 1,\n  2,\n\tnothing\nFROM x',
  "DO $$ BEGIN RAISE NOTICE 'hello %', 1; RAISE WARNING 'careful' USING DETAIL = 'd', HINT = 'h'; " +
    "RAISE INFO 'i'; END $$",
  "DO $$ BEGIN RAISE EXCEPTION 'oh no' USING DETAIL = 'd', HINT = 'h', ERRCODE = '23505'; END $$",
  "DO $$ BEGIN EXECUTE 'SELECT nothing'; END $$",
  'SELECT $1',
  "COPY (SELECT 1, NULL, E'a\\tb') TO STDOUT",
  'COPY (SELECT 1 AS a, NULL AS b) TO STDOUT (FORMAT csv, HEADER)',
  'BEGIN; SELECT 1; COMMIT',
  'COMMIT',
  'EXPLAIN (COSTS off) SELECT 1',
  'SHOW server_version_num',
  "SET client_min_messages = 'debug1'; SELECT 1",
  'VALUES (1), (NULL)',
  '',
  ';',
  '-- nothing',
];

const FLAGS: readonly (readonly string[])[] = [
  [],
  ['-At'],
  ['-A', '-F', ';', '-P', 'null=NULL'],
  ['-A', '-t', '-F', '\t', '-R', '|'],
  ['-x'],
  ['-xt'],
  ['-xA'],
  ['-t'],
  ['-q'],
  ['--csv'],
  ['--csv', '-t'],
  ['--csv', '-x'],
  ['-P', 'border=0'],
  ['-P', 'border=2', '-P', 'null=∅'],
  ['-x', '-P', 'border=0'],
  ['-x', '-P', 'border=2'],
  ['-v', 'VERBOSITY=verbose'],
  ['-v', 'VERBOSITY=terse'],
  ['-v', 'VERBOSITY=sqlstate'],
  ['-P', 'footer=off'],
];

/** Scripts that are passed both on standard input and as a file. */
const SCRIPTS: readonly string[] = [
  'SELECT 1;\nSELECT 2',
  'SELECT 1\n\n;SELECT\n  2 AS two; SELECT 3;',
  'SELECT \'a;b\' || $$c;d$$ || $x$;$$;$x$ || "e;" FROM (SELECT 1 AS "e;") t; -- a comment; ' +
    'with a semicolon\n/* another; /* nested; */ ; */ SELECT 2;',
  "SELECT E'a\\'b;', 'c\\';\nSELECT U&'d\\0061';",
  'SELECT (1;\n2);\nSELECT 3;',
  'SELEC 1;\nSELECT 2;\nSELECT nothing\nFROM nowhere;\nSELECT 3;',
  'CREATE FUNCTION pg_temp.f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT CASE WHEN true THEN 2 ELSE 3 END; ' +
    'END;\nSELECT pg_temp.f();',
  "\\set a 1\n\\set b 'two words'\n\\set c x y\nSELECT :a, :'b', :'c', ':a', 1 AS :\"b\", :none;\nSELECT :a::text, " +
    "ARRAY[1,2][1:1], :{?a}, :{?none};\n\\echo :a :'b' :\"c\" ':a' none:a",
  "\\set q 'SELECT 1; SELECT'\n:q 2;\n\\unset q\nSELECT 1 :q;",
  '\\echo one  two\n\\echo -n three\n\\echo\n\\qecho four \\echo five\n\\warn six\nSELECT 1 \\g\nSELECT 2 AS a ' +
    '\\gx\nSELECT 3 \\echo seven\n;',
  '\\x\nSELECT 1 AS a;\n\\x off\n\\t\nSELECT 2;\n\\t\n\\a\nSELECT 3 AS b, 4 AS c;\n\\f ,\nSELECT 3 AS b, ' +
    '4 AS c;\n\\a\n\\pset null NULL\nSELECT NULL;\n\\pset border 2\nSELECT 5;\n\\pset format csv\nSELECT 6;',
  'SELECT 1 AS one, NULL AS two \\gset p_\n\\echo :p_one :p_two\nSELECT 1 ' +
    'WHERE false \\gset\nSELECT generate_series(1, 2) \\gset\n\\echo next',
  "SELECT 'SELECT ' || i FROM generate_series(1, 2) AS i \\gexec",
  'CREATE TEMP TABLE c (a int, b text);\nCOPY c FROM STDIN;\n1\tone;\n2\t\\N\n\\.\nSELECT * FROM c;\nCOPY c ' +
    'FROM STDIN (FORMAT csv);\n3,"th\nree"\n\\.\nCOPY c TO STDOUT;\nCOPY c FROM STDIN;\nx\ty\n\\.\nSELECT count(*) ' +
    'FROM c;\n\\copy c from stdin\n4\tfour\n\\.\n\\copy (SELECT * FROM c ORDER BY a) to stdout csv header\nCOPY ' +
    'nowhere FROM STDIN;\nSELECT 9;',
  "\\copy none from 'none.csv'\nSELECT 1;",
  '\\i none.sql\nSELECT 1;',
  'SELECT 1;\n\\q\nSELECT 2;',
  "BEGIN;\nSELECT nothing;\nSELECT 1;\nROLLBACK;\nDO $$ BEGIN RAISE NOTICE 'n'; END $$;\n\\echo :ERROR " +
    ':SQLSTATE :ROW_COUNT',
  'SELECT 1;\r\nSELECT 2;\r\n',
  "LISTEN x; NOTIFY x, 'hello'; NOTIFY x;",
  'SELECT pg_terminate_backend(pg_backend_pid());\nSELECT 1;',
  '\\p\nSELECT 1\n\\p\n;\nSELECT 2 \\r\nSELECT 3;',
  'SELECT 1 \\; SELECT 2;',
  "SELECT 'unfinished",
];
/**
 * Further command lines on which the shell is compared with psql. `FILE` stands for a script whose last statement
 * fails.
 */
const ARGUMENTS: readonly (readonly string[])[] = [
  ['-c', '\\i none.sql'],
  ['-c', '\\echo a', '-c', 'SELECT 1', '-f', 'FILE', '-c', 'SELECT 2'],
  ['-f', 'none.sql'],
  ['-f', 'none.sql', '-c', 'SELECT 1'],
  ['-1', '-c', 'SELECT 1', '-c', 'SELEC', '-c', 'SELECT 2'],
  ['-v', 'ON_ERROR_STOP=1', '-c', 'SELEC', '-c', 'SELECT 2'],
  ['-v', 'ON_ERROR_STOP=1', '-f', 'FILE', '-c', 'SELECT 2'],
  ['-1', '-v', 'ON_ERROR_STOP=1', '-f', 'FILE', '-f', 'FILE'],
  ['-c', 'SELEC', '-c', 'SELECT 2'],
  ['-c', 'SELECT 2', '-c', 'SELEC'],
  ['-c', 'SELECT pg_terminate_backend(pg_backend_pid())', '-c', 'SELECT 1'],
  ['-c', '\\c none', '-c', 'SELECT 1'],
  ['-c', '\\c template1', '-c', 'SELECT current_database()'],
  ['-d', 'none', '-c', 'SELECT 1'],
  ['-v', 'a b=1', '-c', 'SELECT 1'],
  ['-P', 'x=1', '-P', 't', '-c', 'SELECT 1'],
  ['-o', '/none/x', '-c', 'SELECT 1'],
  ['-o', '/dev/null', '-c', 'SELECT 1', '-c', '\\echo 2'],
  ['template1', 'postgres', '-At', '-c', 'SELECT current_database(), current_user'],
  ['--no-align', '--tuples-only', '--field-separator=;', '--command=SELECT 1, 2'],
  ['-v', 'a=1', '-v', 'b', '-c', '\\echo :a :b'],
  ['-c', '\\x', '-c', 'SELECT 1'],
  ['-c', '\\d none'],
];
const SCRIPT_FLAGS: readonly (readonly string[])[] = [[], ['-q', '-v', 'ON_ERROR_STOP=1']];

const postgres = new VanillaPostgres(17);
const directory = mkdtempSync(join(tmpdir(), 'strata-shell-'));
const psql = new RecordedPsql(postgres.installation.fullVersion);
let environment: NodeJS.ProcessEnv = {};

before(async () => {
  await postgres.initdb(['--encoding=UTF8', '--locale=C']);
  await postgres.start();
  environment = { ...process.env, PGHOST: postgres.socketDir, PGUSER: 'postgres', PGDATABASE: 'postgres' };
});

after(async () => {
  psql.save();
  await postgres[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

async function runOurs(args: readonly string[], input: string): Promise<Printed> {
  const written = { out: [] as Buffer[], errors: [] as Buffer[] };
  const output = { write: (data: string | Buffer) => written.out.push(Buffer.from(data)) };
  const errors = { write: (data: string | Buffer) => written.errors.push(Buffer.from(data)) };
  const code = await runShell(args, environment, { input: Readable.from([Buffer.from(input)]), output, errors });
  return { code, out: Buffer.concat(written.out).toString(), errors: Buffer.concat(written.errors).toString() };
}

/** Asserts that the shell behaves like the recorded psql. `name` identifies the case in the recording. */
async function same(name: readonly string[], args: readonly string[], input = ''): Promise<void> {
  const stable = ({ code, out, errors }: Printed): Printed => ({
    code,
    out: out.replace(/PID \d+/g, 'PID'),
    errors: errors.replaceAll(directory, 'FOLDER').replaceAll(postgres.socketDir, 'SOCKETS'),
  });
  const expected = await psql.printed(name.join(' '), { args, input, environment }, stable);
  assert.deepEqual(stable(await runOurs(args, input)), expected, JSON.stringify([...args, input]));
}

test('the shell prints the same results as psql with every flag', async () => {
  const statements = STATEMENTS.flatMap((statement) => ['-c', `SELECT ${escapeLiteral(statement)}`, '-c', statement]);
  for (const flags of FLAGS) await same(['statements', ...flags], [...flags, ...statements]);
});

test('the shell has the same exit codes and errors as psql', async () => {
  const file = join(directory, 'fails.sql');
  writeFileSync(file, 'SELECT 1;\nSELEC');
  for (const args of ARGUMENTS)
    await same(
      args,
      args.map((word) => (word === 'FILE' ? file : word)),
    );
});

test('the shell runs scripts like psql, from a file and from standard input', async () => {
  for (const script of SCRIPTS) {
    const file = join(directory, 'script.sql');
    writeFileSync(file, script);
    for (const flags of SCRIPT_FLAGS) await same(['file', ...flags, script], [...flags, '-f', file]);
    await same(['input', script], ['-At'], script);
  }
});

test('the shell closes standard input on exit, even if the writer is still open', async () => {
  const input = new PassThrough();
  input.write('\\q\n');
  assert.equal(await runShell([], environment, { input, output: new PassThrough(), errors: new PassThrough() }), 0);
  assert(input.destroyed);
});

test('the interactive shell reads and cancels statements, and recovers from a disconnect', async () => {
  const admin = await postgres.connect();
  const input = Object.assign(new PassThrough(), { isTTY: true });
  const output = Object.assign(new PassThrough(), { isTTY: true });
  let screen = '';
  output.setEncoding('utf8').on('data', (text: string) => (screen += text));
  /** Waits until `text` appears after the previously matched output. */
  const seen = async (text: string): Promise<void> => {
    await waitUntil(() => screen.includes(text), `${JSON.stringify(text)} is in ${JSON.stringify(screen)}`);
    screen = screen.slice(screen.indexOf(text) + text.length);
  };
  const state = { ...environment, XDG_STATE_HOME: join(directory, 'state') };
  const ended = runShell([], state, { input, output, errors: output });
  await seen('postgres=# ');
  input.write('SELECT 1 AS one,\n');
  await seen('postgres-# ');
  input.write("'two\n");
  await seen("postgres'# ");
  input.write("lines' AS b;\n");
  await seen(' one |   b   \r\n'.replace('\r', ''));
  await seen('postgres=# ');
  input.write('SELECT nothing');
  await seen('nothing');
  input.write('\x03');
  await seen('postgres=# ');
  input.write('SELECT pg_sleep(600);\n');
  await waitUntil(async () => {
    const { rows } = await admin.query("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep%'");
    return rows.length === 1;
  }, 'the statement runs');
  input.write('\x03');
  await seen('ERROR:  canceling statement due to user request');
  await seen('postgres=# ');
  input.write('CREATE TEMP TABLE copied (a int); COPY copied FROM STDIN;\n');
  await seen('>> ');
  input.write('1\n');
  await seen('>> ');
  input.write('2\x03');
  await seen('ERROR:  COPY from stdin failed: canceled by user');
  await seen('postgres=# ');
  input.write('SELECT count(*) AS kept FROM copied;\n');
  await seen(' kept \n------\n    0\n');
  input.write('BEGIN;\n');
  await seen('postgres=*# ');
  await admin.query(
    'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND client_port IS NOT NULL',
  );
  input.write('COMMIT;\n');
  await seen('Attempting reset: Succeeded.');
  await seen('postgres=# ');
  input.write('\\q\n');
  assert.equal(await ended, 0);
  const history = join(directory, 'state', 'strata', 'psql_history');
  assert.match(readFileSync(history, 'utf8'), /^SELECT 1 AS one,\n[^]*\nCOMMIT;\n\\q\n$/);
  assert.equal(statSync(history).mode & 0o777, 0o600);
});
