/** Tests a masked branch in a cluster, whose computes run in other processes than the control plane. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { ALL_USERS, JOINED, MARKER, newUser, SHOP } from './masked-shop.ts';

test('a cluster with two agents drafts rules, masks a branch and refreshes it', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start({ agents: 2 });
  const directory = mkdtempSync(join(tmpdir(), 'strata-masks-'));
  context.after(() => cluster.destroy().finally(() => rmSync(directory, { recursive: true })));
  const [main, rules] = [await cluster.connectionString(), join(directory, 'masks.yaml')];
  await cluster.sql(main, SHOP);
  await cluster.cli(['masks', 'suggest', '--file', rules]);
  await cluster.cli(['branches', 'create', 'safe', '--masked', rules]);
  await cluster.sql(main, newUser(21));
  assert.match((await cluster.cli(['branches', 'refresh', 'safe'])).stdout, /2 written/);
  await cluster.cli(['branches', 'create', 'dev', '--parent', 'safe']);
  for (const branch of ['safe', 'dev']) {
    const url = await cluster.connectionString(branch);
    assert.equal(await cluster.sql(url, JOINED), '21');
    assert(!(await cluster.sql(url, ALL_USERS)).includes(MARKER));
  }
  assert.match((await cluster.cli(['status'])).stdout, /masked +safe: data from/);
});
