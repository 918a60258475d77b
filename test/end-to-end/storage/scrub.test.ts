/** Checks that scrub reports no false positives on a running platform, also while clients write. */
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { isSlowRun, scaled } from '../../extent.ts';
import { startScrubbedPlatform } from './scrubbed-platform.ts';

const { platform, pageserver, timelineId, stored, scrub } = await startScrubbedPlatform();

describe('scrub reports no problem on a healthy platform', () => {
  test('scrub passes on a healthy platform, and verifies sampled pages against the WAL', async () => {
    await platform.cli(['branches', 'create', '--name', 'side']);
    const { code, report, error } = await scrub('--seed', '7', '--sample', '600');
    assert.equal(code, 0, `${JSON.stringify(report)} ${error}`);
    assert.deepEqual([report.seed, report.findings, report.differences, report.file_differences], [7, [], [], []]);
    assert(report.local_layers >= 2 && report.object_layers >= 1, JSON.stringify(report));
    const main = report.branches.find(({ branch }) => branch === 'main')!;
    assert(main.compared > 200 && main.from_wal_alone > 100, JSON.stringify(main));
    assert.equal(main.refused, 0);
    assert(main.files > 100, JSON.stringify(main));
    assert.match(report.branches.find(({ branch }) => branch === 'side')!.skipped ?? '', /no history of its own/);
    const again = await scrub('--seed', '7', '--sample', '600', '--branch', 'main');
    assert.equal(again.report.branches[0]?.compared, main.compared, 'a seed gives the same pages');
    const { stdout } = await platform.cli(['scrub', '--sample', '20']);
    assert.match(stdout, /pages of main +\d+ page versions compared with .* of its WAL/);
    assert.match(stdout, /^no corruption found$/m);
  });

  test('scrub reports no false positive during writes and flushes', scaled(), async () => {
    await platform.fillPgbench(1);
    const scrubs = isSlowRun ? 3 : 1;
    const load = platform.pgbench({ clients: 2, seconds: 5 * scrubs });
    const flushes = (async () => {
      for (let i = 0; i < 4 * scrubs; i++) {
        await pageserver.flush(timelineId);
        await new Promise((done) => setTimeout(done, 500));
      }
    })();
    for (let i = 0; i < scrubs; i++) {
      const { code, report } = await scrub('--sample', '300');
      assert.equal(code, 0, JSON.stringify(report));
    }
    await Promise.all([load, flushes]);
    await stored();
  });

  test("scrub reports no false positive if a copied database reuses a dropped one's OID", async () => {
    const url = new URL(platform.connectionString);
    url.pathname = '/first';
    await platform.psql('CREATE DATABASE first OID 70000');
    await platform.psql("CREATE TABLE t AS SELECT i, repeat('x', 500) FROM generate_series(1, 5000) AS i", url.href);
    await platform.psql('CREATE DATABASE kept TEMPLATE first');
    await platform.psql('DROP DATABASE first');
    await platform.psql('CREATE DATABASE first OID 70000 TEMPLATE kept STRATEGY FILE_COPY');
    await stored();
    const { code, report } = await scrub('--sample', '3000', '--branch', 'main');
    assert.equal(code, 0, JSON.stringify(report.differences.slice(0, 3)));
    assert(report.branches[0]!.refused > 100, 'of what is copied no WAL has the pages');
  });
});
