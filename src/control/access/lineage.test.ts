import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api } from '../../../test/clients/control-api.ts';
import { addBranch, team } from '../../../test/harness/team.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { emptyDatabase } from '../metadata/postgres-schema.ts';
import { holdersOf, recordTransfer } from './lineage.ts';

test('rows are traced through a removed branch, but not into states from before they arrived', async () => {
  await using api = new Api();
  const { project, main, staging } = await team(api);
  const { metadata, control } = api.world;
  const at = (id: string, lsn: number) => ({ timelineId: metadata.byId('branches', id)!.timeline_id, lsn });
  const add = async (name: string) => (await addBranch(api, project, { name, init_source: 'schema-only' })).branch;
  const [hub, early, late] = [await add('hub'), await add('early'), await add('late')];
  recordTransfer(metadata, project, at(staging.branch, 10), at(hub, 100));
  recordTransfer(metadata, project, at(hub, 100), at(early, 0));
  recordTransfer(metadata, project, at(hub, 101), at(late, 0));
  for (const id of [staging.branch, hub]) control.deletedBranches.remove(project, id);
  await control.operations.idle();
  const holders = holdersOf(metadata, project, [at(main.branch, 0)]);
  assert.deepEqual(holders.map(({ name }) => name).toSorted(), ['late', 'main']);
});

test('the merges of earlier releases become transfers, unless they carried only a schema', () => {
  const version = MIGRATIONS.findIndex((migration) => migration.includes('CREATE TABLE row_transfers'));
  using database = emptyDatabase(MIGRATIONS.slice(0, version));
  database.exec('PRAGMA foreign_keys = OFF');
  const insert = (table: string, values: Record<string, string>): void => {
    const required = database.prepare('SELECT name FROM pragma_table_info(?) WHERE "notnull" AND dflt_value IS NULL');
    const row = { ...Object.fromEntries(required.all(table).map(({ name }) => [name as string, '1'])), ...values };
    database.exec(`INSERT INTO ${table} (${Object.keys(row).join()}) VALUES ('${Object.values(row).join("','")}')`);
  };
  for (const [id, ancestor_timeline_id, init_source] of [
    ['main', 'template', 'parent-data'],
    ['tests', 'tests', 'schema-only'],
    ['ada', 'tests', 'parent-data'],
  ] as const) {
    insert('branches', {
      id,
      name: id,
      timeline_id: id,
      ancestor_timeline_id,
      init_source,
      state: 'ready',
      is_default: '0',
    });
  }
  for (const [from_timeline_id, into_timeline_id] of [
    ['ada', 'main'],
    ['ada', 'tests'],
    ['main', 'tests'],
  ] as const) {
    insert('merges', { from_timeline_id, into_timeline_id });
  }
  database.exec(MIGRATIONS[version]!);
  const paths = database.prepare(
    "SELECT from_timeline_id || '>' || into_timeline_id AS path FROM row_transfers ORDER BY 1",
  );
  assert.deepEqual(
    paths.all().map(({ path }) => path),
    ['ada>tests', 'main>tests'],
  );
});
