/** Tests the newest version of Neon's CLI, neonctl. Each of its commands costs a second of CPU time. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { parseEnv } from 'node:util';
import { slow } from '../../extent.ts';
import {
  type Branch,
  type Created,
  type Expiring,
  momentNow,
  type Named,
  startLinkedProject,
} from '../neon-clients/neonctl.ts';

describe('neonctl works with Strata', slow(), async () => {
  const { platform, neonctl, project, mainUri, ask } = await startLinkedProject();
  await ask(mainUri, 'CREATE TABLE items AS SELECT 1 AS n');
  const FAR_OFF = '2099-01-01T00:00:00Z';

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

  test('neonctl creates, restores and resets branches', async () => {
    // This also tests channel binding, which neonctl's psql requires.
    await neonctl.text('psql main -- -c', 'CREATE TABLE stock AS SELECT 1 AS n');
    const { branch, connection_uris: uris } = await neonctl.json<Created>('branches create --name dev');
    const uri = uris[0]!.connection_uri;
    const moment = await momentNow((sql) => ask(uri, sql));
    await ask(uri, 'UPDATE stock SET n = 2; CREATE TABLE more (n int)');
    assert.equal(await ask(await neonctl.text(`cs dev@${moment} --ssl omit`), 'SELECT n FROM stock'), '1');
    // The psql connection uses TLS and channel binding.
    assert.match(await neonctl.text(`cs dev@${moment} --psql -- -At -c`, `SELECT 'n=' || n FROM stock`), /^n=1$/m);
    assert.match(await neonctl.text('branches schema-diff main dev'), /^\+CREATE TABLE public\.more/m);
    await neonctl.text(`branches restore dev ^self@${moment} --preserve-under-name before`);
    assert.equal(await ask(uri, 'SELECT n FROM stock'), '1');
    await ask(uri, 'UPDATE stock SET n = 3');
    await neonctl.text('branches reset dev --parent');
    assert.equal(await ask(uri, 'SELECT n FROM stock'), '1');
    await neonctl.text('branches add-compute before --type read_write');
    assert.equal(await ask(await neonctl.text('connection-string before'), 'SELECT n FROM stock'), '2');

    await neonctl.text('branches rename dev review');
    await neonctl.text('branches set-default review');
    const { name, default: isDefault } = await neonctl.json<Branch>(`branches get ${branch.id}`);
    assert.deepEqual([name, isDefault], ['review', true]);
    await neonctl.text('branches set-default main');
    await neonctl.text('branches delete review');
    const left = (await neonctl.json<Branch[]>('branches list')).map((each) => each.name);
    assert(left.includes('main') && !left.includes('review'), left.join());
  });

  test('neonctl reports the current user and its project', async () => {
    assert.equal(await ask(mainUri, 'SELECT current_user'), 'ann');
    await neonctl.text(`projects update ${project.id} --name store`);
    const [me, organizations, { name }, projects] = await Promise.all([
      neonctl.json<{ login: string }>('me'),
      neonctl.json<unknown[]>('orgs list'),
      neonctl.json<Named>(`projects get ${project.id}`),
      neonctl.json<Named[]>('projects list'),
    ]);
    assert.deepEqual([me.login, organizations.length, name], ['strata', 1, 'store']);
    assert(projects.some(({ id }) => id === project.id));
  });

  test('neonctl creates, lists and revokes API keys', async () => {
    const { id, key } = await neonctl.json<{ id: number; key: string }>('api-keys create --name deploy');
    const url = `http://127.0.0.1:${platform.httpPort}/api/v2/projects`;
    const status = async () => (await fetch(url, { headers: { authorization: `Bearer ${key}` } })).status;
    assert.equal(await status(), 200);
    assert((await neonctl.json<Named[]>('api-keys list')).some(({ name }) => name === 'deploy'));
    await neonctl.text(`api-keys revoke ${id}`);
    assert.equal(await status(), 401);
  });

  test("neonctl shows the linked branch's state, and writes its environment file", async () => {
    assert.match(await neonctl.text('status'), new RegExp(project.id));
    await neonctl.text('env pull');
    const env = parseEnv(readFileSync(join(neonctl.directory, '.env.local'), 'utf8'));
    assert.equal(await ask(env['DATABASE_URL_UNPOOLED']!, 'SELECT n FROM items'), '1');
    // The setting `strata.pool` shows that the connection is pooled, because only the pool recognizes it.
    assert.match(await ask(env['DATABASE_URL']!, 'SHOW strata.pool'), /^free/);
  });

  test('neonctl adds a read replica to a branch', async () => {
    await neonctl.text('branches add-compute main --type read_only');
    const uri = await neonctl.text('connection-string main --endpoint-type read_only');
    assert.equal(await ask(uri, 'SELECT pg_is_in_recovery()'), 't');
    assert.equal(await ask(await neonctl.text('connection-string main'), 'SELECT pg_is_in_recovery()'), 'f');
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

  test('neonctl sets allowed IPs, and deletes and recovers the project', async () => {
    await neonctl.text('ip-allow add 10.1.2.3');
    await assert.rejects(ask(mainUri, 'SELECT 1'), /allowed_ips/);
    await neonctl.text('ip-allow reset');
    assert.equal(await ask(mainUri, 'SELECT 1'), '1');
    await platform.cli(['branches', 'create', 'dev', '--project', project.id]);
    const operations = await neonctl.json<{ action: string }[]>('operations list');
    assert(operations.some(({ action }) => action === 'create_branch'));
    await neonctl.text(`projects delete ${project.id}`);
    await assert.rejects(neonctl.text(`projects get ${project.id}`), new RegExp(project.id));
    await neonctl.text(`projects recover ${project.id}`);
    assert.equal(await ask(mainUri, 'SELECT n FROM items'), '1');
  });
});
