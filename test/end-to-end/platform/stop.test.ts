/** Tests shutdown, including signals sent to all processes at once, and a missing quorum for the last WAL. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { type PlatformOptions, QUORUM, TestPlatform } from '../../harness/platform.ts';

async function startPlatform(context: TestContext, options: PlatformOptions = {}): Promise<TestPlatform> {
  const platform = await TestPlatform.start({ args: QUORUM, ...options });
  context.after(() => platform.destroy());
  await platform.psql('CREATE TABLE t AS SELECT generate_series(1, 1000) AS i');
  return platform;
}

function platformLog(platform: TestPlatform): string {
  return readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8');
}

test('the platform stops cleanly when its services also receive termination signals', async (context) => {
  const platform = await startPlatform(context);
  const services = platform
    .descendants()
    .filter(({ command }) => /main\.[jt]s (safekeeper|pageserver|proxy)/.test(command));
  assert.equal(services.length, 5);
  for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP']) for (const { pid } of services) process.kill(pid, signal);
  assert.equal(await platform.stop(), 0);
  assert(!platformLog(platform).includes('suspended uncleanly'), platformLog(platform));
  await platform.start();
  assert.equal(await platform.psql('SELECT count(*) FROM t'), '1000');

  await context.test('"strata stop" stops the platform cleanly, and waits for the services to exit', async () => {
    const running = platform.descendants().filter(({ command }) => /main\.[jt]s /.test(command));
    const stop = () => platform.cliJson<{ was_running: boolean }>(['stop']);
    const results = await Promise.all([stop(), stop()]);
    assert(results.some((result) => result.was_running));
    assert.deepEqual(
      running.filter(({ pid }) => existsSync(`/proc/${pid}`)),
      [],
    );
    assert.equal(await platform.stop(), 0);
    assert(!platformLog(platform).includes('suspended uncleanly'), platformLog(platform));
  });
});

test('shutdown without a quorum reports its wait, still finishes, and loses no commit', async (context) => {
  const platform = await startPlatform(context);
  const held = platform.descendants().filter(({ command }) => /main\.[jt]s safekeeper [23]$/.test(command));
  for (const { pid } of held) process.kill(pid, 'SIGSTOP');
  assert.equal(await platform.stop(), 0);
  assert.match(platform.output, /waiting for a quorum of safekeepers to store the last WAL of ep-/);
  await platform.start();
  assert.equal(await platform.psql('SELECT count(*) FROM t'), '1000');
});

test('a platform started by npm stops on a signal to its own process', { timeout: 120_000 }, async (context) => {
  const platform = await startPlatform(context, { env: { npm_lifecycle_event: 'start' } });
  assert.equal(await platform.stop(), 0);
});
