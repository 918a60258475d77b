/** Compares layouts.h and symbols.h with Postgres' own headers (docs/internals/postgres-dependencies.md). */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { sourceFilesOf } from '../../../base/native-library.ts';
import { PG_VERSIONS } from '../../../postgres/version.ts';
import { SHIM_SOURCES } from '../build.ts';

const HEADERS_ROOT = process.env['STRATA_TEST_PG_HEADERS'] ?? '/opt/postgres-headers';
const TABLES = ['layouts.h', 'symbols.h'];

/**
 * Each case has a file (layouts.h or symbols.h), a text in that file, a wrong replacement, and the expected compiler
 * error.
 */
const MISTAKES: readonly (readonly [string, string, string, RegExp])[] = [
  ['layouts.h', 'BY_MAJOR(112, 120, 120, 144, 160)', '104', /offset of PlannedStmt.utilityStmt/],
  ['layouts.h', 'FIELD(int, pubobjtype)', 'FIELD(int64_t, pubobjtype)', /offset of pubobjtype/],
  ['layouts.h', 'FIELD(const char *, defnamespace)', '', /offset of defname/],
  ['layouts.h', 'FIELD(bool, chain)', 'FIELD(bool, chain) FIELD(int, invented)', /no member named .invented/],
  ['layouts.h', 'FIELD(bool, from_sql)', 'FIELD(char, from_sql)', /type of from_sql/],
  ['layouts.h', 'FIELD(List *, roles)', 'FIELD(Node *, roles)', /pointer type mismatch/],
  ['layouts.h', 'FIELD(void *, rm_decode)', '', /size of RmgrData/],
  ['layouts.h', 'STORAGE(HASHCTL, 96)', 'STORAGE(HASHCTL, 32)', /size of HASHCTL/],
  ['layouts.h', 'CONSTANT(ACL_CREATE, 1 << 9)', 'CONSTANT(ACL_CREATE, 1 << 8)', /differs from Postgres: ACL_CREATE/],
  ['layouts.h', 'ExecutorStart_hook_type, (void *query, ', 'ExecutorStart_hook_type, (', /incompatible function types/],
  ['symbols.h', 'superuser_arg, (Oid role)', 'superuser_arg, (uint64_t role)', /incompatible function types/],
  ['symbols.h', 'FUNCTION(bool, superuser,', 'FUNCTION(int, superuser,', /incompatible function types/],
  ['symbols.h', 'XLogFlush, (uint64_t lsn)', 'XLogFlush, (void)', /signature of XLogFlush/],
  ['symbols.h', 'VARIABLE(uint64_t, SPI_processed)', 'VARIABLE(int, SPI_processed)', /size of SPI_processed/],
  ['symbols.h', 'VARIABLE(char *, Unix_socket_directories)', 'ARRAY(char, Unix_socket_directories)', /is an array/],
];

const noGcc = gcc(['--version']).status !== 0 && 'there is no gcc: apt install gcc';

