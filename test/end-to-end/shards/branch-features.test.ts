/**
 * Tests diffs, SQL patches, merges and read replicas on two shards. One table and its shard key have names that look
 * like SQL, and so do some strings and comments.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { literal, quoteName } from '../../../src/postgres/sql-text.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { mark } from './twin-projects.ts';

const [ODD_TABLE, ODD_KEY] = [`"t"."v" ADD GENERATED \n'x'`, `"t"."v"\n-- key`];
const ODD = quoteName(ODD_TABLE);
const LIKE_SQL = literal('CREATE ROLE x; ALTER v ADD GENERATED , ALTER v SET DEFAULT nextval(');
const ANY_KEYS = 'SET strata.scatter = on; SET strata.multi_shard = on';

let platform: TestPlatform;
let url: string;
let sourceUrl: string;
let mainPath: string;
let sourceId: string;

const sql = (text: string): Promise<string> => platform.psql(`${ANY_KEYS}; ${text}`, url);
const cli = async (...args: string[]): Promise<string> => (await platform.cli(args)).stdout.trim();

/** Changes the schema-only source branch, merges one of its databases, and returns the messages of the conflicts. */
async function merge(statements: string, database = 'stratadb'): Promise<string> {
  await platform.psql(statements, Object.assign(new URL(sourceUrl), { pathname: `/${database}` }).href);
  const options = { source_branch_id: sourceId, db_name: database };
  const answer = (await platform.api('POST', `${mainPath}/merge`, { merge: options })).body as MergeAnswer;
  assert(answer.conflicts !== undefined, JSON.stringify(answer));
  return answer.conflicts.map(({ message }) => message).join('\n');
}

