/** Tests every kind of client through two proxies of a real cluster. connect/gateways.test.ts is the quick version. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { connect } from 'node:net';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { after, afterEach, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import * as neon from '@neondatabase/serverless';
import { Client } from 'pg';
import { WebSocket } from 'ws';
import { DEFAULT_PORTS } from '../../../src/api/cluster-options.ts';
import { openClientAuthority } from '../../../src/orchestration/host/client-authority.ts';
import { encodeCancelRequest } from '../../../src/postgres/wire.ts';
import { CONDA_BIN_DIR, noCondaPostgres, noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';

const DOMAIN = 'db.example';
const port = DEFAULT_PORTS.proxy;

interface CreatedProject {
  readonly project: { readonly id: string };
  readonly branch: { readonly id: string };
  readonly connection_uris: readonly { readonly connection_uri: string }[];
}

void describe('clients connect through any cluster proxy', slowIf(!hasNamespaces, noMinio || noCondaPostgres), () => {
  let cluster: TestCluster;
  let created: CreatedProject;
  let url: URL;
  let endpointId: string;
  let proxies: string[];
  let caFile: string;

  before(async () => {
    // Use conda-forge's Postgres, which has a current OpenSSL. The proxies then pass TLS connections through to
    // Postgres instead of terminating them.
    process.env['STRATA_PG_BIN_DIR'] = CONDA_BIN_DIR;
    cluster = await TestCluster.start({ agents: 2, proxies: 2, initArgs: ['--domain', DOMAIN] });
    created = await cluster.api<CreatedProject>('POST', '/projects', { project: { pg_version: 18 } });
    url = new URL(created.connection_uris[0]!.connection_uri);
    endpointId = url.hostname.split('.')[0]!;
    proxies = ['proxy-1', 'proxy-2'].map((name) => cluster.hosts.get(name).address);
    caFile = join(cluster.hosts.get('control').realDataDir, 'client-ca.pem');
    writeFileSync(caFile, cluster.clientCa);
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  /**
   * Runs psql with certificate verification and channel binding. `name` replaces the endpoint in the connection string.
   */
  async function psql(proxy: string, sql: string, name = endpointId, more = ''): Promise<string> {
    const secured = `hostaddr=${proxy}&sslmode=verify-full&sslrootcert=${caFile}&channel_binding=require`;
    const uri = `${url.href.replaceAll(endpointId, name)}&${secured}${more}`;
    return (await promisify(execFile)(`${CONDA_BIN_DIR}/psql`, ['-XAtqc', sql, uri])).stdout.trim();
  }

  async function assertAllWaysWork(): Promise<void> {
    const hasTls = 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()';
    const tls = { ca: cluster.clientCa, servername: `api.${DOMAIN}` };
    for (const host of proxies) {
      assert.equal(await psql(host, hasTls), 't');
      assert.equal(await psql(host, hasTls, endpointId, `&host=${host}`), 'f');
      assert.equal(await psql(host, hasTls, `${endpointId}-pooler`), 'f');
      const headers = { 'neon-connection-string': url.href };
      const sent = request({ host, port, ...tls, path: '/sql', method: 'POST', headers, agent: false });
      const [response] = (await once(sent.end('{"query": "SELECT 1 AS one"}'), 'response')) as [IncomingMessage];
      assert.partialDeepStrictEqual(await json(response), { rows: [{ one: 1 }] });
      neon.neonConfig.wsProxy = (name) => `${host}:${port}/v2?address=${name}:${port}`;
      neon.neonConfig.webSocketConstructor = class extends WebSocket {
        constructor(address: string) {
          super(address, tls);
        }
      };
      const client = new neon.Client(url.href);
      await client.connect();
      assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
      await client.end();
    }
  }

  async function assertCancelsThroughOtherProxy(): Promise<void> {
    const login = { user: url.username, password: url.password, database: url.pathname.slice(1) };
    for (const name of [endpointId, `${endpointId}-pooler`, 'tunnelled']) {
      const ssl = { ca: cluster.clientCa, servername: `${name}.${DOMAIN}` };
      const client = new Client({ host: proxies[0], port, ...login, ssl, options: `endpoint=${endpointId}` });
      await client.connect();
      const started = once(client, 'notice');
      const query = client.query(`DO $$ BEGIN RAISE NOTICE 'started'; PERFORM pg_sleep(60); END $$`);
      const cancelled = assert.rejects(query, { code: '57014' });
      await started;
      const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
      const secret = Buffer.alloc(4);
      secret.writeInt32BE(secretKey);
      connect(port, proxies[1]).end(encodeCancelRequest(processID, secret));
      await cancelled;
      await client.end();
    }
  }

  test('direct, pooled, HTTP and WebSocket clients connect through either proxy', assertAllWaysWork);

  test('a cancel request works when sent to a proxy that does not have the session', assertCancelsThroughOtherProxy);

  test('point-in-time connections work when Postgres, not the proxy, terminates TLS', async () => {
    await psql(proxies[0]!, 'CREATE TABLE items AS SELECT 1 AS id');
    const lsn = await psql(proxies[0]!, 'SELECT pg_current_wal_lsn()');
    await psql(proxies[0]!, 'INSERT INTO items VALUES (2)');
    assert.equal(await psql(proxies[1]!, 'SELECT max(id) FROM items', endpointId, `&options=neon_lsn:${lsn}`), '1');
  });

  test('a change of allowed_ips applies to the next connection', async () => {
    const allow = (ips: readonly string[]) =>
      cluster.api('PATCH', `/projects/${created.project.id}`, { project: { settings: { allowed_ips: { ips } } } });
    await allow(['203.0.113.5']);
    await assert.rejects(psql(proxies[1]!, 'SELECT 1'), /not among the allowed_ips/);
    await allow([]);
    assert.equal(await psql(proxies[1]!, 'SELECT 1'), '1');
  });

  test('/readyz fails while a proxy drains, and succeeds once a safekeeper has caught up', async () => {
    const env = { STRATA_HEALTH_PORT: '55490', STRATA_DRAIN_TIMEOUT: '600' };
    const status = async (name: string, path = '/readyz') =>
      (await fetch(`http://${cluster.hosts.get(name).address}:55490${path}`)).status;
    await cluster.start('proxy-3', env);
    assert.equal(await status('proxy-3'), 200);
    const host = cluster.hosts.get('proxy-3').address;
    const client = await cluster.connect(`${url.href.replace(url.hostname, host)}&options=endpoint%3D${endpointId}`);
    const stopped = cluster.stop('proxy-3');
    await client.query('SELECT pg_sleep(6)');
    assert.deepEqual([await status('proxy-3'), await status('proxy-3', '/livez')], [503, 200]);
    await client.end();
    assert.equal(await stopped, 0);

    await cluster.stop('safekeeper-3');
    await psql(proxies[0]!, 'CREATE TABLE missed ()');
    await cluster.stop('safekeeper-2');
    await cluster.start('safekeeper-3', env);
    assert.equal(await status('safekeeper-3'), 503);
    await cluster.start('safekeeper-2');
    await waitUntil(async () => (await status('safekeeper-3')) === 200, 'the safekeeper is ready');
  });

  test('clients can connect, cancel and write through a replica while the control plane is down', async () => {
    const settings = { pg_settings: { 'strata.forward_writes': 'on' } };
    const body = { endpoint: { branch_id: created.branch.id, type: 'read_only', settings } };
    const path = `/projects/${created.project.id}/endpoints`;
    const { endpoint } = await cluster.api<{ endpoint: { id: string } }>('POST', path, body);
    assert.equal(await psql(proxies[0]!, 'SELECT pg_is_in_recovery()', endpoint.id), 't');
    await cluster.kill('control');
    await assertAllWaysWork();
    await assertCancelsThroughOtherProxy();
    assert.equal(await psql(proxies[1]!, 'INSERT INTO items VALUES (3) RETURNING id', `${endpoint.id}-pooler`), '3');
    await cluster.start('control');
  });

  test("proxies present the operator's certificate, and terminate TLS themselves", async () => {
    const { dataDir, realDataDir } = cluster.hosts.get('control');
    const authority = await openClientAuthority(join(realDataDir, 'operator'));
    const { cert, key } = await authority.issue([`*.${DOMAIN}`]);
    writeFileSync(join(realDataDir, 'own.pem'), cert);
    writeFileSync(join(realDataDir, 'own.key'), key, { mode: 0o600 });
    await cluster.stop('control');
    await cluster.start('control', {
      STRATA_TLS_CERT: join(dataDir, 'own.pem'),
      STRATA_TLS_KEY: join(dataDir, 'own.key'),
    });
    caFile = join(realDataDir, 'operator/cert.pem');
    const endsInProxy = async () =>
      (await psql(proxies[0]!, 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()').catch(String)) === 'f';
    await waitUntil(endsInProxy, 'the proxy has the certificate');
  });
});
