/** Stores an unlogged table that is larger than the compute's cache limit, while a replica replays its pages. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

test('eviction loses no change of a stored unlogged table', slow(), async (context) => {
  const platform = await TestPlatform.start({ args: ['--compute-cache-size', '64MB'] });
  context.after(() => platform.destroy());
  const { id } = await platform.cliJson<{ id: string }>(['endpoints', 'create', 'main', '--read-only']);
  const replica = (await platform.cli(['connection-string', id])).stdout.trim();
  const [writer] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
  await platform.cli(['endpoints', 'update', writer.id, 'shared_buffers=16MB']);
  await platform.psql('SELECT 1', replica);
  await platform.psql(`CREATE TABLE marks (n int);
    CREATE UNLOGGED TABLE big WITH (fillfactor = 70) AS
      SELECT n, 0 AS version, repeat('x', 1000) AS pad FROM generate_series(1, 75000) AS n`);
  const contents = 'SELECT count(*), sum(version) FROM big';
  for (const round of [1, 2]) {
    await platform.cli(['endpoints', 'suspend', writer.id]);
    await platform.psql('UPDATE big SET version = version + 1 WHERE n % 50 = 0');
    await platform.psql('CREATE TABLE filler AS TABLE big; CHECKPOINT');
    const admin = await platform.connectAdmin(writer.id);
    await admin.query(`SELECT pg_read_file('strata-pages/trim')`).finally(() => admin.end());
    assert.equal(await platform.psql(contents), `75000|${round * 1500}`);
    await platform.psql(`DROP TABLE filler; INSERT INTO marks VALUES (${round})`);
  }
  await platform.cli(['endpoints', 'suspend', writer.id]);
  assert.equal(await platform.psql(contents), '75000|3000');
  await waitUntil(async () => (await platform.psql('SELECT count(*) FROM marks', replica)) === '2', 'it has replayed');
  await platform.cli(['scrub']);
});