for (const major of PG_VERSIONS) {
  test(`the shim's types match the headers of Postgres ${major}`, { skip: noGcc || noHeaders(major) }, () => {
    assert.equal(compare(import.meta.dirname, major), '');

    const tags = readFileSync(join(headersOf(major)!, 'tcop/cmdtaglist.h'), 'utf8');
    const used = [...shimSources().values()].join('').match(/(?<=GetCommandTagEnum\()".*?"/g) ?? [];
    assert.notEqual(used.length, 0);
    for (const tag of used) assert(tags.includes(tag), `Postgres ${major} has no command tag ${tag}`);
  });
}

const newest = PG_VERSIONS.findLast((major) => headersOf(major) !== undefined) ?? PG_VERSIONS[0]!;

test('the header check detects a wrong offset, field, value or type', { skip: noGcc || noHeaders(newest) }, (t) => {
  const copy = mkdtempSync(join(tmpdir(), 'strata-headers-'));
  t.after(() => rmSync(copy, { recursive: true, force: true }));
  cpSync(import.meta.dirname, copy, { recursive: true });
  for (const [table, correct, wrong, complaint] of MISTAKES) {
    const text = read(table);
    assert(text.includes(correct), `${table} no longer contains ${correct}`);
    writeFileSync(join(copy, table), text.replace(correct, wrong));
    assert.match(compare(copy, newest), complaint, `${correct} was replaced with ${wrong}`);
    writeFileSync(join(copy, table), text);
  }
});

test('layouts.h and symbols.h hold only declaration macros, with no unexpected UNCHECKED', { skip: noGcc }, () => {
  const tables = TABLES.map(read).join('');
  assert.doesNotMatch(tables, /^\s*#/m);
  const containers = ['SINCE', 'BEFORE', 'STRUCT', 'WHOLE_STRUCT'];
  const definitions = read('undefine.h')
    .match(/(?<=#undef )\w+/g)!
    .map((name) => (containers.includes(name) ? `-D${name}(first,...)=__VA_ARGS__` : `-D${name}(...)=`));
  const { status, stdout } = gcc(['-E', '-P', ...definitions, '-'], tables);
  assert.deepEqual({ status, rest: stdout.trim() }, { status: 0, rest: '' });

  assert.deepEqual(tables.match(/(?<!\* {3})UNCHECKED\(.*/g), [
    'UNCHECKED(VARYING(READ_CRITICAL_SECTIONS, BY_MAJOR(0, 0, 0, 1, 1)))',
    'UNCHECKED(STRUCT(RelIdCacheEnt,',
    'UNCHECKED(STRUCT(AllocBlockData,',
    'UNCHECKED(STRUCT(AllocSetContext,',
    'UNCHECKED(CONSTANT(HASH_SEGSIZE, 256) CONSTANT(NUM_FREELISTS, 32))',
    'UNCHECKED(WHOLE_STRUCT(FreeListData,',
    'UNCHECKED(STRUCT(HASHHDR,',
    'UNCHECKED(STRUCT(HTAB,',
    'UNCHECKED(WHOLE_STRUCT(SeqTableData,',
    'UNCHECKED(STRUCT(GUCHashEntry,',
    'UNCHECKED(FUNCTION(void, SetAuthenticatedUserId, (Oid role, bool is_superuser)))',
    'UNCHECKED(VARIABLE(void *, binary_upgrade_next_attribute_versions))',
    'UNCHECKED(FUNCTION(bool, ConditionalLockDatabaseObject, (Oid catalog, Oid object, uint16_t part, int mode)))',
    'UNCHECKED(VARIABLE(int, CommitDelay))',
    'UNCHECKED(VARIABLE(int, CommitSiblings))',
    'UNCHECKED(FUNCTION(bool, ReadRecentBuffer, (RelFileLocator file, int fork, uint32_t block, int buffer)))',
  ]);
});

test("the shim's C files do not declare Postgres symbols, node structs or offsets themselves", () => {
  const patterns = {
    'a weak symbol': /^(?!#define|.*\b(SSL_|i2d_)).*__attribute__\(\(weak\)\).*/m,
    'a node': /\{\s*int type\b.*/,
    'a number that depends on the major': /BY_MAJOR.*|server_major\(\) [<>=]+ \d+ \? \d.*/,
  };
  for (const [file, text] of shimSources()) {
    if (/^internals\/.*\.h$/.test(file)) continue;
    for (const [kind, pattern] of Object.entries(patterns)) {
      assert.equal(pattern.exec(text)?.[0], undefined, `${file} declares ${kind}: move it to a table in internals/`);
    }
  }
});

test("the shim's struct layouts and symbols cover every supported Postgres major", () => {
  const range = read('macros.h').match(/(?<=#define (FIRST|LAST)_MAJOR )\d+/g);
  assert.deepEqual(range?.map(Number), [PG_VERSIONS[0], PG_VERSIONS.at(-1)]);
});

/** Returns the compiler's errors for the layouts.h and symbols.h in `directory`. */
function compare(directory: string, major: number): string {
  const conditions = PG_VERSIONS.flatMap((each) => {
    const [kept, dropped] = major >= each ? ['SINCE', 'BEFORE'] : ['BEFORE', 'SINCE'];
    return [`-D${kept}_${each}(...)=__VA_ARGS__`, `-D${dropped}_${each}(...)=`];
  });
  const options = ['-std=gnu11', '-D_GNU_SOURCE', '-fsyntax-only', '-Werror', '-ftrack-macro-expansion=0'];
  const paths = ['-isystem', headersOf(major)!, '-idirafter', join(directory, 'check')];
  const { status, stderr } = gcc([...options, ...conditions, ...paths, join(directory, 'check/check.c')]);
  return status === 0 ? '' : `gcc exited with ${status}: ${stderr}`;
}

function headersOf(major: number): string | undefined {
  const candidates = [join(HEADERS_ROOT, String(major)), `/usr/include/postgresql/${major}/server`];
  return candidates.find((directory) => existsSync(join(directory, 'postgres.h')));
}

function noHeaders(major: number): string | false {
  const remedy = `test/postgres-headers ${major}, or apt install postgresql-server-dev-${major}`;
  return headersOf(major) === undefined && `there are no server headers of Postgres ${major}: ${remedy}`;
}

function gcc(args: readonly string[], input = ''): { status: number | null; stdout: string; stderr: string } {
  return spawnSync('gcc', args, { input, encoding: 'utf8', env: { ...process.env, LC_ALL: 'C' } });
}

function shimSources(): Map<string, string> {
  return new Map(sourceFilesOf(SHIM_SOURCES).map((file) => [file, read(join('..', file))]));
}

function read(file: string): string {
  return readFileSync(join(import.meta.dirname, file), 'utf8');
}
