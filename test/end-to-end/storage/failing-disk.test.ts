/**
 * Tests a platform whose pageserver's disk fails. Commits and reads continue, failures are reported, and the pageserver
 * recovers automatically.
 */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { FaultyDisk } from '../../pageserver/faulty-disk.ts';
import type { Fault } from '../../pageserver/faulty-disk.ts';
import { NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

describe('commits continue and the pageserver recovers when its disk fails', () => {
  let scratch: string;
  let platform: TestPlatform | undefined;
  let disk: FaultyDisk | undefined;
  let rows = 0;

  before(async () => {
    scratch = mkdtempSync(join(tmpdir(), 'strata-failing-disk-'));
    const dataDir = join(scratch, 'data');
    mkdirSync(dataDir);
    disk = FaultyDisk.make(join(dataDir, 'pageserver'), scratch, 'pageserver');
    if (disk === undefined) return;
    const env = { ...disk.environment, ...NO_BORROWING, STRATA_TEST_LEASE_SECONDS: '1' };
    platform = await TestPlatform.start({ dataDir, env });
    await platform.psql('CREATE TABLE t (id int PRIMARY KEY, pad text)');
  });
  after(async () => {
    await platform?.destroy();
    rmSync(scratch, { recursive: true, force: true });
  });

  async function commit(): Promise<void> {
    await platform!.psql(`INSERT INTO t SELECT i, md5(i::text) FROM generate_series(${rows + 1}, ${rows + 500}) i`);
    rows += 500;
    assert.equal(await platform!.psql('SELECT count(*) FROM t'), String(rows));
  }

  for (const [fault, word] of [
    ['no space', 'ENOSPC'],
    ['failing fsync', 'EIO'],
  ] as const satisfies readonly (readonly [Fault, string])[]) {
    test(`pageserver disk fault "${fault}": commits continue, and flushes report it and recover`, async (context) => {
      if (platform === undefined || disk === undefined) return context.skip('there is no C compiler');
      await commit();
      disk.fail(fault);
      await commit();
      // Trigger a flush with `storage --gc`, which first flushes the in-memory layers.
      await waitUntil(async () => {
        const failure = await platform!.cli(['storage', '--gc']).then(
          () => '',
          (error: unknown) => String(error),
        );
        return failure.includes(word);
      }, `the failure names ${word}`);
      await commit();
      assert(disk.recover() > 0);
      await waitUntil(
        () =>
          platform!.cli(['storage', '--gc']).then(
            () => true,
            () => false,
          ),
        'it flushes again',
      );
    });
  }

  test('after every delta layer is corrupted, a repair restores ingest and all rows', async (context) => {
    if (platform === undefined) return context.skip('there is no C compiler');
    await platform.cli(['storage', '--gc']);
    // Pause the pageserver with SIGSTOP, because a running compaction would replace the corrupted layers with intact
    // ones.
    const before = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!.pid;
    process.kill(before, 'SIGSTOP');
    const timelines = join(platform.dataDir, 'pageserver', 'timelines');
    let damagedCount = 0;
    for (const directory of readdirSync(timelines)) {
      for (const name of readdirSync(join(timelines, directory))) {
        // Corrupt only delta layers, because the image layers that an import wrote cannot be rebuilt from WAL.
        if (!/__[0-9A-F]{16}-[0-9A-F]{16}/.test(name)) continue;
        const path = join(timelines, directory, name);
        const bytes = readFileSync(path);
        for (let at = 50; at < bytes.length; at += 500) bytes[at]! ^= 0x55;
        writeFileSync(path, bytes);
        damagedCount++;
      }
    }
    assert(damagedCount > 0);
    platform.killService('pageserver');
    await waitUntil(
      () => platform!.descendants().some(({ pid, command }) => command.endsWith('pageserver') && pid !== before),
      'the pageserver is back',
    );
    await commit();
    await platform.cli(['branches', 'create', '--name', 'check']);
    const { stdout } = await platform.cli(['connection-string', 'check']);
    assert.equal(
      await platform.psql('SELECT count(*), count(*) FILTER (WHERE pad = md5(id::text)) FROM t', stdout.trim()),
      `${rows}|${rows}`,
    );
    assert.match(readFileSync(join(platform.dataDir, 'logs', 'pageserver.log'), 'utf8'), /corrupt/);
  });
});