describe('the features of a branch on two shards', slow(), () => {
  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql('CREATE DATABASE other');
    // Key 6 is on the home shard, and key 1 on the other.
    await platform.psql(`
    CREATE TABLE orders (k bigint NOT NULL, id bigserial PRIMARY KEY, note text);
    CREATE TABLE lines (k bigint, n int, order_id bigint, PRIMARY KEY (k, n));
    INSERT INTO orders (k) SELECT generate_series(1, 9);
    INSERT INTO lines SELECT k, 1, id FROM orders`);
    await cli('shards', 'init', '--database', 'stratadb', '--key', 'k');
    url = await cli('connection-string', '--database', 'stratadb');
    await sql(`CREATE TABLE ${ODD} (v bigint NOT NULL, ${quoteName(ODD_KEY)} bigint PRIMARY KEY);
    CALL strata_shards.declare('sharded', ${literal(ODD_TABLE)}, ${literal(ODD_KEY)})`);
    await sql(`INSERT INTO ${ODD} SELECT 0, k FROM orders`);
    await cli('shards', 'split');
    const [main] = await platform.cliJson<[{ id: string; project_id: string }]>(['branches', 'list']);
    const branchesPath = `/projects/${main.project_id}/branches`;
    mainPath = `${branchesPath}/${main.id}`;
    const created = await platform.api('POST', branchesPath, {
      branch: { name: 'source', init_source: 'schema-only' },
      endpoints: [{ type: 'read_write' }],
    });
    sourceId = (created.body as { branch: { id: string } }).branch.id;
    sourceUrl = await cli('connection-string', 'source', '--database', 'stratadb');
  });
  after(() => platform.destroy());

  test('a row diff finds the rows of all shards, and its patch for one table restores them', async () => {
    const [rows, time] = [await sql('TABLE lines ORDER BY k, n'), await mark()];
    await sql(`UPDATE ${ODD} SET v = 1; UPDATE lines SET n = 2 WHERE k IN (1, 6); UPDATE lines SET order_id = NULL`);
    const { body } = await platform.api('GET', `${mainPath}/compare_rows?db_name=stratadb&base_timestamp=${time}`);
    const table = (body as RowDifference).databases[0]!.tables.find(({ name }) => name === ODD_TABLE)!;
    assert.deepEqual([table.inserted_rows, table.updated_rows, table.deleted_rows], [0, 9, 0]);
    assert.equal(table.read_whole, undefined);

    const diff = ['branches', 'diff', 'main', 'main', '--to', time, '--database', 'stratadb', '--sql'];
    assert.match(await cli(...diff), /^-- a sharded database rejects a patch of all tables: .* --table$/m);
    const patch = await cli(...diff, '--table', 'lines');
    for (const later of ['DELETE FROM lines WHERE k = 2', 'UPDATE lines SET order_id = 0 WHERE k = 6'])
      await assert.rejects(sql(patch.replace('BEGIN;', `BEGIN; ${later};`)), /are no longer as expected/);
    await sql('CREATE TABLE marks (k bigint NOT NULL, n int, FOREIGN KEY (k, n) REFERENCES lines ON DELETE CASCADE)');
    await assert.rejects(sql(patch), /this foreign key could change other rows: marks_k_n_fkey/);
    await sql('DROP TABLE marks');
    await platform.psql(patch, url);
    assert.equal(await sql('TABLE lines ORDER BY k, n'), rows);
  });

  test('the SQL functions that compare branches and list computes work in a sharded database', async () => {
    const added = `SELECT inserted_rows FROM neon_local_pg.branch_diff('main', 'child') WHERE table_name = 'lines'`;
    await cli('branches', 'create', 'child');
    await sql('INSERT INTO lines (k, n) VALUES (1, 3), (6, 3)');
    assert.equal(await platform.psql(added, url), '2');
    assert.equal(await platform.psql('SELECT count(*) > 0 FROM neon_local_pg.compute_nodes', url), 't');
  });

  test('a merge refuses a new sequence for a column of a sharded table', async () => {
    const conflicts = await merge(`ALTER TABLE ${ODD} ALTER v ADD GENERATED ALWAYS AS IDENTITY;
    CREATE SEQUENCE numbers; ALTER TABLE lines ALTER order_id SET DEFAULT nextval('numbers')`);
    for (const table of [ODD_TABLE, 'lines'])
      assert(conflicts.includes(`ST-S014: a new sequence would repeat the IDs that public.${table} has`), conflicts);
    const added = await merge(`ALTER TABLE ${ODD} ALTER v DROP IDENTITY; DROP SEQUENCE numbers CASCADE;
    ALTER TABLE lines ADD number bigserial`);
    assert.match(added, /^ST-S01[14]: /);
    await platform.psql('ALTER TABLE lines DROP number', sourceUrl);
  });

  test('a merge refuses a foreign key if a row refers to a row with another shard key', async () => {
    await sql(`INSERT INTO lines SELECT 1, 2, max(id) FROM orders WHERE k = 2`);
    const conflicts = await merge('ALTER TABLE lines ADD FOREIGN KEY (order_id) REFERENCES orders');
    assert.match(conflicts, /^on shard s2: ST-S015: foreign key lines_order_id_fkey .* correct such rows/);
    await sql('DELETE FROM lines WHERE n = 2');
  });

  test('a merge accepts a renamed sequence, and names, strings and comments that look like a new sequence', async () => {
    const conflicts = await merge(`ALTER TABLE ${ODD} ADD note text DEFAULT ${LIKE_SQL}, ALTER v SET DEFAULT 1;
    ALTER TABLE orders ALTER note SET DEFAULT ${LIKE_SQL}; COMMENT ON TABLE orders IS ${LIKE_SQL};
    ALTER SEQUENCE orders_id_seq RENAME TO "nextval(""'"`);
    assert.equal(conflicts, '');
    assert.equal(await sql(`SELECT count(*) FROM ${ODD} WHERE note = ${LIKE_SQL}`), '9');
    assert.equal(await sql(`INSERT INTO orders (k) VALUES (1), (6) RETURNING note = ${LIKE_SQL}`), 't\nt');
    await assert.rejects(sql('INSERT INTO lines VALUES (1, 2, 2)'), { code: '23503' });
  });

  test('a merge of a database without shards does not create a role on only the home shard', async () => {
    const role = quoteName('new\n"role"');
    const conflicts = await merge(`CREATE ROLE ${role}; CREATE TABLE t (); GRANT SELECT ON t TO ${role}`, 'other');
    assert(conflicts.includes(`gets new roles only with database stratadb: create ${role} first`), conflicts);
    assert.equal(await sql(`SELECT count(*) FROM pg_roles WHERE rolname ~ '^new'`), '0');
  });

  test('a read replica with strata.forward_writes says that a sharded database does not forward writes', async () => {
    const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
    await cli('endpoints', 'update', id, 'strata.forward_writes=on');
    const replica = await cli('connection-string', id, '--database', 'stratadb');
    assert.equal(await platform.psql('SELECT n FROM lines WHERE k = 1 AND n = 1', replica), '1');
    const all = `${ANY_KEYS}; SELECT count(*) > 0 FROM lines`;
    await assert.rejects(platform.psql(all, replica), /ST-S021/);
    assert.equal(await platform.psql(`SET strata.consistent_reads = off; ${all}`, replica), 't');
    const refusal = { message: /: write forwarding is not available for a sharded database$/, hint: /of the primary/ };
    for (const text of [
      'DELETE FROM lines WHERE k = 1',
      `${ANY_KEYS}; DELETE FROM lines`,
      'DROP TABLE lines',
      'BEGIN READ WRITE',
      'BEGIN ISOLATION LEVEL SERIALIZABLE',
    ])
      await assert.rejects(platform.psql(text, replica), refusal, text);
    await assert.rejects(platform.psql('SELECT 1 / 0', replica), { message: 'division by zero' });
  });
});
