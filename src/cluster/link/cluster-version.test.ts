import assert from 'node:assert/strict';
import { test } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { assertSupported, checkVersion, clusterVersion } from './cluster-version.ts';
import { MIGRATIONS } from '../../control/metadata/migrations/schema.ts';
import { emptyDatabase } from '../../control/metadata/postgres-schema.ts';
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';

/** Maps each supported cluster version to its metadata schema version. Never change a released entry. */
const SCHEMAS: Readonly<Record<number, number>> = { 18: 55, 19: 62 };

/**
 * Checks that an older release can run on a newer metadata schema. Returns the incompatible columns: those that `newer`
 * has removed or changed, and the required ones that it has added to existing tables.
 */
function obstacles(older: readonly string[], newer: readonly string[]): string[] {
  const [before, after] = [older, newer].map((migrations) => {
    using database = emptyDatabase(migrations);
    const sql = `SELECT t.name AS "table", t.name || '.' || c.name || ' ' || c.type AS "column", "notnull"
      AND dflt_value IS NULL AS required
      FROM sqlite_schema AS t, pragma_table_info(t.name) AS c WHERE t.type = 'table'`;
    return database.prepare(sql).all() as { table: string; column: string; required: number }[];
  });
  const lost = before!.filter(({ column }) => !after!.some((each) => each.column === column));
  const demanded = after!.filter(
    ({ table, column, required }) =>
      required &&
      before!.some((each) => each.table === table) &&
      !before!.some((each) => each.column === column && each.required),
  );
  return [...lost, ...demanded].map(({ column }) => column);
}

test('each new metadata schema migration comes with a new cluster version', () => {
  assert.equal(SCHEMAS[LINK_VERSIONS.newest], MIGRATIONS.length);
});

test('the previous release can still use the metadata schema after the newest migrations', () => {
  assert.deepEqual(obstacles(MIGRATIONS.slice(0, SCHEMAS[LINK_VERSIONS.oldest]), MIGRATIONS), []);
  const renamed = [...MIGRATIONS, 'ALTER TABLE nodes RENAME host TO address'];
  assert.deepEqual(obstacles(MIGRATIONS, renamed), ['nodes.host TEXT', 'nodes.address TEXT']);
});

test('the metadata of an older cluster opens, and then admits no node from before the previous release', async () => {
  await using world = new World();
  new Settings(world.metadata).set('cluster-version', '7');
  assertSupported(world.metadata);
  assert.equal(clusterVersion(world.metadata), LINK_VERSIONS.oldest);
  assert.throws(
    () => checkVersion('the agent', { oldest: 2, newest: 7 }, clusterVersion(world.metadata)),
    /upgrade it/,
  );
});
