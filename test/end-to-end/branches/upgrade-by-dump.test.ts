/**
 * The major upgrade test that runs in the quick test suite. It upgrades by dump and restore, which avoids downloading
 * pg_upgrade from conda-forge.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';

test("a branch upgraded by dump has its parent's rows, and the parent keeps its version", async (t) => {
  const platform = await TestPlatform.start({ args: ['--pg-version', '17'] });
  t.after(() => platform.destroy());
  await platform.psql(`CREATE TABLE plans (id serial PRIMARY KEY, name text UNIQUE);
    INSERT INTO plans (name) VALUES ('free'), ('pro')`);
  await platform.cli(['branches', 'create', 'try', '--pg-version', '18', '--upgrade-method', 'dump']);
  const upgraded = (await platform.cli(['connection-string', 'try'])).stdout.trim();
  await platform.psql("INSERT INTO plans (name) VALUES ('team')", upgraded);
  await assert.rejects(platform.psql("INSERT INTO plans (name) VALUES ('pro')", upgraded), { code: '23505' });

  const contents = `SELECT current_setting('server_version_num')::int / 10000, string_agg(name, ' ' ORDER BY id)
    FROM plans`;
  assert.equal(await platform.psql(contents, upgraded), '18|free pro team');
  assert.equal(await platform.psql(contents), '17|free pro');
});
