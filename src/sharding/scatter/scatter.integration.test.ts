/**
 * Tests scatter reads against an unsharded Postgres, in layouts of one, two and five shards. With two and five shards,
 * each shard also has outdated rows of the other shards' buckets.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import { type Client, DatabaseError, Query } from 'pg';
import { rounds, scaled } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { BucketRange } from '../../api/shards/layout.ts';
import { arrayText } from '../../postgres/sql-text.ts';
import { BUCKET_COUNT, bucketExpression, bucketOf } from '../buckets.ts';
import { canonicalKey, KEY_TYPES } from '../keys.ts';
import { loadParser, parseStatements } from '../parse.ts';
import { seededRandom } from '../plan/random-statements.test-data.ts';
import { readCatalog, type RoleCatalog } from '../schema/catalog.ts';
import { ShardedSchema } from '../schema/declaration.ts';
import { roleCatalogQuery, withRole } from '../schema/role-catalog.ts';
import { ACCEPTED, COPIES, type Read, REJECTED, STEPS } from './cases.test-data.ts';
import { DECLARATION, randomRead, rowsSql, SCHEMA } from './scatter.test-data.ts';
import { planScatter, type ScatterRoute } from './scatter.ts';
import { columnsQuery, type Input, inputColumns, inputsOf, isOnShards, render, type ScatterPlan } from './steps.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STATEMENTS = rounds(150, 5000);

const TEXT_ARRAY = 1009;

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

async function schemaOf(client: Client): Promise<ShardedSchema> {
  const schema = new ShardedSchema(await readCatalog(client), DECLARATION);
  const { rows } = await client.query<[RoleCatalog]>({ text: roleCatalogQuery(schema), rowMode: 'array' });
  return withRole(schema, rows[0]![0], schema.catalog.searchPath!);
}

/** Runs the steps of a plan as the router does, but with all inputs as parameters. */
async function scatter({ steps }: ScatterPlan, shards: readonly Shard[], parameters: Parameters): Promise<Result> {
  const results: Result[] = [];
  const inputs: Input[] = [];
  for (const step of steps) {
    const [types, values] = [[...parameters.types], [...parameters.values]];
    for (const index of inputsOf(step.sql)) {
      const { rows, columns } = results[index]!;
      inputs[index] = { ...inputs[index]!, rest: { firstParameter: types.length + 1, rowCount: rows.length } };
      types.push(...columns.map(() => TEXT_ARRAY));
      values.push(...columns.map((_, column) => arrayText(rows.map((row) => row[column] ?? null))));
    }
    const sqlAt = ({ buckets }: Shard, taken = 0): string =>
      render(step, { inputs, buckets, taken, keyType: 'integer' });
    const parts: Result[] = [];
    for (const shard of isOnShards(step) ? shards : shards.slice(0, 1))
      parts.push(await run(shard.client, sqlAt(shard, parts.flatMap(({ rows }) => rows).length), { types, values }));
    if (step.findsConflict === true) assert.deepEqual(parts[0]!.rows, []);
    const { columns } = parts[0]!;
    results.push({ columns, rows: parts.flatMap(({ rows }) => rows) });
    if (step === steps.at(-1)) break;
    const sql = columnsQuery(
      sqlAt(shards[0]!),
      columns.map(({ type }) => type),
    );
    const { rows } = columns.length === 0 ? { rows: [[]] } : await run(shards[0]!.client, sql, { types, values });
    inputs.push({
      columns: inputColumns(
        columns.map(({ name }) => name),
        rows[0]!,
      ),
    });
  }
  return results.at(-1)!;
}

function errorCode(error: unknown): string {
  if (error instanceof DatabaseError) return `SQLSTATE ${error.code}`;
  throw error;
}

