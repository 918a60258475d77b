/**
 * Tests database imports through the API, from a server and from a dump uploaded in parts. A failed or cancelled import
 * leaves nothing behind.
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { contentsOf } from '../../harness/vanilla.ts';

interface Import {
  readonly id: string;
  readonly state: string;
  readonly error?: string;
  readonly risks?: readonly { readonly name: string }[];
  readonly project_id?: string;
}

describe('the API imports a database from a server or an uploaded dump', () => {
  let platform: TestPlatform;
  /** The connection string of a database whose import never ends. */
  let endless: string;

  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql(`CREATE TABLE orders AS SELECT i AS id, repeat('x', 300) AS note FROM generate_series(1, 2000) AS i;
      CREATE TABLE people (id int PRIMARY KEY, name text); INSERT INTO people VALUES (1, 'Zoë')`);
    await platform.psql('CREATE DATABASE endless');
    endless = Object.assign(new URL(platform.connectionString), { pathname: '/endless' }).href;
    await platform.psql(
      `CREATE FUNCTION is_valid() RETURNS bool RETURN true; CREATE TABLE t (n int CHECK (is_valid()));
       INSERT INTO t VALUES (1); CREATE OR REPLACE FUNCTION is_valid() RETURNS bool RETURN pg_sleep(600) IS NOT NULL`,
      endless,
    );
  });
  after(() => platform.destroy());

  async function begin(
    source: { readonly connection_string?: string },
    into: Readonly<Record<string, unknown>> = { name: 'shop' },
  ): Promise<Import> {
    const { status, body } = await platform.api('POST', '/database_imports', { import: { ...into, ...source } });
    assert.equal(status, 201, JSON.stringify(body));
    return (body as { import: Import }).import;
  }

  async function ended({ id }: Import): Promise<Import> {
    let found: Import | undefined;
    await waitUntil(async () => {
      const { body } = await platform.api('GET', '/database_imports');
      found = (body as { imports: Import[] }).imports.find((each) => each.id === id);
      return found?.state === 'finished' || found?.state === 'failed';
    }, 'the import has ended');
    return found!;
  }

  async function send(
    to: Import,
    part: Buffer,
    offset: number,
    size: number,
  ): Promise<{ status: number; text: string }> {
    const path = `/api/v2/database_imports/${to.id}/dump?offset=${offset}&size=${size}`;
    const response = await fetch(`http://127.0.0.1:${platform.httpPort}${path}`, {
      method: 'PUT',
      headers: { authorization: `Bearer ${platform.apiKey}`, 'content-type': 'application/octet-stream' },
      body: new Uint8Array(part),
    });
    return { status: response.status, text: await response.text() };
  }

  async function projectNames(): Promise<string[]> {
    return (await platform.cliJson<{ name: string }[]>(['projects', 'list'])).map(({ name }) => name).sort();
  }

  async function assertSame(project: string | undefined): Promise<void> {
    const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>([
      ...['connection-string', '--project', project ?? ''],
    ]);
    const [there, here] = await Promise.all([platform.connect(), platform.connect(uri)]);
    assert.deepEqual(await contentsOf(here), await contentsOf(there));
    await Promise.all([there.end(), here.end()]);
  }

  test('a locale that the platform lacks is a risk', async () => {
    const dump = Buffer.from("CREATE DATABASE shop LOCALE 'tlh_AQ.UTF-8';\n\\c shop;\nCREATE TABLE t ();");
    const run = async (acceptance: object): Promise<Import> => {
      const { body } = await platform.api('POST', '/database_imports', { import: { name: 'far' }, ...acceptance });
      const begun = (body as { import: Import }).import;
      await send(begun, dump, 0, dump.length);
      return ended(begun);
    };
    const { error, risks } = await run({});
    assert.match(error!, /tlh_AQ.UTF-8, which the platform lacks[^]*"accept_other_locale":true/);
    assert.deepEqual([risks?.[0]?.name, await projectNames()], ['accept_other_locale', ['first']]);
    const { project_id: project } = await run({ accept_other_locale: true });
    await platform.cli(['projects', 'delete', '--now', '--yes', project!]);
  });

  test('the API imports a database from a running server', async () => {
    const { project_id: project, error } = await ended(await begin({ connection_string: platform.connectionString }));
    assert.equal(error, undefined);
    await assertSame(project);
    assert.deepEqual(await projectNames(), ['first', 'shop']);
    await platform.cli(['projects', 'delete', '--now', '--yes', project!]);
  });

  test('the API imports a dump uploaded in parts, and rejects a part at the wrong offset', async () => {
    const path = join(platform.dataDir, 'shop.dump');
    await platform.cli(['dump', '--file', path]);
    const dump = readFileSync(path);
    const begun = await begin({});
    const half = dump.length >> 1;
    assert.equal((await send(begun, dump.subarray(0, half), 0, dump.length)).status, 200);
    const again = await send(begun, dump.subarray(0, half), 0, dump.length);
    assert.equal(again.status, 409);
    assert.match(again.text, new RegExp(`the next part begins at ${half}`));
    assert.equal((await send(begun, dump.subarray(half), half, dump.length)).status, 200);
    const { project_id: project, error } = await ended(begun);
    assert.equal(error, undefined);
    await assertSame(project);
    await platform.cli(['projects', 'delete', '--now', '--yes', project!]);
  });

  test('the API imports into an existing branch, if it is empty or into_nonempty is set', async () => {
    const { project } = await platform.cliJson<{ project: { id: string } }>(['projects', 'create', '--name', 'empty']);
    const into = { project_id: project.id };
    const source = { connection_string: platform.connectionString };
    const first = await ended(await begin(source, into));
    assert.equal(first.error, undefined);
    await assertSame(project.id);
    assert.match((await ended(await begin(source, into))).error!, /is not empty/);
    const over = await ended(await begin(source, { ...into, into_nonempty: true }));
    assert.match(over.error!, /duplicate key value.*"people_pkey"/);
    await platform.cli(['projects', 'delete', '--now', '--yes', project.id]);
  });

  test('an invalid dump, a wrong password or a cancellation leaves no project behind', async () => {
    const noDump = await begin({});
    await send(noDump, Buffer.from('PK\x03\x04'), 0, 4);
    assert.match((await ended(noDump)).error!, /zip archive/);
    const uri = new URL(platform.connectionString);
    uri.password = 'not-the-password';
    assert.match((await ended(await begin({ connection_string: uri.href }))).error!, /password authentication failed/);
    const running = await begin({ connection_string: endless });
    await waitUntil(async () => (await projectNames()).includes('shop'), 'the project is made');
    const { body } = await platform.api('DELETE', `/database_imports/${running.id}`);
    assert.match((body as { import: Import }).import.error!, /the new project was removed/);
    assert.deepEqual(await projectNames(), ['first']);
    assert.deepEqual(readdirSync(join(platform.dataDir, 'imports')), []);
    assert(!platform.logs().includes('not-the-password'), 'a password is in a log');
  });

  test('an import rejects server-side file paths and project-scoped API keys', async () => {
    const path = join(platform.dataDir, 'api-key');
    const refused = await platform.api('POST', '/database_imports', { import: { name: 'x', connection_string: path } });
    assert.equal(refused.status, 400);
    const { key } = await platform.cliJson<{ key: string }>([
      'api-keys',
      'create',
      '--name',
      'ci',
      '--project',
      'first',
    ]);
    const response = await fetch(`http://127.0.0.1:${platform.httpPort}/api/v2/database_imports`, {
      headers: { authorization: `Bearer ${key}` },
    });
    assert.equal(response.status, 403);
  });

  test('an import interrupted by a platform stop or crash leaves no project behind', async () => {
    for (const end of [() => platform.stop(), () => platform.killEverything()]) {
      await begin({ connection_string: endless });
      await waitUntil(async () => (await projectNames()).includes('shop'), 'the project is made');
      await end();
      await platform.start();
      assert.deepEqual(await projectNames(), ['first']);
    }
  });
});
