/** Tests that a change to the privileges on each kind of an extension's objects is merged, or reported in a note. */
import assert from 'node:assert/strict';
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { readCells } from '../core/tables.ts';
import { mergeDatabases } from '../merge-databases.ts';

const SCRIPT = `CREATE SCHEMA x; CREATE TABLE x.t (a int); CREATE TABLE x.c (a int, b int);
  CREATE VIEW x.v AS SELECT 1 AS a; CREATE VIEW x.vc AS SELECT 1 AS a; CREATE MATERIALIZED VIEW x.m AS SELECT 1;
  CREATE SEQUENCE x.s; CREATE FUNCTION x.f() RETURNS int RETURN 1; CREATE PROCEDURE x.p() BEGIN ATOMIC END;
  CREATE AGGREGATE x.a(int) (sfunc = int4pl, stype = int); CREATE TYPE x.e AS ENUM (); CREATE TYPE x.r AS (a int);
  CREATE DOMAIN x.d AS int; CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w;
  CREATE FOREIGN TABLE x.ft (a int) SERVER s; CREATE TRUSTED LANGUAGE l HANDLER plpgsql_call_handler`;
const CREATE = 'CREATE EXTENSION kinds SCHEMA public';
const MERGED = [
  ...['x.t', 'x.v', 'x.m', 'x.ft', 'SEQUENCE x.s'].map((object) => `SELECT ON ${object}`),
  ...['x.c', 'x.vc'].map((object) => `SELECT (a) ON ${object}`),
  ...['FUNCTION x.f', 'PROCEDURE x.p', 'FUNCTION x.a'].map((object) => `EXECUTE ON ${object}`),
  ...['SCHEMA x', 'TYPE x.e', 'TYPE x.r', 'DOMAIN x.d'].map((object) => `USAGE ON ${object}`),
  ...['FOREIGN DATA WRAPPER w', 'FOREIGN SERVER s'].map((object) => `USAGE ON ${object}`),
];
const ACLS = `SELECT name || ' ' || item::text FROM (SELECT relname, relacl FROM pg_class
    UNION ALL SELECT attrelid::regclass || '.' || attname, attacl FROM pg_attribute
    UNION ALL SELECT proname, proacl FROM pg_proc UNION ALL SELECT typname, typacl FROM pg_type
    UNION ALL SELECT nspname, nspacl FROM pg_namespace UNION ALL SELECT srvname, srvacl FROM pg_foreign_server
    UNION ALL SELECT fdwname, fdwacl FROM pg_foreign_data_wrapper) AS acls (name, acl), unnest(acl) AS item
  WHERE item::text ~ '^(former|reader|other)=' ORDER BY 1`;
const grant = (to: string): string => MERGED.map((each) => `GRANT ${each} TO ${to};`).join('');
const revoke = (from: string, what = ''): string =>
  MERGED.map((each) => `REVOKE ${what} ${each} FROM ${from};`).join('');

const postgres = new VanillaPostgres(18);
let directory: string;
before(async () => {
  directory = mkdtempSync(join(tmpdir(), 'strata-extension-'));
  chmodSync(directory, 0o755);
  mkdirSync(join(directory, 'extension'));
  writeFileSync(join(directory, 'extension', 'kinds.control'), `default_version = '1'`);
  writeFileSync(join(directory, 'extension', 'kinds--1.sql'), SCRIPT);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off', extension_control_path: `$system:${directory}` });
  await run('postgres', 'CREATE ROLE former; CREATE ROLE reader; CREATE ROLE other');
});
after(async () => {
  await postgres[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

async function open(database: string) {
  const client = await postgres.connect(database);
  await client.query(OWN_PATH);
  return client;
}

async function run(database: string, sql: string) {
  const client = await open(database);
  await client.query(sql);
  return (await readCells(client, ACLS).finally(() => client.end())).flat();
}

async function merge(name: string, statements: Record<'base' | 'theirs' | 'ours', string>) {
  for (const [side, sql] of Object.entries(statements)) {
    await run('postgres', `CREATE DATABASE ${name}_${side} TEMPLATE ${side === 'base' ? 'template0' : `${name}_base`}`);
    await run(`${name}_${side}`, sql);
  }
  const side = (which: string) => ({ databases: [name], open: () => open(`${name}_${which}`) });
  const asked = {
    ...{ database: name, comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') },
  };
  return (await mergeDatabases(side('ours'), [asked], { isPreview: false, willCommit: () => {} }))[0]!;
}

const COLUMN = 'GRANT SELECT (b) ON x.c TO reader;';
const CASES = {
  changed: { base: `${CREATE}; ${grant('former')}`, theirs: revoke('former') + grant('reader'), ours: grant('other') },
  created: { base: '', theirs: `${CREATE}; ${grant('reader WITH GRANT OPTION')}`, ours: '' },
  option: {
    base: `${CREATE}; ${grant('reader WITH GRANT OPTION')}`,
    theirs: revoke('reader', 'GRANT OPTION FOR'),
    ours: '',
  },
  column: { base: `${CREATE}; ${COLUMN}`, theirs: 'GRANT INSERT ON x.c TO reader;', ours: '' },
  dropped: { base: `${CREATE}; ${grant('reader')}`, theirs: 'DROP EXTENSION kinds;', ours: '' },
};

for (const [name, statements] of Object.entries(CASES)) {
  test(`a merge applies the privileges on an extension's objects: ${name}`, async () => {
    const { conflicts, notes } = await merge(name, statements);
    assert.deepEqual(conflicts, []);
    assert.doesNotMatch(notes.join('\n'), /privileges of (?!language)|column/);
    assert.deepEqual(await run(`${name}_ours`, ''), await run(`${name}_theirs`, statements.ours));
  });
}

test("privileges on an extension's language and base type are reported", async () => {
  const theirs = 'GRANT USAGE ON LANGUAGE l TO reader; REVOKE USAGE ON TYPE public.ltree FROM PUBLIC';
  const { notes } = await merge('noted', { base: `${CREATE}; CREATE EXTENSION ltree SCHEMA public`, theirs, ours: '' });
  assert.match(notes.join(), /privileges of type public\.ltree changed.*privileges of language l changed/);
});

test('different changes to one privilege on a wrapper are a conflict', async () => {
  const usage = 'USAGE ON FOREIGN DATA WRAPPER w';
  const { conflicts } = await merge('both', {
    base: `${CREATE}; GRANT ${usage} TO reader`,
    theirs: `GRANT ${usage} TO reader WITH GRANT OPTION`,
    ours: `REVOKE ${usage} FROM reader`,
  });
  assert.deepEqual(
    conflicts.map(({ table }) => table),
    ['foreign-data wrapper w'],
  );
});
