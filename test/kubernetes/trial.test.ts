/** A first installation in trial mode, which brings its own object store and metadata database. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { ConnectionUri } from '../../src/api/v2/endpoints.ts';
import { testClients } from './client-tests.ts';
import { cluster, durationMs, eventually, report } from './commands.ts';
import { printLogsOfFailures, Release, sql } from './release.ts';

const release = new Release('trial');

async function removeNamespace(): Promise<void> {
  await release.helm('uninstall', 'strata', '--ignore-not-found');
  await release.kubectl('delete', 'namespace', release.namespace, '--ignore-not-found');
  await cluster('volumes');
}

before(async () => {
  await removeNamespace();
  await cluster('namespace', release.namespace);
});
printLogsOfFailures(release);
after(removeNamespace);

test('one helm install gives a working database', async () => {
  const elapsedMs = await durationMs(async () => {
    assert.match(await release.install('--set', 'trial.enabled=true'), /not for production/i);
    await release.signIn();
    await eventually('the first project returns a row', async () => {
      const [projectId] = await release.projectIds();
      const path = `/projects/${projectId}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
      return (await sql((await release.api<ConnectionUri>('GET', path)).uri, 'SELECT 1')) === '1';
    });
  });
  report('helm install to first row', elapsedMs / 1000, 's', 90);
  await release.settle();
  const restarted = (await release.pods()).filter((pod) => pod.status.containerStatuses![0]!.restartCount > 0);
  assert.deepEqual(
    restarted.map((pod) => pod.metadata.name),
    [],
  );
  assert.equal(await release.cli('doctor'), 'no problems found');
});

test('helm test passes', async () => {
  await release.helm('test', 'strata', '--logs');
});

testClients(release);
