/**
 * Tests that the pageserver's disk is only a cache. With an empty disk, the pageserver must serve every branch at any
 * LSN from the object store.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { parseIndexName } from '../../../src/pageserver/remote/object-names.ts';
import { scaled, slow } from '../../extent.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { connectionString, isUploaded, SUM, survivesEmptyDisk } from './empty-disk.ts';

describe('a platform recovers its data from an object store in a directory', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: QUORUM });
  });
  after(async () => {
    await platform.destroy();
  });

  test('a pageserver with an empty disk serves every branch, also at old LSNs', scaled(), async () => {
    await survivesEmptyDisk(platform);
  });

  test('the platform refuses to start on an empty or different object store', { timeout: 120_000 }, async () => {
    await platform.stop();
    const other = mkdtempSync(join(tmpdir(), 'strata-other-'));
    const refused = new RegExp(`${other} does not have the contents of .*object-store: start with --object-store`);
    await assert.rejects(
      TestPlatform.start({ dataDir: platform.dataDir, args: ['--object-store', other] }),
      ({ message }: Error) => refused.test(message),
    );
    rmSync(other, { recursive: true });
    await platform.start();
    assert.match(await platform.psql(SUM), /^\d+ -?\d+$/);
  });

  test('--refill-object-store refills a lost object store from the local disk', slow(), async () => {
    const dev2 = await connectionString(platform, 'dev2');
    const sums = [await platform.psql(SUM), await platform.psql(SUM, dev2)];
    await platform.stop();
    // Compare timeline IDs rather than object names. The object store keeps old versions of a timeline's layer index
    // for a while, and `--refill-object-store` does not upload those again.
    const timelines = (): readonly string[] => {
      const names = readdirSync(join(platform.dataDir, 'object-store', 'indexes'), {
        recursive: true,
        encoding: 'utf8',
      });
      const found = names.flatMap((name) => parseIndexName(`indexes/${name}`) ?? []);
      const deleted = new Set(found.filter(({ isDeleted }) => isDeleted).map(({ timelineId }) => timelineId));
      return [...new Set(found.map(({ timelineId }) => timelineId))].filter((id) => !deleted.has(id)).sort();
    };
    const before = timelines();
    assert(before.length >= 3, `${before.length} timelines`);
    rmSync(join(platform.dataDir, 'object-store'), { recursive: true });
    await assert.rejects(TestPlatform.start({ dataDir: platform.dataDir }), /--refill-object-store fills this store/);
    await platform.start(['--refill-object-store']);
    const isBack = async (): Promise<boolean> => isDeepStrictEqual(timelines(), before) && (await isUploaded(platform));
    await waitUntil(isBack, 'all is uploaded again', 60_000);
    // Run `scrub --repair` to upload the WAL that was offloaded to the lost object store, because
    // `--refill-object-store` does not upload that WAL again. The amount of missing WAL depends on timing, so the test
    // does not check it.
    const repair = await platform.cli(['scrub', '--repair', '--sample', '0']);
    assert.doesNotMatch(repair.stdout, /^object (?!wal\/|store)/m);
    const { stdout } = await platform.cli(['scrub', '--sample', '50']);
    assert.match(stdout, /corrupt or missing +0/);
    await platform.stop();
    rmSync(join(platform.dataDir, 'pageserver'), { recursive: true });
    rmSync(join(platform.dataDir, 'computes'), { recursive: true, force: true });
    await platform.start();
    assert.deepEqual([await platform.psql(SUM), await platform.psql(SUM, dev2)], sums);
  });
});
