/**
 * Reruns some of the control plane's tests with the metadata database in Postgres instead of SQLite. To do that for any
 * other control plane test, set `STRATA_TEST_STATE`.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { globSync } from 'node:fs';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import { isSlowRun, scaled } from '../../test/extent.ts';

/** It uses both the mirror and a table that is read from Postgres. Each test costs a second, to create its schema. */
const ALWAYS = ['consumption'];
const OTHERS = [
  ...['audit-log', 'bad-input', 'earlier-merges', 'pinned-merge-bases', 'restores', 'routes'],
  ...['api-keys', 'deleted-projects', 'parts', 'request-routes', 'restriction', 'rights', 'users'],
  ...['branch-expiry', 'catalog-locks', 'control', 'deleted-branches', 'endpoint-addresses', 'imports'],
  ...['schema-branches', 'settings', 'snapshots', 'temporary-endpoints'],
];
const FILES = isSlowRun ? [...ALWAYS, ...OTHERS] : ALWAYS;

test("the control plane's tests also pass with the metadata in Postgres", scaled(), async () => {
  await using server = new VanillaPostgres(17);
  await server.initdb(['--locale-provider=builtin', '--locale=C.UTF-8', '--encoding=UTF8']);
  await server.start();
  const url = `postgres://postgres@/postgres?host=${encodeURIComponent(server.socketDir)}`;
  const { NODE_TEST_CONTEXT: _, ...environment } = process.env;
  const files = FILES.map((name) => globSync(`src/control/**/${name}.test.ts`)[0]!);
  const tests = spawn(process.execPath, ['test/runner/main.ts', ...files], {
    env: { ...environment, STRATA_TEST_STATE: url },
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const [output, [exitCode]] = await Promise.all([text(tests.stdout), once(tests, 'exit')]);
  assert.equal(exitCode, 0, output);
  assert.match(output, /^Tests: [1-9]\d* passed/m);
});
