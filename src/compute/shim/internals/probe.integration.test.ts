/**
 * Tests the shim's startup checks. A real Postgres is started with shims built from deliberately wrong layouts.h or
 * symbols.h entries, which simulates a Postgres with different internals.
 */
import assert from 'node:assert/strict';
import { chmodSync, cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../../../test/extent.ts';
import { buildNativeLibrary } from '../../../base/native-library.ts';
import { buildShim, SHIM_SOURCES } from '../build.ts';
import {
  type Cluster,
  connectTo,
  initCluster,
  logFileOf,
  startCluster,
} from '../../../../test/harness/shim-cluster.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-probe-'));
chmodSync(root, 0o755);
after(() => rmSync(root, { recursive: true, force: true }));
let cluster: Cluster;
before(() => {
  cluster = initCluster(root);
});

async function assertRejected(file: string, correct: string | RegExp, wrong: string, reason: string): Promise<void> {
  const directory = join(root, 'sources');
  cpSync(SHIM_SOURCES.directory, directory, { recursive: true });
  const path = join(directory, 'internals', file);
  const text = readFileSync(path, 'utf8');
  assert.notEqual(text.replace(correct, wrong), text);
  writeFileSync(path, text.replace(correct, wrong));
  const sources = { ...SHIM_SOURCES, directory, flags: [...SHIM_SOURCES.flags!, '-O0'] };
  const LD_PRELOAD = await buildNativeLibrary(sources, join(root, 'wrong'));

  rmSync(logFileOf(cluster), { force: true });
  const start = startCluster(cluster, { LD_PRELOAD }).then((postgres) => postgres.stop('immediate', 30_000));
  await assert.rejects(start, {
    code: 'unavailable',
    message: new RegExp(`exit code 1.*this Postgres is not supported: ${reason}: use an unmodified build`, 's'),
  });
}

test('the shim stops a Postgres of an unknown major, and the error names its version', slow(), () =>
  assertRejected('macros.h', /LAST_MAJOR \d+/, 'LAST_MAJOR 14', `its version is ${cluster.installation.pgVersion}.*`),
);

test('the shim stops a Postgres that lacks a symbol that its major should have', slow(), () =>
  assertRejected('symbols.h', /$/, 'SINCE(15, VARIABLE(int, Invented))', 'it does not export Invented'),
);

test('the shim stops a Postgres whose PlannedStmt layout is not the expected one', () =>
  assertRejected('layouts.h', /(?<=utilityStmt, )BY_MAJOR\(.*?\)/, '104', 'its PlannedStmt has an unknown layout'));

test("the shim's startup check reports a wrong layout, not a crash, on an invalid pointer", slow(), () =>
  assertRejected('layouts.h', 'FIELD(const char *, name)\n', '', 'its PublicationObjSpec has an unknown layout'),
);

test("the shim's search for a built-in function stops at the end of Postgres' function table", slow(), () =>
  assertRejected('layouts.h', /(?<=F_PG_PREPARED_STATEMENT, )\d+/, '0', 'its fmgr_builtins has an unknown layout'),
);

test('Postgres passes the startup checks of the unmodified shim', async (t) => {
  const postgres = await startCluster(cluster, { LD_PRELOAD: await buildShim(join(root, 'real')) });
  t.after(() => postgres.stop('immediate', 30_000));
  const client = await connectTo(cluster);
  assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
  await client.end();
});
