/** Tests the upgraded and sharded children of a restricted branch. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { OWNER, passwordOf, RestrictedProject, withLogin } from './restricted-project.ts';

const VERIFIER = `SELECT rolpassword FROM pg_authid WHERE rolname = '${OWNER}'`;

void describe('upgraded and sharded children of a restricted branch have their own credentials', () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start();
  });
  after(() => platform?.destroy());

  for (const [method, extent] of [
    ['pg_upgrade', {}],
    ['dump', slow()],
  ] as const) {
    test(`a child that is upgraded with ${method} has its own credentials`, extent, async () => {
      const shop = await RestrictedProject.create(platform, { pg_version: 17 });
      await shop.restrict();
      await shop.assertSeparate((await shop.branch({ pg_version: 18, upgrade_method: method })).url);
    });
  }

  test("a sharded child has its own passwords on every shard, and none of its parent's history", async () => {
    const { stdout } = await platform.cli(['projects', 'create', 'sharded', '--output', 'json']);
    const { id: project } = (JSON.parse(stdout) as { project: { id: string } }).project;
    const cli = async (...args: string[]) => (await platform.cli([...args, '--project', project])).stdout.trim();
    await platform.psql('CREATE TABLE orders (tenant_id int PRIMARY KEY)', await cli('connection-string'));
    await cli('shards', 'init', '--key', 'tenant_id');
    await cli('shards', 'split');
    const main = await cli('connection-string');
    const verifier = await platform.psql(VERIFIER, main);
    const tenants = [1, 2, 3, 4, 5, 6, 7, 8];
    const early = new Date().toISOString();
    for (const id of tenants) await platform.psql(`INSERT INTO orders VALUES (${id})`, main);
    await cli('branches', 'restrict', 'main');
    await cli('branches', 'create', 'dev', '--open');
    const dev = await cli('connection-string', 'dev');

    for (const id of tenants) {
      assert.equal(await platform.psql(`SELECT tenant_id FROM orders WHERE tenant_id = ${id}`, dev), String(id));
    }
    const shardsOf = async (name: string): Promise<ShardList['shards']> => {
      const branches = JSON.parse(await cli('branches', 'list', '--output', 'json')) as Branch[];
      const { id } = branches.find((branch) => branch.name === name)!;
      return ((await platform.api('GET', `/projects/${project}/branches/${id}/shards`)).body as ShardList).shards;
    };
    const [mainShards, devShards] = [await shardsOf('main'), await shardsOf('dev')];
    for (const { endpoint_id: endpointId } of devShards) {
      const admin = await platform.connectAdmin(endpointId!);
      const { rows } = await admin.query<{ rolpassword: string }>(VERIFIER).finally(() => admin.end());
      assert.notEqual(rows[0]!.rolpassword, verifier);
    }
    for (const [url, other] of [
      [dev, main],
      [main, dev],
    ] as const) {
      await assert.rejects(
        platform.psql('SELECT 1', withLogin(url, OWNER, passwordOf(other))),
        /password authentication/,
      );
    }
    await assert.rejects(cli('branches', 'create', '--parent', 'dev', '--at', early), /restricted branch main/);

    const { body: key } = await platform.api('POST', '/api_keys', { key_name: 'ci', project_id: project });
    const startByProjectKey = async ({ endpoint_id: id }: ShardList['shards'][number]): Promise<number> => {
      const url = `http://127.0.0.1:${platform.httpPort}/api/v2/projects/${project}/endpoints/${id}/start`;
      const headers = { authorization: `Bearer ${(key as { key: string }).key}` };
      return (await fetch(url, { method: 'POST', headers })).status;
    };
    assert.deepEqual(await Promise.all([...mainShards, ...devShards].map(startByProjectKey)), [403, 403, 200, 200]);
  });
});
