/** Wakes an endpoint of a cluster for its pg_cron jobs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianCron, noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

interface Created {
  readonly project: { readonly id: string };
  readonly endpoints: readonly [{ readonly id: string }];
  readonly connection_uris: readonly [{ readonly connection_uri: string }];
}

const options = slow(noMinio || noDebianCron);

test('a due job wakes its endpoint after a restart of the control plane', options, async (context) => {
  process.env['STRATA_PG_BIN_DIR'] = DEBIAN_BIN_DIR;
  const cluster = await TestCluster.start({ agents: 1 });
  context.after(() => cluster.destroy());
  const settings = { preload_libraries: { enabled_libraries: ['pg_cron'] } };
  const created = await cluster.api<Created>('POST', '/projects', { project: { pg_version: 15, settings } });
  const path = `/projects/${created.project.id}/endpoints/${created.endpoints[0].id}`;
  const uri = created.connection_uris[0].connection_uri;
  const isIn = (state: string) => async () =>
    (await cluster.api<{ endpoint: { current_state: string } }>('GET', path)).endpoint.current_state === state;
  const pgSettings = { 'cron.database_name': 'stratadb' };
  await cluster.api('PATCH', path, { endpoint: { settings: { pg_settings: pgSettings }, suspend_timeout_seconds: 1 } });
  // The first minute that is at least 40 seconds away.
  await cluster.sql(
    uri,
    `CREATE EXTENSION pg_cron;
     SELECT cron.schedule(to_char(now() AT TIME ZONE 'UTC' + '100 s', 'MI HH24 * * *'), 'SELECT pg_sleep(4)')`,
  );
  await waitUntil(isIn('idle'), 'the endpoint is suspended');
  await cluster.stop('control');
  await cluster.start('control');
  await waitUntil(isIn('active'), 'the job has woken the endpoint', 120_000);
  await waitUntil(isIn('idle'), 'the endpoint is suspended again', 120_000);
  assert.equal(await cluster.sql(uri, 'SELECT status FROM cron.job_run_details'), 'succeeded');
});
