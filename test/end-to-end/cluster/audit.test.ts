/** Checks that the audit log and the consumption history survive the loss of a control plane. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { connect } from 'node:tls';
import type { AuditLogEntry } from '../../../src/api/v2/accounts.ts';
import type { Project } from '../../../src/api/v2/projects.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';
import { FLOOD_SIZE, floodWithRejections } from '../../clients/request-flood.ts';

const options = slowIf(!hasNamespaces, noMinio);

test('audit entries and usage survive a flood of rejected requests and a failover', options, async (context) => {
  const cluster = await TestCluster.start();
  context.after(() => cluster.destroy());
  cluster.addStandby();
  const standby = await cluster.launch('control-2', REAL_HEARTBEATS);
  await standby.printed(/standing by/);
  const log = async () => (await cluster.api<{ audit_log: AuditLogEntry[] }>('GET', '/audit_log?limit=1000')).audit_log;
  const { key } = await cluster.api<{ key: string }>('POST', '/api_keys', { key_name: 'monitor', scope: 'metrics' });
  await cluster.cli(['branches', 'create', 'dev']);
  await cluster.sql(await cluster.connectionString('dev'), 'SELECT 1');
  const earlier = await log();
  assert.deepEqual([earlier[0]!.kind, earlier[0]!.entity['branch_name']], ['read', 'dev']);

  const { hostname: host, port } = new URL(`https://${cluster.apiAddress}`);
  await floodWithRejections(connect({ host, port: Number(port), ca: cluster.clientCa }), [key, 'wrong']);
  const all = await log();
  const added = all.slice(0, -earlier.length);
  assert.deepEqual(all.slice(added.length), earlier);
  assert.equal(
    added.reduce((sum, { count = 1 }) => sum + count, 0),
    FLOOD_SIZE,
  );

  // Wait until the computes' active time is in the metadata database. It is saved only once a minute.
  let savedSeconds = 0;
  const saved = `SELECT coalesce(sum(active_ms), 0) / 1000 FROM consumption_periods WHERE unit = 'month'`;
  const isSaved = async () => (savedSeconds = Math.floor(Number(await cluster.sql(cluster.metadataUrl, saved)))) > 0;
  await waitUntil(isSaved, 'the active time is saved', 180_000);

  await cluster.kill(cluster.leader);
  await standby.printed(/^ready$/m);
  cluster.leader = 'control-2';
  assert.deepEqual(await log(), all);
  const { projects } = await cluster.api<{ projects: Project[] }>('GET', '/projects');
  const { project } = await cluster.api<{ project: { active_time_seconds: number } }>(
    'GET',
    `/projects/${projects[0]!.id}`,
  );
  assert(project.active_time_seconds >= savedSeconds, `${project.active_time_seconds} of ${savedSeconds} s`);
});
