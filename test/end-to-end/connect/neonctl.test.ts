/**
 * Tests that the newest version of Neon's CLI, neonctl, can manage a project, its API keys and its allowed IP
 * addresses.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { parseEnv } from 'node:util';
import { type Named, startLinkedProject } from '../neon-clients/neonctl.ts';

const { platform, neonctl, project, mainUri, ask } = await startLinkedProject();
await ask(mainUri, 'CREATE TABLE items AS SELECT 1 AS n');

describe('neonctl manages a project and its API keys', () => {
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
