/**
 * Tests how the proxies of a multi-host cluster reach computes through the agents' gateways. Covers routing, tunnelled
 * connections, TLS that is passed through to Postgres, and cancel requests.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { after, afterEach, before, describe, test } from 'node:test';
import { connect as connectTls } from 'node:tls';
import { promisify } from 'node:util';
import * as neon from '@neondatabase/serverless';
import type { Client, ClientConfig } from 'pg';
import { encodeOpening, type Entered, ticketIdOf } from '../../../src/api/gateway/gateway-protocol.ts';
import { readBytes } from '../../../src/base/net/read-bytes.ts';
import { connectRpc } from '../../../src/base/net/rpc.ts';
import type { Claims } from '../../../src/base/trust/scopes.ts';
import { Autoscaler } from '../../../src/control/scaling/autoscaler.ts';
import { encodeCancelRequest, encodeSslRequest, encodeStartupPacket } from '../../../src/postgres/wire.ts';
import { CONDA_BIN_DIR, noCondaPostgres } from '../../clients/programs.ts';
import { waitUntil } from '../../harness/platform.ts';
import { DOMAIN, GatewayNetwork, HOST } from './gateway-network.ts';

const MAX_CONNECTIONS = 20;

describe('proxies reach computes through the gateways of the agents', () => {
  let network: GatewayNetwork;
  let projectId: string;
  let endpointId: string;

  before(async () => {
    network = await GatewayNetwork.start({ max_connections: String(MAX_CONNECTIONS) });
    const { control } = network.world;
    const { project, branch } = await control.projects.create({});
    projectId = project.id;
    endpointId = control.endpoints.records.ofBranch(branch.id)[0]!.id;
  });
  afterEach(async () => {
    await network.disconnectAll();
    await network.admin.query(`SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'alice'`);
  });
  after(() => network[Symbol.asyncDispose]());

  const named = (id = endpointId): ClientConfig => ({ options: `endpoint=${id}` });
  const ssl = (id = endpointId) => ({ servername: `${id}.${DOMAIN}`, rejectUnauthorized: false });
  const ways = () => ({
    spliced: { ssl: ssl() },
    tunnelled: { ...named(), ssl: { rejectUnauthorized: false } },
    plain: named(),
    pooled: { ssl: ssl(`${endpointId}-pooler`) },
  });
  const value = async (client: Client, sql: string): Promise<unknown> =>
    (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows[0]?.[0];
  const sessionCount = async (): Promise<number> =>
    Number(await value(network.admin, `SELECT count(*) FROM pg_stat_activity WHERE usename = 'alice'`));
  const ended = (client: Client): Promise<unknown> => new Promise((resolve) => client.once('end', () => resolve(true)));

  async function assertAllWaysWork(): Promise<void> {
    for (const { port } of network.proxies) {
      for (const way of Object.values(ways())) {
        const client = await network.connect({ ...way, port });
        assert.equal(await value(client, 'SELECT current_user'), 'alice');
        await client.end();
      }
      const uri = `postgresql://alice:secret@${endpointId}.${DOMAIN}/alice`;
      neon.neonConfig.fetchEndpoint = `http://${HOST}:${port}/sql`;
      assert.deepEqual(await neon.neon(uri).query('SELECT 1 AS one'), [{ one: 1 }]);
      neon.neonConfig.useSecureWebSocket = false;
      neon.neonConfig.wsProxy = (host) => `${HOST}:${port}/v2?address=${host}:5432`;
      const client = new neon.Client(uri);
      await client.connect();
      assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
      await client.end();
    }
  }

  test('every kind of client wakes and reaches the compute through either proxy', assertAllWaysWork);

  test('the proxy ends TLS instead of Postgres if Postgres has an outdated OpenSSL', async () => {
    const own =
      `SELECT concat_ws(' ', ssl, host(inet_client_addr()), inet_client_port()) FROM pg_stat_ssl ` +
      'WHERE pid = pg_backend_pid()';
    const socket = connect({ host: HOST, port: network.proxies[0]!.port, localAddress: '127.0.0.9' });
    await once(socket, 'connect');
    const { localPort } = socket;
    const stream = () => Object.assign(socket, { connect: () => process.nextTick(() => socket.emit('connect')) });
    assert.equal(await value(await network.connect({ ssl: ssl(), stream }), own), `t 127.0.0.9 ${localPort}`);
    network.tlsClients = 'local';
    assert.equal(await value(await network.connect({ ssl: ssl() }), own), 'f');
    network.tlsClients = 'all';
  });

  test('channel binding works for passthrough, tunnelled and pooled TLS', { skip: noCondaPostgres }, async () => {
    const base = `hostaddr=${HOST} port=${network.proxies[1]!.port} user=alice sslmode=require channel_binding=require`;
    for (const way of [
      `host=${endpointId}.${DOMAIN}`,
      `options=endpoint=${endpointId}`,
      `host=${endpointId}-pooler.x`,
    ]) {
      const ask = (password: string) =>
        promisify(execFile)(`${CONDA_BIN_DIR}/psql`, ['-XAtc', 'SELECT 1', `${base} ${way} password=${password}`]);
      assert.equal((await ask('secret')).stdout, '1\n');
      await assert.rejects(ask('wrong'), /password authentication failed/);
    }
  });

  test('large messages pass both ways, even from a client that disconnects at once', async () => {
    const text = 'x'.repeat(4 * 1024 * 1024);
    const owner = await network.connect(named());
    await owner.query('CREATE TABLE said (way text, bytes int)');
    for (const way of ['spliced', 'tunnelled'] as const) {
      const client = await network.connect(ways()[way]);
      assert.equal(await value(client, `SELECT '${text}'`), text);
      const { connection } = client as unknown as { connection: { query(text: string): void; end(): void } };
      connection.query(`INSERT INTO said VALUES ('${way}', length('${text}'))`);
      connection.end();
      const isStored = async () => (await value(owner, `SELECT bytes FROM said WHERE way = '${way}'`)) === text.length;
      await waitUntil(isStored, 'the statement has run');
    }
  });

  test('a cancel request reaches its session through either proxy, with and without TLS', async () => {
    for (const way of Object.values(ways())) {
      const client = await network.connect(way);
      const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
      const secret = Buffer.alloc(4);
      secret.writeInt32BE(secretKey);
      for (const [index, hasTls] of [
        [0, false],
        [1, false],
        [1, true],
      ] as const) {
        const started = once(client, 'notice');
        const query = client.query(`DO $$ BEGIN RAISE NOTICE 'started'; PERFORM pg_sleep(600); END $$`);
        const cancelled = assert.rejects(query, { code: '57014' });
        await started;
        let socket = connect(network.proxies[index]!.port, HOST);
        if (hasTls) {
          socket.write(encodeSslRequest());
          await once(socket, 'data');
          // With TLS, Postgres receives the cancel request, and passes it back to the proxy.
          socket = connectTls({ socket, ...ssl() });
        }
        socket.write(encodeCancelRequest(processID, secret));
        await Promise.all([once(socket.resume(), 'close'), cancelled]);
      }
    }
  });

  test('without the control plane, active endpoints accept clients and wakes wait', async () => {
    const { control } = network.world;
    const { branch } = await control.branches.create(control.projects.get(projectId), {}, [{}]);
    const asleep = control.endpoints.records.ofBranch(branch.id)[0]!.id;
    // Make the gateway hold back new clients, as the control plane does during a suspend. Then simulate a crash of the
    // control plane.
    await network.gateways.hold(endpointId, true);
    network.unlink();
    const waking = network.connect(named(asleep));
    await assertAllWaysWork();
    assert.equal(await value(await network.connect({}), 'SELECT 1'), 1, 'the default branch');
    assert(!network.world.computes.specs.has(asleep));
    await network.link();
    assert.equal(await value(await waking, 'SELECT 1'), 1);
  });

  test('changed allowed_ips, endpoint disabling and default branch apply to the next client', async () => {
    const { control } = network.world;
    const change = async (work: () => unknown): Promise<void> => {
      work();
      await network.gateways.settled();
    };
    const allow = (ips: string[]) =>
      change(() => control.projects.update(projectId, { settings: { allowed_ips: { ips } } }));
    await allow(['203.0.113.5']);
    for (const way of Object.values(ways())) await assert.rejects(network.connect(way), /not among the allowed_ips/);
    await allow([]);
    await change(() => control.endpoints.records.update(projectId, endpointId, { disabled: true }));
    for (const way of Object.values(ways())) await assert.rejects(network.connect(way), /is disabled/);
    await change(() => control.endpoints.records.update(projectId, endpointId, { disabled: false }));
    const other = control.endpoints.records.list(projectId).find(({ id }) => id !== endpointId)!;
    await change(() => control.branches.setDefault(projectId, other.branch_id));
    await network.connect({ ssl: { rejectUnauthorized: false }, enableChannelBinding: true });
    assert.equal(network.logins.at(-1), other.id);
  });

  test('a load-balanced endpoint spreads its clients without the control plane', async () => {
    const { control } = network.world;
    const branch = control.branches.defaultBranch(projectId);
    const options = { type: 'read_only', settings: { pg_settings: { 'strata.replicas': '2-2' } } } as const;
    const endpoint = control.endpoints.records.create(control.projects.get(projectId), branch, options);
    await new Autoscaler(control.context, control.endpoints).poll();
    const reached = async (): Promise<Set<string>> => {
      // Altering the role makes the gateways read its login credentials again.
      await network.admin.query('ALTER ROLE alice LOGIN');
      network.logins.length = 0;
      for (let count = 0; count < 2; count++) {
        await network.connect({ ...named(endpoint.id), ssl: { rejectUnauthorized: false } });
      }
      return new Set(network.logins);
    };
    const computes = await reached();
    assert.equal(computes.size, 2);
    await network.gateways.settled();
    network.unlink();
    assert.deepEqual(await reached(), computes);
    await network.link();
  });

  test('a client that arrives during a suspend waits, and gets the next compute', async () => {
    const { control, computes } = network.world;
    const [deciding, decided] = [Promise.withResolvers<void>(), Promise.withResolvers<boolean>()];
    const suspended = control.endpoints.lifecycle.suspendIf(endpointId, () => (deciding.resolve(), decided.promise));
    await deciding.promise;
    const wake = control.wake.bind(control);
    control.wake = (request, signal) => (decided.resolve(true), wake(request, signal));
    await network.connect(named());
    control.wake = wake;
    assert.equal(await suspended, true);
    assert.deepEqual(computes.calls.slice(-2), [`suspend ${endpointId}`, `start ${endpointId}`]);
  });

  test("two proxies' pools share one connection limit, and do not block DROP DATABASE", async () => {
    const clients: Client[] = [];
    for (const { port } of network.proxies) {
      for (let count = 0; count < 9; count++) clients.push(await network.connect({ ...ways().pooled, port }));
    }
    const isShared = async (): Promise<boolean> => {
      await Promise.all(clients.map((client) => client.query('SELECT pg_sleep(0.15)')));
      return (await sessionCount()) === MAX_CONNECTIONS * 0.6;
    };
    await waitUntil(isShared, 'each pool has half of the share');
    await network.admin.query('CREATE DATABASE dropped OWNER alice');
    await value(await network.connect({ ...ways().pooled, database: 'dropped' }), 'SELECT 1');
    await network.admin.query('DROP DATABASE dropped');
  });

  for (const cause of ['moves', 'has an unresponsive host'] as const) {
    test(`when an endpoint ${cause}, only its idle pooled clients stay connected`, async () => {
      const { spliced, tunnelled, pooled } = ways();
      const cut = [ended(await network.connect(spliced)), ended(await network.connect(tunnelled))];
      const idle = await network.connect(pooled);
      await idle.query(`SET work_mem = '7MB'`);
      const { cable } = network.agents.find(({ name }) => name === network.placement)!;
      if (cause === 'moves') {
        network.placement = 'agent-2';
        network.world.metadata.update('endpoints', endpointId, { started_at: 1 });
      } else {
        cable.mode = 'silent';
      }
      await Promise.all(cut);
      await waitUntil(async () => (await sessionCount()) === 0, 'Postgres has lost the sessions');
      cable.mode = 'open';
      assert.equal(await value(idle, 'SHOW work_mem'), '7MB');
    });
  }

  async function callGateway(claims: Claims, index = 1) {
    const token = { token: await network.issuer.token(claims), roots: network.issuer.trust.roots };
    const connection = await connectRpc({
      host: HOST,
      port: network.agents[index]!.door.rpcPort,
      token,
      role: 'agent',
    });
    const enter = async (): Promise<Buffer> => {
      const { result } = await connection.call('enter', { endpointId, clientAddress: HOST });
      return Buffer.from((result as Entered).ticket, 'hex');
    };
    return { enter, [Symbol.dispose]: () => connection.close() };
  }

  function knock(...bytes: readonly Buffer[]): Socket {
    const socket = connect(network.agents[1]!.door.port, HOST).on('error', () => {});
    socket.write(Buffer.concat(bytes));
    return socket;
  }

  test('a gateway rejects a token meant for another service, and an endpoint that has moved', async () => {
    for (const claims of [{ scope: 'proxy' }, { scope: 'agent' }, { scope: 'door', node: 'agent-1' }] as const) {
      using gateway = await callGateway(claims);
      await assert.rejects(gateway.enter(), { code: 'forbidden' });
    }
    using former = await callGateway({ scope: 'door', node: 'agent-1' }, 0);
    await assert.rejects(former.enter(), { code: 'unavailable' });
  });

  test("a gateway ticket is single-use, and allows no login as Strata's admin role", async () => {
    using gateway = await callGateway({ scope: 'door', node: 'agent-2' });
    const startup = encodeStartupPacket(new Map([['user', 'alice']]));
    const firstAnswer = async (ticket: Buffer, ...said: readonly Buffer[]): Promise<string | undefined> => {
      const socket = knock(encodeOpening('tunnel', ticketIdOf(ticket)));
      const tunnel = connectTls({ socket, rejectUnauthorized: false }).on('error', () => {});
      tunnel.write(Buffer.concat(said));
      return (await readBytes(tunnel, 1).finally(() => tunnel.destroy()))?.toString();
    };
    let ticket = await gateway.enter();
    assert.equal(await firstAnswer(ticket, ticket, startup), 'R');
    assert.equal(await firstAnswer(ticket, ticket, startup), undefined);
    assert.equal(await firstAnswer(await gateway.enter(), ticket, startup), undefined, 'the ID alone is not enough');
    ticket = await gateway.enter();
    assert.equal(await firstAnswer(ticket, ticket, encodeSslRequest(), startup), undefined);
    const header = Buffer.of(0, 1, 0, startup.length);
    assert.equal(
      await readBytes(knock(encodeOpening('splice', ticketIdOf(await gateway.enter())), header, startup), 1),
      undefined,
    );
    for (const way of [named(), { ...named(), ssl: { rejectUnauthorized: false } }]) {
      await assert.rejects(network.connect({ ...way, user: 'strata_admin' }), /reserved for the platform/);
    }
  });

  test('a gateway drops connections without a ticket, and keeps serving other clients', async () => {
    assert.equal(await readBytes(knock(Buffer.alloc(1024 * 1024, 1)), 1), undefined);
    const { port } = network.agents[1]!.door;
    const silent = Array.from({ length: 520 }, () => connect({ host: HOST, port, localAddress: '127.0.0.9' }));
    await Promise.any(
      silent.map((socket) =>
        readBytes(
          socket.on('error', () => {}),
          1,
        ),
      ),
    );
    assert.equal(await value(await network.connect(named()), 'SELECT 1'), 1);
    for (const socket of silent) socket.destroy();
  });

  test('a connection string has the endpoint ID in its host name and in its options', () => {
    const { control } = network.world;
    const endpoint = control.endpoints.records.get(projectId, endpointId);
    const { name, login_role: role } = control.catalog.databases(endpoint.branch_id)[0]!;
    const { hostname, search } = new URL(control.connectionUri(endpoint, role, name, { isPooled: true }));
    assert.equal(hostname, `${endpointId}-pooler.${DOMAIN}`);
    assert.equal(search, `?options=endpoint%3D${endpointId}-pooler&sslmode=require`);
  });
});
