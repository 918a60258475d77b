/** Tests `@neon/sdk`, which waits for operations, follows pagination, and fills in defaults. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createNeonClient } from '@neon/sdk';
import type { TestPlatform } from '../../harness/platform.ts';

export function testSdk(platform: () => TestPlatform): void {
  void test('@neon/sdk creates projects and branches, and connects to them', async () => {
    const { apiKey, httpPort } = platform();
    const neon = createNeonClient({
      apiKey,
      baseUrl: `http://127.0.0.1:${httpPort}/api/v2`,
      throwOnError: true,
      wait: { pollIntervalMs: 50 },
    });
    const ask = (sql: string, uri: string): Promise<string> => platform().psql(sql, uri);
    const { project, connectionString: pooled } = await neon.projects.createAndConnect({ name: 'sdk', pooled: true });
    const projectId = project.id;
    assert.match(await ask('SHOW strata.pool', pooled), /^free/);
    await ask('CREATE TABLE items AS SELECT 1 AS n', pooled);
    const dev = await neon.branches.createAndConnect({ projectId, name: 'dev', pooled: false });
    await ask('UPDATE items SET n = 2', dev.connectionString);
    const branchId = dev.branch.id;
    for (const isPooled of [true, false]) {
      const uri = await neon.postgres.connectionString({ projectId, branchId, pooled: isPooled });
      assert.equal(await ask('SELECT n FROM items', uri), '2');
    }
    await neon.branches.resetFromParent({ projectId, branchId }, { waitForReadiness: true });
    assert.equal(await ask('SELECT n FROM items', dev.connectionString), '1');
    const branches = await neon.branches.list({ projectId }).all();
    assert(['dev', 'main'].every((name) => branches.some((branch) => branch.name === name)));
    assert((await neon.projects.list().all()).some(({ id }) => id === projectId));
    const { error } = await neon.branches.get({ projectId, branchId: 'br-none' }, { throwOnError: false });
    assert.equal(error?.kind, 'not_found');
    await neon.branches.delete({ projectId, branchId });
    await neon.projects.delete({ projectId });
  });
}
