/** Tests `@neondatabase/toolkit`, which creates, queries and deletes a project over HTTP only. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { neonConfig } from '@neondatabase/serverless';
import { NeonToolkit } from '@neondatabase/toolkit';
import type { TestPlatform } from '../../harness/platform.ts';

export function testToolkit(platform: () => TestPlatform): void {
  void test('@neondatabase/toolkit creates, queries and deletes a project', async () => {
    const toolkit = new NeonToolkit(platform().apiKey);
    toolkit.apiClient.instance.defaults.baseURL = `http://127.0.0.1:${platform().httpPort}/api/v2`;
    neonConfig.fetchEndpoint = (host, port) => `http://${host}:${port}/sql`;
    const project = await toolkit.createProject({ name: 'toolkit' });
    await toolkit.sql(project, 'CREATE TABLE items AS SELECT 1 AS n');
    assert.deepEqual(await toolkit.sql(project, 'SELECT n FROM items'), [{ n: 1 }]);
    await toolkit.deleteProject(project);
  });
}
