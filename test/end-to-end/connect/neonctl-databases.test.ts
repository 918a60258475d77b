/**
 * Tests that the newest version of Neon's CLI, neonctl, can manage Postgres roles, databases, schema-only branches and
 * snapshots.
 */
import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { type Created, type Expiring, momentNow, type Named, startLinkedProject } from '../neon-clients/neonctl.ts';

const { neonctl, mainUri, ask } = await startLinkedProject();
await ask(mainUri, 'CREATE TABLE items AS SELECT 1 AS n');
const FAR_OFF = '2099-01-01T00:00:00Z';

describe('neonctl manages Postgres roles, databases and snapshots', () => {
  test('neonctl creates roles and databases, and prints working connection strings', async () => {
    await neonctl.text('roles create --name bob');
    await neonctl.text('databases create --name notes --owner-name bob');
    const names = async (kind: string) =>
      (await neonctl.json<Named[]>(`${kind} list`)).map(({ name }) => name).toSorted();
    assert.deepEqual(await Promise.all([names('roles'), names('databases')]), [
      ['ann', 'bob'],
      ['notes', 'shop'],
    ]);
    for (const options of ['--pooled --prisma', '--ssl omit']) {
      const uri = await neonctl.text(`cs main --role-name bob --database-name notes ${options}`);
      assert.equal(await ask(uri, 'SELECT current_user, current_database()'), 'bob|notes', uri);
    }
    const moment = await momentNow((sql) => ask(mainUri, sql));
    await ask(mainUri, 'CREATE TABLE later ()');
    await neonctl.text('databases delete notes');
    await neonctl.text('roles delete bob');

    await neonctl.text(`branches create --name then --no-compute --parent ${moment}`);
    const diffs = await neonctl.json<{ database: string; has_changes: boolean }[]>('diff main --branch then');
    assert.deepEqual(
      diffs.map((each) => [each.database, each.has_changes]),
      [
        ['shop', true],
        ['notes', true],
      ],
    );
    // This also tests concurrent schema requests: neonctl requests the schemas of all databases at once, twice each.
    assert.doesNotMatch(await neonctl.text('branches schema-diff then then'), /^[+-]CREATE/m);
  });

  test('neonctl creates a schema-only branch that expires', async () => {
    const { branch, connection_uris: uris } = await neonctl.json<Created>('branches create --name bare --schema-only');
    assert.equal(await ask(uris[0]!.connection_uri, 'SELECT count(*) FROM items'), '0');
    const expiring = await neonctl.json<Expiring>(`branches set-expiration ${branch.id} --expires-at ${FAR_OFF}`);
    assert.equal(Date.parse(expiring.expires_at!), Date.parse(FAR_OFF));
  });

  test('neonctl takes snapshots and restores one', async () => {
    await neonctl.text(`snapshots create --branch main --name v1 --expires-at ${FAR_OFF}`);
    await ask(mainUri, 'UPDATE items SET n = 5');
    await Promise.all([
      neonctl.text('snapshots update v1 --clear-expiration'),
      neonctl.text('snapshots schedule set --branch main --frequency monthly --day 1 --hour 3'),
    ]);
    const v1 = (await neonctl.json<Expiring[]>('snapshots list')).find(({ name }) => name === 'v1')!;
    assert.equal(v1.expires_at, undefined);
    await neonctl.text('snapshots restore v1 --finalize');
    assert.equal(await ask(mainUri, 'SELECT n FROM items'), '1');
    await neonctl.text(`snapshots delete ${v1.id}`);
  });
});
