/**
 * Tests scatter reads against an unsharded Postgres, in layouts of one, two and five shards. With two and five shards,
 * each shard also has outdated rows of the other shards' buckets.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import { type Client, DatabaseError, Query } from 'pg';
import { rounds } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { BucketRange } from '../../api/shards/layout.ts';
import { BUCKET_COUNT, bucketExpression, bucketOf } from '../buckets.ts';
import { canonicalKey, KEY_TYPES } from '../keys.ts';
import { loadParser, parseStatements } from '../parse.ts';
import { seededRandom } from '../plan/random-statements.test-data.ts';
import { readCatalog } from '../schema/catalog.ts';
import { ShardedSchema } from '../schema/declaration.ts';
import { ACCEPTED, COPIES, type Read, REJECTED } from './cases.test-data.ts';
import { DECLARATION, randomRead, rowsSql, SCHEMA } from './scatter.test-data.ts';
import { combineQuery, planScatter, type ScatterPlan, shardQuery } from './scatter.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STATEMENTS = rounds(80, 5000);

const KEYS: Readonly<Record<string, readonly string[]>> = {
  int2: ['0', '-0', ' +007 ', '-32768'],
  int8: ['9223372036854775807', '-1'],
  text: ['', ' ', 'a', 'a  ', ' a', 'a\t', 'é😀', "it's \\"],
  varchar: ['Tenant '],
  uuid: ['A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11', '{a0eebc999c0b4ef8bb6d6bb9bd380a12}'],
};

interface Shard {
  readonly client: Client;
  readonly buckets: BucketRange;
}

interface Parameters {
  readonly types: readonly number[];
  readonly values: readonly (string | null)[];
}

interface Result {
  readonly columns: readonly { readonly name: string; readonly type: number }[];
  readonly rows: readonly (readonly (string | null)[])[];
}

async function run(client: Client, text: string, { types, values }: Parameters): Promise<Result> {
  // Declare the parameter types, and get all results as unparsed text. node-postgres reads both settings from its
  // `types` option, so this value is an array that also has a `getTypeParser` method.
  const asText = Object.assign([...types], { getTypeParser: () => (value: string) => value });
  const config = { text, values: [...values], types: asText, rowMode: 'array' as const };
  const { fields, rows } = await client.query<(string | null)[]>(config);
  return { columns: fields.map(({ name, dataTypeID }) => ({ name, type: dataTypeID })), rows };
}

async function parametersOf(client: Client, text: string, values: Parameters['values']): Promise<Parameters> {
  if (values.length === 0) return { types: [], values };
  await client.query(`DEALLOCATE ALL; PREPARE p AS ${text}`);
  const { rows } = await client.query<{ t: number[] }>('SELECT parameter_types::oid[] t FROM pg_prepared_statements');
  return { types: rows[0]!.t, values };
}

async function copyData(client: Client, text: string): Promise<string[]> {
  const lines: string[] = [];
  const handleCopyData = ({ chunk }: { chunk: Buffer }): unknown => lines.push(chunk.toString());
  const query = Object.assign(new Query(text), { handleCopyData });
  return new Promise(
    (resolve, reject) =>
      void client
        .query(query)
        .on('error', reject)
        .on('end', () => resolve(lines)),
  );
}

function errorCode(error: unknown): string {
  if (error instanceof DatabaseError) return `SQLSTATE ${error.code}`;
  throw error;
}

test(`a scatter read returns the same result as a single Postgres (seed ${SEED})`, async (t) => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off' });
  await loadParser();
  const admin = await postgres.connect();
  await admin.query(`CREATE ROLE reader`);
  await admin.query(SCHEMA);
  const schema = new ShardedSchema(await readCatalog(admin), DECLARATION);
  const types = await admin.query<{ oid: number; name: string }>('SELECT oid, format_type(oid, -1) name FROM pg_type');
  const typeNames = new Map(types.rows.map(({ oid, name }) => [oid, name]));

  const createShard = async (index: number, count: number): Promise<Shard> => {
    const [first, end] = [index, index + 1].map((each) => Math.floor((each * BUCKET_COUNT) / count)) as [
      number,
      number,
    ];
    await admin.query(`CREATE DATABASE shard_${index}_of_${count} TEMPLATE postgres STRATEGY file_copy`);
    const client = await postgres.connect(`shard_${index}_of_${count}`);
    const isOwn = `${bucketExpression('integer', 'k')} BETWEEN ${first} AND ${end - 1}`;
    await client.query(rowsSql(isOwn, 1) + rowsSql(`NOT ${isOwn}`, 31));
    return { client, buckets: { first, end } };
  };
  const layouts: Shard[][] = [];
  for (const count of [1, 2, 5]) {
    const shards: Shard[] = [];
    while (shards.length < count) shards.push(await createShard(shards.length, count));
    layouts.push(shards);
  }
  const whole = layouts[0]![0]!.client;

  const planOf = (text: string): ScatterPlan =>
    JSON.parse(JSON.stringify(planScatter(parseStatements(text)[0]!, schema))) as ScatterPlan;
  const scatter = async (plan: ScatterPlan, shards: readonly Shard[], parameters: Parameters): Promise<Result> => {
    const parts = await Promise.all(
      shards.map(async (each) => run(each.client, shardQuery(plan, each.buckets), parameters)),
    );
    const { columns } = parts[0]!;
    const rows = parts.flatMap((part) => part.rows);
    if (!plan.isCombined) return { columns, rows };
    const names = columns.map(({ type }) => typeNames.get(type)!);
    return run(shards[0]!.client, combineQuery(plan, names, rows), parameters);
  };
  /**
   * Asserts that a scatter read gives the same result or error in every shard layout as on an unsharded Postgres.
   * Returns false if the unsharded Postgres rejects the statement.
   */
  const compare = async (read: Read): Promise<boolean> => {
    const [text, ...values] = typeof read === 'string' ? [read] : read;
    const plan = planOf(text);
    const parameters = await parametersOf(whole, text, values);
    const comparable = ({ columns, rows }: Result): unknown => {
      const lines = rows.map((row) => JSON.stringify(row));
      return { columns, lines: /ORDER BY/i.test(text) ? lines : lines.sort() };
    };
    const expected = await run(whole, text, parameters).then(comparable, errorCode);
    const results = layouts.map(async (shards) => scatter(plan, shards, parameters).then(comparable, errorCode));
    for (const actual of await Promise.all(results)) assert.deepEqual({ text, is: actual }, { text, is: expected });
    return typeof expected !== 'string';
  };

  for (const [name, reads] of Object.entries(ACCEPTED)) {
    await t.test(name, async () => {
      for (const read of reads) assert.equal(await compare(read), !name.includes('invalid'), String(read));
    });
  }

  await t.test('randomly generated scatter reads match a single Postgres', async () => {
    const random = seededRandom(SEED);
    let valid = 0;
    for (let index = 0; index < STATEMENTS; index++) if (await compare(randomRead(random))) valid++;
    t.diagnostic(`${valid} of ${STATEMENTS} generated statements are valid`);
    assert.ok(valid > STATEMENTS * 0.8);
  });

  await t.test('COPY TO across all shards returns the same lines as one Postgres, with one header', async () => {
    for (const text of COPIES) {
      const plan = planOf(text);
      assert.ok(plan.isCopy && !plan.isCombined);
      const expected = await copyData(whole, text);
      for (const shards of layouts) {
        const parts = await Promise.all(
          shards.map(async (each) => copyData(each.client, shardQuery(plan, each.buckets))),
        );
        const lines = parts.flatMap((part, index) => (plan.hasHeader && index > 0 ? part.slice(1) : part));
        assert.deepEqual(lines.sort(), expected.toSorted(), text);
      }
    }
  });

  await t.test('statements that are not valid scatter reads are rejected', async () => {
    for (const [code, texts] of Object.entries(REJECTED)) {
      for (const text of texts) {
        await assert.rejects(async () => scatter(planOf(text), layouts[0]!, { types: [], values: [] }), { code }, text);
      }
    }
  });

  await t.test('a scatter read is rejected if a name in it could refer to a user-defined aggregate', async () => {
    await admin.query('CREATE AGGREGATE sum(text) (sfunc = textcat, stype = text)');
    const changed = new ShardedSchema(await readCatalog(admin), DECLARATION);
    assert.throws(() => planScatter(parseStatements('SELECT sum(t) FROM a')[0]!, changed), { code: 'ST-S017' });
  });

  await t.test('the router and Postgres compute the same bucket for a shard key', async () => {
    for (const [typeName, keys] of Object.entries(KEYS)) {
      const type = KEY_TYPES.get(typeName)!;
      const sql = `SELECT ${bucketExpression(type, 'k')} AS bucket FROM (SELECT $1::${typeName} AS k) s`;
      for (const key of keys) {
        assert.deepEqual((await whole.query(sql, [key])).rows, [{ bucket: bucketOf(canonicalKey(type, key)) }], key);
      }
    }
  });

  await t.test('a scatter read under row security needs no extra privileges', async () => {
    for (const { client } of layouts.flat()) await client.query('SET ROLE reader; SET app.rest = 1');
    assert.ok(await compare('SELECT count(*), avg(id) FROM guarded'));
    assert.ok(await compare('SELECT * FROM guarded ORDER BY id LIMIT 4'));
    assert.ok(!(await compare('SELECT count(*) FROM a')));
  });
});
