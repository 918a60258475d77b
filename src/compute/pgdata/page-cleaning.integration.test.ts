import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import type { Client } from 'pg';
import type { PageserverClient } from '../../api/pageserver.ts';
import { createLog } from '../../base/log.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { keepCleaning, type PageCleaningOptions, writtenEnd } from './page-cleaning.ts';
import type { PostgresProcess } from '../process/postgres-process.ts';
import { buildShim } from '../shim/build.ts';
import {
  type ColdCluster,
  connectTo,
  initCluster,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TIMELINE,
  TEST_TOKEN,
} from '../../../test/harness/shim-cluster.ts';
import { TestPageServer } from '../../../test/harness/shim-page-server.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-cleaning-'));
chmodSync(root, 0o755);
after(() => rmSync(root, { recursive: true, force: true }));

/**
 * Runs `keepCleaning` until it logs its first failure, and returns that error message. The pageserver is an empty stub,
 * so the failure must occur before any request to it.
 */
async function firstFailure(
  what: Pick<PageCleaningOptions, 'pageMap' | 'cacheBytes' | 'session' | 'changesEnd'>,
): Promise<string> {
  const closing = new AbortController();
  const log = createLog({ name: 'test', level: 'silent' });
  let failure = '';
  log.warn = (fields: { err: Error }): void => {
    failure = fields.err.message;
    closing.abort();
  };
  const storage = { pageserver: {} as PageserverClient, timelineId: TEST_TIMELINE, lost: assert.fail };
  await keepCleaning({ ...what, ...storage, log, postgresExited: Promise.resolve() }, closing.signal);
  return failure;
}

test('keepCleaning logs a corrupt page map instead of throwing', async () => {
  const pageMap = join(root, 'damaged');
  writeFileSync(pageMap, 'STRPGMAP');
  const unused = { cacheBytes: 0, session: assert.fail, changesEnd: () => assert.fail() };
  assert.match(await firstFailure({ pageMap, ...unused }), /it ends at byte/);
});

suite('a size-limited cache evicts modified pages only after storage has their WAL', () => {
  let server: TestPageServer;
  let cold: ColdCluster;
  let postgres: PostgresProcess;
  let client: Client;

  before(async () => {
    const full = initCluster(root);
    const original = await startCluster(full);
    const maker = await connectTo(full);
    // Make the table much larger than the cache limit, so that reading it is sure to evict pages. A slightly larger
    // table would not do, because the cache can exceed its limit between eviction passes.
    await maker.query(`CREATE TABLE big AS SELECT repeat('x', 900) FROM generate_series(1, 50000)`);
    await maker.query('VACUUM');
    await maker.end();
    await original.stop('fast', 10_000);
    server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
    await server.start();
    cold = makeColdCluster(full, join(root, 'cold'));
    const { dataDir, pageMap, user } = cold;
    const extra = { STRATA_CACHE_SIZE: String(1024 ** 2) };
    const shim = await buildShim(root);
    postgres = await startCluster(cold, shimEnvironment({ shim, dataDir, pageMap, user, port: server.port, extra }));
    client = await connectTo(cold);
  });
  after(async () => {
    await client?.end();
    await postgres?.stop('fast', 10_000);
    await server?.stop();
  });

  const failureAtStartLsn = (cacheBytes: number): Promise<string> => {
    const session = (): Promise<Client> => Promise.resolve(client);
    const changesEnd = (): Promise<Lsn> => writtenEnd(client, () => Promise.resolve(cold.startLsn));
    return firstFailure({ pageMap: cold.pageMap, cacheBytes, session, changesEnd });
  };

  test('written pages stay cached until the safekeepers are known to have their WAL', async () => {
    assert.match(await failureAtStartLsn(0), /WAL is known .* before/);
  });

  test('once a cache is evicting, even a few modified pages start a pass to make them evictable', async () => {
    let isOver = false;
    const failure = failureAtStartLsn(Number.MAX_SAFE_INTEGER).finally(() => (isOver = true));
    const reader = await connectTo(cold);
    while (!isOver) await reader.query('SELECT count(*) FROM big');
    await reader.end();
    assert.match(await failure, /WAL is known/);
  });
});
