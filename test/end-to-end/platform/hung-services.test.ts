/** Tests that a platform on one machine reports and restarts storage services that hang. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { isAlive, TestPlatform, waitUntil } from '../../harness/platform.ts';

const PATIENCE_MS = 180_000;

test('a hung pageserver and safekeeper show in /health, and are restarted', slow(), async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  const health = async (query = ''): Promise<string> => {
    const response = await fetch(`http://127.0.0.1:${platform.httpPort}/health${query}`);
    return `${response.status} ${await response.text()}`;
  };
  await platform.psql('CREATE TABLE kept AS SELECT 1 AS n');
  assert.equal(await health('?strict'), '200 {"status":"ready"}');
  const hung = platform.descendants().filter(({ command }) => /(pageserver|safekeeper 1)$/.test(command));
  assert.equal(hung.length, 2);
  for (const { pid } of hung) process.kill(pid, 'SIGSTOP');
  const body = '{"status":"ready","problems":["process-down"]}';
  await waitUntil(async () => (await health('?strict')) === `503 ${body}`, '/health reports it', PATIENCE_MS);
  assert.equal(await health(), `200 ${body}`);
  const isOver = async () => !hung.some(({ pid }) => isAlive(pid)) && (await health('?strict')).startsWith('200');
  await waitUntil(isOver, 'both are restarted', PATIENCE_MS);
  await platform.cli(['branches', 'create', 'later']);
  const uri = (await platform.cli(['connection-string', 'later'])).stdout.trim();
  assert.equal(await platform.psql('SELECT n FROM kept', uri), '1');
});
