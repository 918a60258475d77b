/** Tests shutdown, including signals sent to all processes at once, and a missing quorum for the last WAL. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../extent.ts';
import { QUORUM, TestPlatform } from '../../harness/platform.ts';

let platform: TestPlatform;

before(async () => {
  platform = await TestPlatform.start({ args: QUORUM });
  await platform.psql('CREATE TABLE t AS SELECT generate_series(1, 1000) AS i');
});
after(() => platform.destroy());

/** Stops the platform, and asserts that this added no unclean suspension to its log. */
async function assertStopsCleanly(stop: () => Promise<void> | void): Promise<void> {
  const log = () => readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8');
  const earlierLength = log().length;
  await stop();
  assert.equal(await platform.stop(), 0);
  assert.doesNotMatch(log().slice(earlierLength), /suspended uncleanly/);
}

test('the platform stops cleanly when its services also receive termination signals', async () => {
  const services = platform
    .descendants()
    .filter(({ command }) => /main\.[jt]s (safekeeper|pageserver|proxy)/.test(command));
  assert.equal(services.length, 5);
  await assertStopsCleanly(() => {
    for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP']) for (const { pid } of services) process.kill(pid, signal);
  });
  await platform.start();
  assert.equal(await platform.psql('SELECT count(*) FROM t'), '1000');
});

test('shutdown without a quorum reports its wait, still finishes, and loses no commit', slow(), async () => {
  await platform.psql('CREATE TABLE late AS TABLE t');
  const held = platform.descendants().filter(({ command }) => /main\.[jt]s safekeeper [23]$/.test(command));
  for (const { pid } of held) process.kill(pid, 'SIGSTOP');
  assert.equal(await platform.stop(), 0);
  assert.match(platform.output, /waiting for a quorum of safekeepers to store the last WAL of ep-/);
  await platform.start();
  assert.equal(await platform.psql('SELECT count(*) FROM late'), '1000');
});

test('"strata stop" stops the platform cleanly, and waits for the services to exit', () =>
  assertStopsCleanly(async () => {
    const running = platform.descendants().filter(({ command }) => /main\.[jt]s /.test(command));
    const stop = () => platform.cliJson<{ was_running: boolean }>(['stop']);
    const results = await Promise.all([stop(), stop()]);
    assert(results.some((result) => result.was_running));
    assert.deepEqual(
      running.filter(({ pid }) => existsSync(`/proc/${pid}`)),
      [],
    );
  }));
