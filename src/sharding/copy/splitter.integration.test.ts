/**
 * Tests the COPY splitter with a single Postgres as the oracle: it loads the whole data, and then each shard's part.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { test } from 'node:test';
import { type Client, Query } from 'pg';
import { isSlowRun, rounds, scaled } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { bucketExpression } from '../buckets.ts';
import { loadParser, parseStatements } from '../parse.ts';
import { seededRandom } from '../plan/random-statements.test-data.ts';
import { Rejection } from '../rejection.ts';
import { readCatalog } from '../schema/catalog.ts';
import { copyFormat } from './format.ts';
import { KEY_COLUMNS, type RandomCopy, randomCopy } from './random-copies.test-data.ts';
import { CopySplitter } from './splitter.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const COPIES = rounds(400, 5000);
const SHARDS = [
  { first: 0, end: 1000 },
  { first: 1000, end: 2500 },
  { first: 2500, end: 4096 },
];

class CopyIn extends Query {
  data: Buffer = Buffer.alloc(0);

  handleCopyInResponse(connection: { sendCopyFromChunk(chunk: Buffer): void; endCopyFrom(): void }): void {
    connection.sendCopyFromChunk(this.data);
    connection.endCopyFrom();
  }
}

interface Row {
  readonly text: string;
  readonly bucket: number;
}

async function load(client: Client, { type, clauses }: RandomCopy, data: Buffer): Promise<Row[] | Error> {
  const bucket = bucketExpression(KEY_COLUMNS[type], 'k');
  const rows: Row[] = [];
  const query = new CopyIn(
    `COPY t_${type} ${clauses}; DELETE FROM t_${type} t RETURNING t::text AS text, ${bucket} AS bucket`,
  );
  query.data = data;
  query.on('row', (row: Row) => rows.push(row));
  return once(client.query(query), 'end').then(
    () => rows,
    (error: Error) => error,
  );
}

function split(splitter: CopySplitter, data: Buffer, chunkBytes: () => number): Buffer[] | Rejection {
  const outputs: Buffer[][] = [];
  try {
    for (let at = 0; at < data.length;) {
      const chunk = Buffer.from(data.subarray(at, (at += chunkBytes())));
      outputs.push(splitter.push(chunk));
      chunk.fill(0);
    }
    outputs.push(splitter.end());
  } catch (error) {
    if (error instanceof Rejection) return error;
    throw error;
  }
  return SHARDS.map((_, shard) => Buffer.concat(outputs.map((output) => output[shard]!)));
}

for (const version of isSlowRun ? [15, 16, 17, 18, 19] : [17]) {
  test(`a COPY split across shards loads the same rows as Postgres ${version} (seed ${SEED})`, scaled(), async (t) => {
    await using postgres = new VanillaPostgres(version);
    await postgres.initdb();
    await postgres.start({ fsync: 'off', jit: 'off' });
    const client = await postgres.connect();
    for (const type of Object.keys(KEY_COLUMNS)) {
      await client.query(`CREATE UNLOGGED TABLE t_${type} (
        g int GENERATED ALWAYS AS (1) STORED, a text DEFAULT 'a', k ${type} NOT NULL, b text DEFAULT 'b')`);
    }
    const { relations } = await readCatalog(client);
    await loadParser();
    const random = seededRandom(SEED + version);
    const counts = { loaded: 0, refused: 0, rejected: 0 };

    for (let round = 0; round < COPIES; round++) {
      const copy = randomCopy(random);
      const sql = `COPY t_${copy.type} ${copy.clauses}`;
      const context = `${sql}\n${JSON.stringify(copy.data.toString('latin1'))}`;
      const [statement] = parseStatements(sql);
      assert.ok(statement !== undefined && 'CopyStmt' in statement);
      const format = copyFormat(
        statement.CopyStmt,
        relations.find(({ name }) => name === `t_${copy.type}`)!,
        'k',
      );
      const splitBy = (chunkBytes: () => number) =>
        split(new CopySplitter(format, KEY_COLUMNS[copy.type], SHARDS), copy.data, chunkBytes);
      const parts = splitBy(() => random(40));
      for (const chunkBytes of [1, 1e6])
        assert.deepEqual(
          splitBy(() => chunkBytes),
          parts,
          context,
        );

      const whole = await load(client, copy, copy.data);
      if (parts instanceof Rejection) {
        // With a WHERE clause, tolerate a rejection for an invalid shard key (ST-S010). The splitter checks every row,
        // including rows that Postgres would filter out.
        const isExpected =
          copy.isDoubtful || parts.code === 'ST-S011' || (parts.code === 'ST-S010' && sql.includes('WHERE'));
        assert.ok(whole instanceof Error || (isExpected && parts.code !== 'ST-S013'), `${parts.message}\n${context}`);
        counts[whole instanceof Error ? 'refused' : 'rejected']++;
        continue;
      }
      const results: (Row[] | Error)[] = [];
      for (const part of parts) results.push(await load(client, copy, part));
      assert.equal(
        results.some((result) => result instanceof Error),
        whole instanceof Error,
        context,
      );
      counts[whole instanceof Error ? 'refused' : 'loaded']++;
      if (whole instanceof Error) continue;
      const texts = (rows: Row[] | Error): string[] => (rows as Row[]).map(({ text }) => text).sort();
      const expected = SHARDS.map(({ first, end }) => whole.filter(({ bucket }) => bucket >= first && bucket < end));
      assert.deepEqual(results.map(texts), expected.map(texts), context);
    }
    t.diagnostic(JSON.stringify(counts));
    assert.ok(counts.loaded > COPIES / 3);
  });
}
