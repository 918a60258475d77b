/** Client tests for a Helm release in trial mode and in production mode: the quickstart, pgvector and drivers. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { connect as connectTcp } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import * as neon from '@neondatabase/serverless';
import { encodeCancelRequest } from '../../src/postgres/wire.ts';
import { CONDA_BIN_DIR } from '../clients/programs.ts';
import { ROOT, run } from './commands.ts';
import { connect, type Release, sql } from './release.ts';

/** Number of times to repeat a check, because each connection through the Service reaches a random proxy. */
const ATTEMPTS = 6;

export function testClients(release: Release): void {
  let uris: Promise<{ direct: string; pooled: string }> | undefined;
  const connectionStrings = () =>
    (uris ??= release.createProject('clients').then(async ({ projectId }) => ({
      direct: await release.cli('connection-string', '--project', projectId),
      pooled: await release.cli('connection-string', '--project', projectId, '--pooled'),
    })));

  void test('the commands of the quickstart run verbatim', async (context) => {
    const { projectId, uri } = await release.createProject('quickstart');
    const cwd = mkdtempSync(join(tmpdir(), 'strata-quickstart-'));
    context.after(() => rmSync(cwd, { recursive: true }));
    symlinkSync(join(ROOT, 'bin'), join(cwd, 'bin'));
    const page = readFileSync(join(ROOT, 'docs/quickstart.md'), 'utf8');
    const blocks = Array.from(page.matchAll(/^```sh\n([^]*?)^```$/gm), ([, block]) => block!);
    const script = [`bin/strata use ${projectId}`, ...blocks].join('\n');
    const output = await run('sh', ['-exc', script], { cwd, env: release.environment });
    assert.match(output, /SELECT 1000\nDELETE 1000\n[^]* count \n-+\n {2}1000\n\(1 row\)\n\n count \n-+\n {5}0\n/);
    assert.match(output, /orders[^]*first[^]*^merged feature into main$/m);
    assert.equal(await sql(uri, `SELECT count(*), count(*) FILTER (WHERE note = 'first') FROM orders`), '1001|1');
    await release.suspendAll();
  });

  void test('pgvector builds an index, which a new branch can search', async () => {
    const main = await release.createProject('vectors');
    await sql(
      main.uri,
      `CREATE EXTENSION vector;
       CREATE TABLE items AS SELECT id, ARRAY[id, id % 7, id % 13]::vector(3) AS v FROM generate_series(1, 1000) AS id;
       CREATE INDEX ON items USING hnsw (v vector_l2_ops)`,
    );
    const { uri } = await release.createBranch(main);
    const nearest = `SELECT id FROM items ORDER BY v <-> '[500, 3, 6]' LIMIT 1`;
    assert.match(await sql(uri, `EXPLAIN ${nearest}`), /Index Scan/);
    assert.equal(await sql(uri, nearest), '500');
    await assert.rejects(sql(uri, 'CREATE EXTENSION postgis'), { hint: /add it to the image.*install postgis/ });
    await release.suspendAll();
  });

  void test('psql connects with verify-full and channel binding', async () => {
    const secured = `sslmode=verify-full&sslrootcert=${release.caFile}&channel_binding=require`;
    for (const uri of Object.values(await connectionStrings())) {
      assert.equal(await run(`${CONDA_BIN_DIR}/psql`, ['-XAtc', 'SELECT 1', `${uri}&${secured}`]), '1');
    }
  });

  void test('node-postgres connects directly and through the pool', async () => {
    const { direct, pooled } = await connectionStrings();
    const backends = async (uri: string): Promise<number> => {
      const pids = new Set<string>();
      for (let attempt = 0; attempt < ATTEMPTS; attempt++) pids.add(await sql(uri, 'SELECT pg_backend_pid()'));
      return pids.size;
    };
    assert.equal(await backends(direct), ATTEMPTS);
    assert((await backends(pooled)) < ATTEMPTS);
  });

  void test("Neon's serverless driver connects over HTTP and WebSocket", async () => {
    const { direct } = await connectionStrings();
    const port = new URL(direct).port || '5432';
    neon.neonConfig.fetchEndpoint = (host) => `https://${host}:${port}/sql`;
    neon.neonConfig.wsProxy = (host) => `${host}:${port}/v2`;
    assert.deepEqual(await neon.neon(direct)`SELECT ${1}::int AS one`, [{ one: 1 }]);
    const client = new neon.Client(direct);
    await client.connect();
    assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
    await client.end();
  });

  void test('a cancel request works through whichever proxy it reaches', async () => {
    for (const uri of Object.values(await connectionStrings())) {
      const client = await connect(uri);
      const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
      const secret = Buffer.alloc(4);
      secret.writeInt32BE(secretKey);
      for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
        const started = once(client, 'notice');
        const query = client.query(`DO $$ BEGIN RAISE NOTICE 'started'; PERFORM pg_sleep(20); END $$`);
        const cancelled = assert.rejects(query, { code: '57014' });
        await started;
        connectTcp(client.port, client.host).end(encodeCancelRequest(processID, secret));
        await cancelled;
      }
      await client.end();
    }
  });
}
