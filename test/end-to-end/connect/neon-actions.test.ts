/**
 * Sends the requests of Neon's GitHub actions with a sandbox key, and builds connection strings as they do. The
 * requests were captured from create-branch-action, schema-diff-action, reset-branch-action and delete-branch-action.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Client } from 'pg';
import type { ResponseOf } from '../../../src/api/v2/routes.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

type Branches = ResponseOf<'GET /projects/:project/branches'>;

const NAME = 'preview/pr-7-feat/totals';

test(
  "Neon's actions create, compare, reset and delete a branch, which a remote runner can reach",
  slow(),
  async (t) => {
    const platform = await TestPlatform.start({ args: ['--domain', 'db.example.test'] });
    t.after(() => platform.destroy());
    const { key } = await platform.cliJson<{ key: string }>(['api-keys', 'create', 'ci', '--sandbox', 'main']);
    const [project] = await platform.cliJson<{ id: string }[]>(['projects', 'list']);
    const send = async <Body>(status: number, method: string, path: string, body?: object): Promise<Body> => {
      const response = await fetch(
        `http://127.0.0.1:${platform.httpPort}/api/v2/projects/${project!.id}/branches${path}`,
        {
          method,
          headers: { authorization: `Bearer ${key}`, 'content-type': 'application/json' },
          ...(body && { body: JSON.stringify(body) }),
        },
      );
      const text = await response.text();
      assert.equal(response.status, status, `${method} ${path}: ${text}`);
      return JSON.parse(text) as Body;
    };
    const search = async (name: string) => {
      const { branches } = await send<Branches>(200, 'GET', `?search=${encodeURIComponent(name)}&limit=10000`);
      return branches.find((branch) => branch.name === name);
    };
    const create = () =>
      send<ResponseOf<'POST /projects/:project/branches'>>(201, 'POST', '', {
        endpoints: [{ type: 'read_write', suspend_timeout_seconds: 0 }],
        branch: { name: NAME, expires_at: new Date(Date.now() + 86_400_000).toISOString() },
        annotation_value: {
          'github-pr-title': 'Fix "totals" 🎉',
          'github-commit-message': 'A long line.\n'.repeat(500),
        },
      });

    assert.equal(await search(NAME), undefined);
    const { id } = (await create()).branch;
    assert.equal((await search(NAME))?.id, id);
    const { endpoints } = await send<{ endpoints: { id: string; host: string }[] }>(200, 'GET', `/${id}/endpoints`);
    for (const path of ['databases/stratadb', 'roles/stratadb_owner']) await send(200, 'GET', `/${id}/${path}`);
    const { password } = await send<{ password: string }>(200, 'GET', `/${id}/roles/stratadb_owner/reveal_password`);
    for (const path of ['auth', 'data-api/stratadb']) await send(404, 'GET', `/${id}/${path}`);

    // The strings have only a host and a port. Connect to loopback, as if DNS resolved the host to this machine.
    const [{ id: endpointId, host }] = endpoints as [(typeof endpoints)[number]];
    assert.equal(host, `${endpointId}.db.example.test:${platform.pgPort}`);
    const query = async (address: string, sql: string): Promise<unknown[]> => {
      const { hostname: servername, port } = new URL(`postgresql://${address}`);
      const ssl = { servername, ca: readFileSync(join(platform.dataDir, 'tls/cert.pem')) };
      const login = { user: 'stratadb_owner', password, database: 'stratadb' };
      const client = await new Client({ host: '127.0.0.1', port: Number(port), ssl, ...login }).connect();
      return (await client.query(sql).finally(() => client.end())).rows;
    };
    await query(host, 'CREATE TABLE totals (n int)');
    assert.equal((await query(host.replace(endpointId, `${endpointId}-pooler`), 'SHOW strata.pool')).length, 1);

    const { branches } = await send<Branches>(200, 'GET', '');
    const parentId = branches.find((branch) => branch.id === id)!.parent_id!;
    const hasTable = async (branchId: string) =>
      (await send<{ sql: string }>(200, 'GET', `/${branchId}/schema?db_name=stratadb`)).sql.includes('public.totals');
    assert.deepEqual([await hasTable(id), await hasTable(parentId)], [true, false]);

    await send(200, 'GET', `/${id}`);
    await send(200, 'POST', `/${id}/restore`, { source_branch_id: parentId });
    for (const path of ['roles', 'databases']) await send(200, 'GET', `/${id}/${path}`);
    assert.deepEqual(await query(host, "SELECT FROM pg_tables WHERE tablename = 'totals'"), []);

    await send(200, 'DELETE', `/${id}`);
    assert.equal(await search(NAME), undefined);
    await create(); // A reopened pull request uses the name again.
  },
);
