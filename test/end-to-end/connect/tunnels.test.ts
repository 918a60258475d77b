/**
 * Tests the TLS tunnels from a cluster's proxy to a compute. Either the backend decrypts a tunnel, or the agent does
 * and relays it. Both must enforce the same rules, and look the same to clients.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { type ConnectionOptions, connect as connectTls, createServer, type TlsOptions, type TLSSocket } from 'node:tls';
import { Client, type ClientConfig } from 'pg';
import { encodeOpening, ticketIdOf } from '../../../src/api/gateway/gateway-protocol.ts';
import { buildNativeLibrary } from '../../../src/base/native-library.ts';
import { readBytes } from '../../../src/base/net/read-bytes.ts';
import { CertificateAuthority, makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { certifiedName } from '../../../src/base/trust/credentials.ts';
import { Identity } from '../../../src/base/trust/identity.ts';
import { ADMIN_ROLE } from '../../../src/compute/process/settings.ts';
import { buildShim } from '../../../src/compute/shim/build.ts';
import { LeaseFiles } from '../../../src/compute/wal/lease-files.ts';
import { encodeCancelRequest, encodeSslRequest, encodeStartupPacket } from '../../../src/postgres/wire.ts';
import { POOL_MARKER } from '../../../src/proxy/pool/session/channel.ts';
import { GatewayClient } from '../../../src/proxy/remote/gateway-client.ts';
import { CONDA_BIN_DIR, noCondaPostgres } from '../../clients/programs.ts';
import { waitUntil } from '../../harness/platform.ts';
import {
  connectTo,
  initCluster,
  makeColdCluster,
  pagesOfCluster,
  shimEnvironment,
  startCluster,
  TEST_TOKEN,
} from '../../harness/shim-cluster.ts';
import { TestPageServer } from '../../harness/shim-page-server.ts';
import { DEFAULT_BUILD, GatewayNetwork, HOST, type PostgresBuild } from './gateway-network.ts';

const AGENT = 'agent-1';
const STARTUP = encodeStartupPacket(new Map([['user', 'alice']]));
const AUTHENTICATION_REQUEST = 'R';

describe('tunnels to the default Postgres build', () => testTunnels(DEFAULT_BUILD));
describe('tunnels to a Postgres with OpenSSL 3', { skip: noCondaPostgres }, () =>
  testTunnels({ version: 18, binDir: CONDA_BIN_DIR }),
);

function testTunnels(build: PostgresBuild): void {
  let network: GatewayNetwork;
  let endpointId: string;
  let identity: Identity;
  const gateways: GatewayClient[] = [];

  before(async () => {
    network = await GatewayNetwork.start({}, build);
    const { control } = network.world;
    endpointId = control.endpoints.records.ofBranch((await control.projects.create({})).branch.id)[0]!.id;
    identity = new Identity(await network.issuer.credentials('proxy', 'proxy-3'));
    await network.connect(direct()); // wakes the endpoint
  });
  afterEach(async () => {
    for (const gateway of gateways.splice(0)) gateway.close();
    await network.disconnectAll();
    await network.admin.query(`SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'alice'`);
  });
  after(() => network[Symbol.asyncDispose]());

  const direct = (): ClientConfig => ({ options: `endpoint=${endpointId}`, ssl: { rejectUnauthorized: false } });
  const pooled = (): ClientConfig => ({ ...direct(), options: `endpoint=${endpointId}-pooler` });
  const row = async (client: Client, text: string) =>
    (await client.query<unknown[]>({ text, rowMode: 'array' })).rows[0];
  const hasNoSessions = async (): Promise<boolean> =>
    (await network.admin.query(`SELECT FROM pg_stat_activity WHERE usename = 'alice'`)).rowCount === 0;

  /** Gets a ticket as a proxy does, and connects to the gateway with it. TLS has not begun on the returned socket. */
  async function dial(): Promise<{ gateway: GatewayClient; socket: Socket; ticket: Buffer }> {
    const { port, rpcPort } = network.agents[0]!.door;
    const token = await network.issuer.token({ scope: 'door', node: AGENT });
    const gateway = new GatewayClient({ name: AGENT, host: HOST, port, rpcPort, token }, identity, () => {});
    gateways.push(gateway);
    const ticket = Buffer.from((await gateway.enter(endpointId, HOST)).ticket, 'hex');
    const socket = connect({ host: HOST, port, noDelay: true }).on('error', () => {});
    await new Promise((resolve) => socket.write(encodeOpening('tunnel', ticketIdOf(ticket)), resolve));
    return { gateway, socket, ticket };
  }

  async function openTunnel(): Promise<{ gateway: GatewayClient; tunnel: TLSSocket; ticket: Buffer }> {
    const { gateway, socket, ticket } = await dial();
    const tunnel = gateway.secure(socket, ticket).on('error', () => {}) as TLSSocket;
    await once(tunnel, 'secureConnect');
    return { gateway, tunnel, ticket };
  }

  /** Sends each part in its own TLS record. Returns the type of the first response, or undefined if there is none. */
  async function responseTo(tunnel: Socket, ...parts: readonly Buffer[]): Promise<string | undefined> {
    for (const part of parts) await new Promise((resolve) => tunnel.write(part, resolve));
    return (await readBytes(tunnel, 1))?.toString();
  }

  /** Only the agent has a certificate to present. */
  async function decryptingProcess(): Promise<string> {
    const { tunnel, ticket } = await openTunnel();
    const decrypter = tunnel.getPeerX509Certificate() === undefined ? 'backend' : 'agent';
    assert.equal(await responseTo(tunnel, ticket, STARTUP), AUTHENTICATION_REQUEST);
    return decrypter;
  }

  for (const [decrypter, tlsClients] of [
    ['agent', 'local'],
    ['backend', 'all'],
  ] as const) {
    describe(`a tunnel that the ${decrypter} decrypts`, () => {
      before(() => void (network.tlsClients = tlsClients));

      test('appears to Postgres as a connection on its Unix socket', async () => {
        assert.equal(await decryptingProcess(), decrypter);
        const query = `SELECT ssl, client_port, inet_client_addr(), inet_server_addr(),
                              current_setting('tcp_keepalives_idle')
                         FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE pid = pg_backend_pid()`;
        for (const way of [direct(), pooled(), { ...direct(), ssl: false }]) {
          assert.deepEqual(await row(await network.connect(way), query), [false, -1, null, null, '0']);
        }
        await assert.rejects(network.connect({ ...direct(), password: 'wrong' }), { code: '28P01' });
      });

      test('must begin with its ticket and a startup message, which may arrive in pieces', async () => {
        const whole = await openTunnel();
        const bytes = Array.from(Buffer.concat([whole.ticket, POOL_MARKER, STARTUP]), (byte) => Buffer.of(byte));
        assert.equal(await responseTo(whole.tunnel, ...bytes), AUTHENTICATION_REQUEST);
        assert.equal(await responseTo((await openTunnel()).tunnel, whole.ticket, STARTUP), undefined);
        const lengthOf = (length: number): Buffer => Buffer.of(0, 0, length >> 8, length & 0xff, 0, 3, 0, 0);
        const cancel = encodeCancelRequest(1, randomBytes(4));
        const twoMarkers = Buffer.concat([POOL_MARKER, POOL_MARKER]);
        for (const first of [encodeSslRequest(), cancel, twoMarkers, lengthOf(7), lengthOf(10_005)]) {
          const { tunnel, ticket } = await openTunnel();
          assert.equal(await responseTo(tunnel, Buffer.concat([ticket, first, STARTUP])), undefined);
        }
      });

      test("rejects the platform's role before Postgres asks for a password", async () => {
        const admin = encodeStartupPacket(new Map([['user', ADMIN_ROLE]]));
        // Postgres uses the last of two `user` parameters.
        const twoUsers = encodeStartupPacket(new Map(Object.entries({ user: 'alice', xxxx: ADMIN_ROLE })));
        twoUsers.write('user', twoUsers.indexOf('xxxx'));
        for (const packet of [admin, Buffer.concat([POOL_MARKER, admin]), twoUsers]) {
          const { tunnel, ticket } = await openTunnel();
          assert.equal(await responseTo(tunnel, ticket, packet), 'E');
          const fields = await readBytes(tunnel, (await readBytes(tunnel, 4))!.readUInt32BE() - 4);
          assert.match(String(fields), /C28000.Mrole "strata_admin" is reserved for the platform/);
          assert.equal(await readBytes(tunnel, 1), undefined);
        }
      });

      test("is closed by the agent when its proxy's RPC connection ends", async () => {
        const { gateway, tunnel, ticket } = await openTunnel();
        tunnel.write(ticket);
        const stream = () => Object.assign(tunnel, { connect: () => process.nextTick(() => tunnel.emit('connect')) });
        const client = new Client({ user: 'alice', password: 'secret', stream }).on('error', () => {});
        await client.connect();
        assert.equal(await hasNoSessions(), false);
        gateway.close();
        await waitUntil(hasNoSessions, 'the backend has exited');
      });

      test('carries large messages in both directions, and the last error of a terminated backend', async () => {
        const text = randomBytes(4 * 1024 * 1024).toString('hex');
        for (const way of [direct(), pooled()]) {
          const client = await network.connect(way);
          assert.ok((await row(client, `SELECT '${text}'`))![0] === text);
          await assert.rejects(client.query('SELECT pg_terminate_backend(pg_backend_pid())'), { code: '57P01' });
        }
      });

      test("carries a backend's question to the pool about prepared statements", async () => {
        const client = await network.connect(pooled());
        await client.query({ name: 'one', text: 'SELECT 1' });
        assert.deepEqual(await row(client, 'SELECT name FROM pg_prepared_statements'), ['one']);
      });

      test('ends a query that keeps sending to a client that has disconnected', async () => {
        const client = await network.connect(direct());
        const endless = `DO $$ BEGIN LOOP RAISE NOTICE 'running'; PERFORM pg_sleep(0.01); END LOOP; END $$`;
        const failed = assert.rejects(client.query(endless));
        await once(client, 'notice');
        client.connection.stream.destroy();
        await failed;
        await waitUntil(hasNoSessions, 'the backend has exited');
      });

      test("passes on Postgres' rejection of a physical replication client", async () => {
        const replication = { ...direct(), replication: 'true' };
        await assert.rejects(network.connect(replication), /no pg_hba.conf entry for replication.*\[local\]/);
      });
    });
  }

  test("a proxy that offers no pre-shared key gets the agent's certificate", async () => {
    const { socket, ticket } = await dial();
    const tunnel = connectTls({ socket, ca: identity.roots, servername: certifiedName('agent', AGENT) });
    assert.equal(await responseTo(tunnel.on('error', assert.ifError), ticket, STARTUP), AUTHENTICATION_REQUEST);
    tunnel.destroy();
  });

  test("a backend completes no TLS handshake with a peer that knows only the ticket's ID", async () => {
    const offers = (id: string): ConnectionOptions[] => [
      { pskCallback: () => ({ identity: id, psk: Buffer.from(id, 'hex') }) },
      { ALPNProtocols: [id] },
      { ALPNProtocols: [id], maxVersion: 'TLSv1.2' },
    ];
    for (const index of offers('').keys()) {
      const { socket, ticket } = await dial();
      const tunnel = connectTls({ socket, rejectUnauthorized: false, ...offers(ticketIdOf(ticket))[index] });
      await assert.rejects(once(tunnel, 'secureConnect'), /alert/);
    }
  });

  test("a proxy sends nothing to a server that has neither the agent's certificate nor the ticket", async () => {
    const { gateway, ticket } = await dial();
    const certificateOf = async (role: 'agent' | 'pageserver', node: string) =>
      (await network.issuer.credentials(role, node)).certificate!;
    const stranger = await CertificateAuthority.of(await makeRoot('stranger'));
    const withKey = (key: Buffer): TlsOptions => ({ ciphers: 'TLS_AES_128_GCM_SHA256', pskCallback: () => key });
    for (const [options, isAccepted] of [
      [await certificateOf('agent', AGENT), true],
      [withKey(ticket), true],
      [await certificateOf('agent', 'agent-2'), false],
      [await certificateOf('pageserver', AGENT), false],
      [await stranger.issue([certifiedName('agent', AGENT)]), false],
      [withKey(randomBytes(ticket.length)), false],
    ] as const) {
      const received = Promise.withResolvers<Buffer | undefined>();
      const server = createServer(options, (peer) =>
        received.resolve(
          readBytes(
            peer.on('error', () => {}),
            1,
          ),
        ),
      );
      server.on('tlsClientError', () => received.resolve(undefined));
      await once(server.listen(0, HOST), 'listening');
      const socket = connect((server.address() as AddressInfo).port, HOST);
      await once(socket, 'connect');
      const tunnel = gateway.secure(socket, ticket).on('error', () => {});
      tunnel.write(ticket);
      const byte = await received.promise;
      tunnel.destroy();
      server.close();
      assert.equal(byte !== undefined, isAccepted);
    }
  });

  test(
    'a primary without a lease sends nothing through a tunnel that its backend decrypts',
    { skip: build !== DEFAULT_BUILD && 'only on the default build' },
    async () => {
      // Only a Postgres that fetches its pages enforces a lease, so the gateway is given a second server.
      const root = mkdtempSync(join(tmpdir(), 'strata-tunnel-'));
      chmodSync(root, 0o755);
      await using cleanup = new AsyncDisposableStack();
      cleanup.defer(() => rmSync(root, { recursive: true, force: true, maxRetries: 20 }));
      const full = initCluster(root);
      const pages = new TestPageServer(pagesOfCluster(full), { token: TEST_TOKEN });
      await pages.start();
      cleanup.defer(() => pages.stop());
      const cold = makeColdCluster(full, join(root, 'cold'));
      const lease = new LeaseFiles(join(root, 'leases')).create('a'.repeat(32));
      lease.hold(1, Number(process.hrtime.bigint() / 1_000_000n) + 600_000);
      const env = shimEnvironment({ ...cold, shim: await buildShim(root), port: pages.port });
      const primary = await startCluster(cold, { ...env, STRATA_LEASE: lease.path });
      cleanup.defer(() => primary.kill());
      const admin = await connectTo(cold);
      await admin.query('CREATE ROLE alice LOGIN').finally(() => admin.end());
      const { socketPath } = network;
      cleanup.defer(() => void (network.socketPath = socketPath));
      network.socketPath = join(cold.dataDir, '.s.PGSQL.5432');

      assert.equal(await decryptingProcess(), 'backend');
      const client = await network.connect({ ...direct(), ssl: false, database: 'postgres' });
      assert.deepEqual(await row(client, 'SELECT 1'), [1]);
      lease.revoke();
      await assert.rejects(client.query('SELECT 1'), /Connection terminated unexpectedly/);
    },
  );

  test("the agent relays a tunnel if Postgres' OpenSSL lacks the tunnel's cipher suite", async () => {
    const { socketDir } = network.postgres;
    const directory = join(socketDir, 'no-suite');
    mkdirSync(directory);
    const source = '__attribute__((visibility("default"))) int SSL_CTX_set_ciphersuites(void) { return 0; }\n';
    writeFileSync(join(directory, 'no-suite.c'), source);
    const sources = { title: 'a test library', prefix: 'no-suite-', directory, flags: [] };
    const libraries = [await buildShim(socketDir), await buildNativeLibrary(sources, socketDir)];
    await network.postgres.stop();
    await network.postgres.start({}, { LD_PRELOAD: libraries.join(' ') });
    network.admin = await network.postgres.connect();
    assert.equal(await decryptingProcess(), 'agent');
    assert.deepEqual(await row(await network.connect({ ...direct(), ssl: false }), 'SELECT 1'), [1]);
  });
}
