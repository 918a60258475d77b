/**
 * Tests that a user's changes to an extension's own rows are merged, even if the extension's script ran in the same
 * transaction.
 */
import assert from 'node:assert/strict';
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { RowMerge } from '../../api/row-comparison.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { readCells } from '../core/tables.ts';
import { mergeDatabases } from '../merge-databases.ts';

const FILES = {
  'units.control': `default_version = '1'`,
  'units--1.sql': `CREATE TABLE units (id int PRIMARY KEY, name text);
    SELECT pg_extension_config_dump('units', 'WHERE id >= 100'); INSERT INTO units VALUES (1, 'a'), (2, 'b'), (3, 'c')`,
  'units--1--2.sql': `UPDATE units SET name = upper(name) WHERE id = 3; INSERT INTO units VALUES (4, 'd')`,
};
const CREATE = 'CREATE SCHEMA s; CREATE EXTENSION units SCHEMA s';
const UPDATE = `ALTER EXTENSION units UPDATE TO '2'`;
const EDITS = `UPDATE s.units SET name = 'edited' WHERE id = 1; DELETE FROM s.units WHERE id = 2;
  INSERT INTO s.units VALUES (9, 'own'), (100, 'new')`;
const ROWS = `SELECT string_agg(id || name, ' ' ORDER BY id) FROM s.units`;

const postgres = new VanillaPostgres(18);
let directory: string;
before(async () => {
  directory = mkdtempSync(join(tmpdir(), 'strata-extension-'));
  chmodSync(directory, 0o755);
  mkdirSync(join(directory, 'extension'));
  for (const [name, text] of Object.entries(FILES)) writeFileSync(join(directory, 'extension', name), text);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off', extension_control_path: `$system:${directory}` });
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

async function run(database: string, sql: string, query = 'SELECT 1'): Promise<string> {
  const client = await open(database);
  await client.query(sql);
  const rows = await readCells(client, query).finally(() => client.end());
  return rows[0]![0]!;
}

/**
 * Creates a base, a source and a target database from `statements`. Returns a function that merges them, and resolves
 * to the conflicts, the row counts and the target's rows.
 */
async function createSides(name: string, statements: Record<'base' | 'theirs' | 'ours', string>) {
  for (const [side, sql] of Object.entries(statements)) {
    await run('postgres', `CREATE DATABASE ${name}_${side} TEMPLATE ${side === 'base' ? 'template0' : `${name}_base`}`);
    await run(`${name}_${side}`, sql);
  }
  const side = (which: string) => ({ databases: [name], open: () => open(`${name}_${which}`) });
  return async (options: Partial<RowMerge> = {}) => {
    const merge = {
      ...{ database: name, comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true },
      ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs'), ...options },
    };
    const [outcome] = await mergeDatabases(side('ours'), [merge], { isPreview: false, willCommit: () => {} });
    assert.doesNotMatch(outcome!.notes.join(), /not merged/);
    if (outcome!.conflicts.length > 0) return outcome!.conflicts.map(({ kind, key }) => `${kind} ${key!['id']}`);
    const counts = outcome!.tables.map(({ inserted, updated, deleted }) => `+${inserted} ~${updated} -${deleted}`);
    return [...counts, await run(`${name}_ours`, '', ROWS)];
  };
}

test("if the source created an extension, a merge copies the user's edits to its tables", async () => {
  const merge = await createSides('created', { base: '', theirs: `${CREATE}; ${EDITS}`, ours: '' });
  assert.deepEqual(await merge(), ['+2 ~1 -1', '1edited 3c 9own 100new']);
});

test("merging an extension update keeps both sides' edits to the extension's rows", async () => {
  const ours = `UPDATE s.units SET name = 'ours' WHERE id = 3`;
  const merge = await createSides('updated', { base: CREATE, theirs: `${UPDATE}; ${EDITS}`, ours });
  assert.deepEqual(await merge(), ['+2 ~1 -1', '1edited 3OURS 4d 9own 100new']);
});

test("different edits to one row of an extension's table are a merge conflict", async () => {
  const ours = `${CREATE}; UPDATE s.units SET name = 'ours'; INSERT INTO s.units VALUES (9, 'ours')`;
  const merge = await createSides('both', { base: '', theirs: `${CREATE}; ${EDITS}`, ours });
  assert.deepEqual(await merge(), ['update_update 1', 'delete_update 2', 'insert_exists 9']);
  assert.deepEqual(await merge({ prefer: 'theirs' }), ['+1 ~2 -1', '1edited 3ours 9own 100new']);
});
