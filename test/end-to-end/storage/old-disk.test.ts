/** Tests a platform on one machine whose safekeeper comes back with an old copy of its directory. */
import assert from 'node:assert/strict';
import { cpSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { slow } from '../../extent.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';

/**
 * Restarts the platform with an outdated copy of safekeeper 1's directory. The copy has the first of two committed
 * rows, but not the second.
 */
async function startWithOldCopy(platform: TestPlatform): Promise<void> {
  const [directory, copy] = [join(platform.dataDir, 'safekeeper-1'), join(platform.dataDir, 'copy')];
  await platform.psql('CREATE TABLE kept AS SELECT 1 AS n');
  await platform.stop();
  cpSync(directory, copy, { recursive: true });
  await platform.start();
  await platform.psql('INSERT INTO kept VALUES (2)');
  await platform.stop();
  rmSync(directory, { recursive: true });
  renameSync(copy, directory);
  await platform.start();
}

const findingsOf = async (platform: TestPlatform) => JSON.stringify((await platform.api('GET', '/doctor')).body);

test('one of three safekeepers that restarts with an outdated disk is repaired automatically', async (context) => {
  const platform = await TestPlatform.start({ args: QUORUM });
  context.after(() => platform.destroy());
  await startWithOldCopy(platform);
  assert.match(await findingsOf(platform), /on safekeeper 1: the safekeeper started with an old copy of its disk/);
  assert.equal(await platform.psql('SELECT max(n) FROM kept'), '2');
  await waitUntil(async () => !/old copy/.test(await findingsOf(platform)) || sleep(200, false), 'it is repaired');
});

test(
  'a single safekeeper with an outdated disk is rebuilt by the command that doctor suggests',
  slow(),
  async (context) => {
    const platform = await TestPlatform.start();
    context.after(() => platform.destroy());
    await startWithOldCopy(platform);
    assert.match(await findingsOf(platform), /old copy of its disk.*strata safekeepers rebuild/);
    await assert.rejects(platform.psql('SELECT max(n) FROM kept'));
    await platform.cli(['safekeepers', 'rebuild', '--accept-loss']);
    assert.equal(await platform.psql('INSERT INTO kept VALUES (3) RETURNING (SELECT max(n) FROM kept)'), '2');
  },
);