test(`a scatter read returns the same result as a single Postgres (seed ${SEED})`, scaled(), async (t) => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off' });
  await loadParser();
  const admin = await postgres.connect();
  await admin.query(`CREATE ROLE reader`);
  await admin.query(SCHEMA);
  let schema = await schemaOf(admin);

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

  const planOf = (text: string, isLazy = false): ScatterPlan =>
    (JSON.parse(JSON.stringify(planScatter(parseStatements(text)[0]!, schema, isLazy))) as ScatterRoute).plan;
  /**
   * Asserts that a scatter read gives the same result or error in every shard layout as on an unsharded Postgres.
   * Returns false if the unsharded Postgres rejects the statement.
   */
  const compare = async (read: Read): Promise<boolean> => {
    const [text, ...values] = typeof read === 'string' ? [read] : read;
    const plan = planOf(text);
    const isSorted = 'sortClause' in (parseStatements(text)[0] as { SelectStmt: object }).SelectStmt;
    const parameters = await parametersOf(whole, text, values);
    const comparable = ({ columns, rows }: Result): unknown => {
      const lines = rows.map((row) => JSON.stringify(row));
      return { columns, lines: isSorted ? lines : lines.sort() };
    };
    const expected = await run(whole, text, parameters).then(comparable, errorCode);
    // The router has Postgres describe the statement first, which reports the errors of its analysis.
    if (typeof expected === 'string' && expected.startsWith('SQLSTATE 42')) return false;
    const lazily = (shards: readonly Shard[]): Promise<Result> => scatter(planOf(text, true), shards, parameters);
    const results = layouts.map((shards, index) =>
      scatter(plan, shards, parameters)
        // The lazy plan must be right for every statement that can have one, so one layout always uses it.
        .then(
          (result) => (plan.mayFailEarly && index === 1 ? lazily(shards) : result),
          (error: unknown) =>
            plan.mayFailEarly && error instanceof DatabaseError && /^2[12]/.test(error.code!)
              ? lazily(shards)
              : Promise.reject(error as Error),
        )
        .then(comparable, errorCode),
    );
    for (const actual of await Promise.all(results)) assert.deepEqual({ text, is: actual }, { text, is: expected });
    return typeof expected !== 'string';
  };

  for (const [name, reads] of Object.entries(ACCEPTED)) {
    await t.test(name, async () => {
      const failures: string[] = [];
      for (const read of reads) {
        const isValid = await compare(read).catch((error: Error) => error.message);
        if (isValid !== !name.includes('invalid')) failures.push(`${String(read)}: ${isValid}`);
      }
      assert.equal(failures.join('\n'), '');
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
      assert.ok(plan.copy !== undefined && plan.steps.length === 1);
      const expected = await copyData(whole, text);
      for (const shards of layouts) {
        const parts = await Promise.all(
          shards.map(async (each) =>
            copyData(each.client, render(plan.steps[0]!, { inputs: [], buckets: each.buckets, keyType: 'integer' })),
          ),
        );
        const lines = parts.flatMap((part, index) => (plan.copy!.hasHeader && index > 0 ? part.slice(1) : part));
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

  await t.test('the shards filter, join and aggregate as much as they can', () => {
    for (const [text, expected] of Object.entries(STEPS)) {
      const { steps } = planOf(text);
      const texts = steps
        .filter(isOnShards)
        .map(({ sql }) => sql.filter((piece) => typeof piece === 'string').join('?'));
      assert.match(texts.join('; '), expected, text);
    }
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
    schema = await schemaOf(whole);
    assert.ok(await compare('SELECT count(*), avg(id) FROM guarded'));
    assert.ok(await compare('SELECT * FROM guarded ORDER BY id LIMIT 4'));
    assert.ok(!(await compare('SELECT count(*) FROM a')));
    assert.ok(await compare('SELECT count(*) FROM typed a JOIN typed b USING (email)'));
    assert.throws(() => planOf('INSERT INTO typed VALUES (1), (2)'), /function public.confirmed/);
    for (const table of ['linked', 'top_guarded']) assert.throws(() => planOf(`TABLE ${table}`), { code: 'ST-S017' });
  });
});
