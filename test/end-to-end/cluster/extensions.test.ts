/** Tests that a cluster places an endpoint only on an agent that has its extensions. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { promisify } from 'node:util';
import { noMake, noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

const SOURCE = join(import.meta.dirname, '../compute/own-extension');

test('an endpoint runs only where its extensions exist', slowIf(!hasNamespaces, noMinio || noMake), async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-compiled-'));
  chmodSync(directory, 0o755);
  const cluster = await TestCluster.start();
  context.after(async () => {
    await cluster.destroy();
    rmSync(directory, { recursive: true });
  });
  const env = { STRATA_EXTENSIONS_DIR: join(directory, 'installed') };
  const install = ['extensions', 'install', SOURCE, '--pg-version', '17', '--data-dir', join(directory, 'none')];
  // Only a process of its own reads the variable, and keeps the extension out of this machine's packages.
  const { stdout } = await promisify(execFile)(executable, install, { env: { ...process.env, ...env } });
  assert.match(stdout, /strata extensions allow sample/);
  await cluster.cli(['extensions', 'allow', 'sample']);
  await cluster.stop('agent-1');
  await cluster.start('agent-2', env);
  const main = await cluster.connectionString();
  await cluster.sql(main, 'CREATE EXTENSION sample');
  await cluster.cli(['endpoints', 'suspend', 'main']);
  await cluster.start('agent-1');
  assert.match((await cluster.cli(['extensions'])).stdout, /^sample +1\.0 +yes/m);

  // Without the requirement, the branches would spread over both agents.
  for (const name of ['a', 'b', 'c']) {
    await cluster.cli(['branches', 'create', name]);
    assert.equal(await cluster.sql(await cluster.connectionString(name), 'SELECT sample.answer()'), '42');
  }

  await cluster.stop('agent-2');
  const isDown = async () => (await cluster.nodes()).find(({ name }) => name === 'agent-2')?.state !== 'up';
  await waitUntil(isDown, 'the agent is down');
  await assert.rejects(cluster.sql(main, 'SELECT 1'), /missing: sample\).*agent-2/);
  await cluster.start('agent-2', env);
  assert.equal(await cluster.sql(main, 'SELECT sample.answer()'), '42');
});
