/**
 * Tests a first installation of the Helm chart in trial mode, in which the chart also runs the object store and the
 * metadata database.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { ConnectionUri } from '../../src/api/v2/endpoints.ts';
import { CONDA_BIN_DIR } from '../clients/programs.ts';
import { testClients } from './client-tests.ts';
import { cluster, durationMs, report, run } from './commands.ts';
import { printLogsOfFailures, Release, sql } from './release.ts';

const release = new Release('trial');

const emptyNamespace = () => cluster('namespace', release.namespace);

before(emptyNamespace);
printLogsOfFailures(release);
after(emptyNamespace);

test('one helm install gives a working database', async () => {
  const elapsedMs = await durationMs(async () => {
    assert.match(await release.install('--set', 'trial.enabled=true', '--wait'), /not for production/i);
    await release.signIn();
    const [projectId] = await release.projectIds();
    const path = `/projects/${projectId}/connection_uri?database_name=stratadb&role_name=stratadb_owner`;
    assert.equal(await sql((await release.api<ConnectionUri>('GET', path)).uri, 'SELECT 1'), '1');
  });
  report('helm install to first row', elapsedMs / 1000, 's', 90);
  await release.settle();
  const restarted = (await release.pods()).filter((pod) => pod.status.containerStatuses![0]!.restartCount > 0);
  assert.deepEqual(
    restarted.map((pod) => pod.metadata.name),
    [],
  );
  assert.match(
    await release.cli('doctor'),
    /^(confinement level .*\n)?copies [^]*\nno problems found(\nnote: (the loss of|a recovery needs|Postgres \S+ \(image\) has known) .*)*$/,
  );
});

test('helm test passes', async () => {
  await release.helm('test', 'strata', '--logs');
});

test('the commands that helm install prints connect with psql and print a console link', async () => {
  const notes = (await release.helm('get', 'notes', 'strata')).split('\n');
  const commands = notes.filter((line) => line.startsWith('  ') && !/helm | > /.test(line));
  const script = commands
    .join('\n')
    .replaceAll(/ &$/gm, ' >/dev/null & sleep 2')
    .replace(/^ *psql .*/m, `$& -XAtc "SELECT 'connected'"`);
  const env = { ...process.env, PATH: `${CONDA_BIN_DIR}:${process.env['PATH']}` };
  const output = await run('bash', ['-ec', `trap 'kill $(jobs -p)' EXIT\n${script}`], { env });
  assert.match(output, /^postgresql:.*strata-proxy[^]*^connected$[^]*:\/\/(127\.0\.0\.1|localhost):55480\//m);
});

testClients(release);
