/** Tests a real postmaster that is spawned before its data directory is complete. */
import assert from 'node:assert/strict';
import { chmodSync, existsSync, mkdtempSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { childrenOf } from '../../base/busy-process.ts';
import { PostgresProcess } from '../process/postgres-process.ts';
import { buildShim } from './build.ts';
import { waitUntil } from '../../../test/harness/platform.ts';
import {
  connectTo,
  initCluster,
  logFileOf,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  TEST_TOKEN,
} from '../../../test/harness/shim-cluster.ts';
import { TestPageServer } from '../../../test/harness/shim-page-server.ts';

test('a postmaster spawned early waits for its page map, and exits if there is none', async (context) => {
  const root = mkdtempSync(join(tmpdir(), 'strata-hold-'));
  context.after(() => rmSync(root, { recursive: true, force: true }));
  chmodSync(root, 0o755);
  const full = initCluster(root);
  const server = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
  await server.start();
  context.after(() => server.stop());
  const cold = makeColdCluster(full, join(root, 'cold'));
  const { dataDir, pageMap, user } = cold;
  const env = shimEnvironment({ shim: await buildShim(root), dataDir, pageMap, port: server.port, user });
  const hold = (): PostgresProcess => {
    const postgres = PostgresProcess.hold({ ...cold, logFile: logFileOf(cold), env });
    context.after(() => postgres.kill());
    return postgres;
  };
  const lockFile = join(dataDir, 'postmaster.pid');
  const lockLines = (): string[] => (existsSync(lockFile) ? readFileSync(lockFile, 'utf8').split('\n') : []);

  renameSync(pageMap, `${pageMap}.later`);
  await assert.rejects(hold().release(undefined), /cannot use the page map/);
  rmSync(lockFile);

  const postgres = hold();
  postgres.initialize();
  // Line 7 of the lock file names the shared memory segment.
  await waitUntil(() => Boolean(lockLines()[6]), 'Postgres has created its shared memory');
  assert.deepEqual(childrenOf(postgres.pid!), []);
  await assert.rejects(connectTo(cold), { code: 'ENOENT' });

  renameSync(`${pageMap}.later`, pageMap);
  await postgres.release(undefined);
  const client = await connectTo(cold);
  await client.query("CREATE TABLE env (line text); COPY env FROM PROGRAM 'env'");
  assert.deepEqual((await client.query("SELECT line FROM env WHERE line ~ 'STRATA_|LD_PRELOAD'")).rows, []);
  await client.end();
});
