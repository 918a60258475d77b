/** Tests that an endless writer on one branch does not keep production from branching, or from reading cold pages. */
import assert from 'node:assert/strict';
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { slow } from '../../extent.ts';
import { NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

const MB = 1024 ** 2;
const ROW_COUNT = 20_000;
/** The WAL that a writer produces before production begins. It is enough to keep ingest busy. */
const HEAD_START_BYTES = 16 * MB;
/** Ends a writer, and so fails its test, if production is starved. This also bounds the use of the disk. */
const WRITER_TIMEOUT = '30s';

const forever = (body: string): string => `DO $$ BEGIN LOOP ${body}; END LOOP; END $$`;
const WRITERS = {
  'tiny records that are never committed': forever('INSERT INTO scratch SELECT generate_series(1, 10000)'),
  'huge records': forever("PERFORM pg_logical_emit_message(false, 'x', repeat('x', 40000000)), pg_sleep(0.5)"),
};

interface Created {
  readonly branch: { readonly id: string };
  readonly connection_uris: readonly [{ readonly connection_uri: string }];
}

suite('production beside an endless writer', slow(), () => {
  let platform: TestPlatform;
  let branches: string;
  let mainEndpointId: string;
  let tableCount = 0;

  before(async () => {
    platform = await TestPlatform.start({ env: NO_BORROWING });
    const { projects } = (await platform.api('GET', '/projects')).body as { projects: [{ id: string }] };
    branches = `/projects/${projects[0].id}/branches`;
    const { body } = await platform.api('GET', `/projects/${projects[0].id}/endpoints`);
    mainEndpointId = (body as { endpoints: [{ id: string }] }).endpoints[0].id;
    await platform.psql('CREATE TABLE scratch (n int)');
  });
  after(() => platform?.destroy());

  async function createBranch(): Promise<{ id: string; uri: string }> {
    const { status, body } = await platform.api('POST', branches, { endpoints: [{ type: 'read_write' }] });
    assert.equal(status, 201, JSON.stringify(body));
    const { branch, connection_uris: uris } = body as Created;
    return { id: branch.id, uri: uris[0].connection_uri };
  }

  async function pagesServed(): Promise<number> {
    const headers = { authorization: `Bearer ${platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
    return Number(/^strata_pages_read_total\S* (\d+)/m.exec(text)![1]);
  }

  async function dropCacheOfMain(): Promise<void> {
    await platform.cli(['endpoints', 'suspend', mainEndpointId]);
    const directories = [platform.dataDir, platform.runDir].map((parent) => join(parent, 'computes', mainEndpointId));
    const directory = directories.find((each) => existsSync(each))!;
    for (const name of readdirSync(directory)) rmSync(join(directory, name), { recursive: true });
  }

  /** The table is new, so the pageserver must ingest production's WAL as well as serve its pages. */
  async function branchAndRead(): Promise<void> {
    const table = `orders_${++tableCount}`;
    const count = `SELECT count(*) FROM ${table}`;
    await platform.psql(`CREATE TABLE ${table} AS SELECT repeat('x', 200) FROM generate_series(1, ${ROW_COUNT})`);
    // Postgres extends the table by more pages than it fills, and the WAL does not contain the empty ones.
    const pageCount = Number(await platform.psql(`SELECT count(DISTINCT (ctid::text::point)[0]) FROM ${table}`));
    const child = await createBranch();
    await dropCacheOfMain();
    const servedBefore = await pagesServed();
    assert.equal(await platform.psql(count), String(ROW_COUNT));
    const served = (await pagesServed()) - servedBefore;
    assert(served >= pageCount, `the pageserver served ${served} pages for a table of ${pageCount}`);
    assert.equal(await platform.psql(count, child.uri), String(ROW_COUNT));
  }

  async function besideWriter(sql: string): Promise<void> {
    const { id, uri } = await createBranch();
    const walPosition = async () => Number(await platform.psql("SELECT pg_current_wal_insert_lsn() - '0/0'", uri));
    const session = await platform.connect(uri);
    await session.query(`SET statement_timeout = '${WRITER_TIMEOUT}'`);
    const { rows } = await session.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const startLsn = await walPosition();
    const ended = session.query(sql).catch((error: unknown) => error);
    try {
      await waitUntil(async () => (await walPosition()) > startLsn + HEAD_START_BYTES, 'the writer is under way');
      await branchAndRead();
      assert.equal(await platform.psql(`SELECT pg_terminate_backend(${rows[0]!.pid})`, uri), 't');
      assert.equal(((await ended) as { code?: string }).code, '57P01', 'the writer ran until it was terminated');
    } finally {
      await platform.api('DELETE', `${branches}/${id}?hard_delete=true`);
      await session.end();
    }
  }

  for (const [kind, sql] of Object.entries(WRITERS)) {
    test(`branching and cold reads finish while another branch writes ${kind}`, () => besideWriter(sql));
  }
});
