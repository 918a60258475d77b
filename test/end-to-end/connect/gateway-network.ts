/**
 * Runs two proxies, the gateways of two agents and the control plane in one process, connected by TLS. Storage is fake.
 * One plain Postgres with the shim stands in for every compute, so both agents see the same backend process IDs.
 */
import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { Client, type ClientConfig } from 'pg';
import { type Gateway, openGateway } from '../../../src/agent/gateway/gateway.ts';
import type { TlsClients } from '../../../src/api/wake.ts';
import { createLog } from '../../../src/base/log.ts';
import { allow, connectRpc, type RpcContext, type RpcMethod, serveRpc } from '../../../src/base/net/rpc.ts';
import type { RpcConnection } from '../../../src/base/net/rpc-connection.ts';
import { Cleanup } from '../../../src/base/process/cleanup.ts';
import { CertificateAuthority, makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { Identity } from '../../../src/base/trust/identity.ts';
import { Issuer } from '../../../src/base/trust/issuer.ts';
import { readRoleLogin } from '../../../src/compute/admin/admin.ts';
import { buildShim } from '../../../src/compute/shim/build.ts';
import { Gateways } from '../../../src/control/gateways/gateways.ts';
import { loadNativeSockets } from '../../../src/proxy/native/native.ts';
import { type ClusterProxy, startClusterProxy } from '../../../src/proxy/remote/start.ts';
import { CutProxy } from '../../harness/cut-proxy.ts';
import { World } from '../../harness/fake-world.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

export const HOST = '127.0.0.1';
export const DOMAIN = 'db.example';
const HBA = 'local all postgres trust\nlocal all all scram-sha-256\nhost all all all scram-sha-256\n';
const log = createLog({ name: 'test', level: 'warn' });

export interface PostgresBuild {
  readonly version: number;
  /** Undefined selects the build from npm. */
  readonly binDir: string | undefined;
}

export const DEFAULT_BUILD: PostgresBuild = {
  version: Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17),
  binDir: process.env['STRATA_TEST_PG_BIN_DIR'],
};

export interface TestAgent {
  readonly name: string;
  readonly door: Gateway;
  /** A relay that carries the proxies' calls to this agent, and that tests can cut. */
  readonly cable: CutProxy;
}

export class GatewayNetwork implements AsyncDisposable {
  readonly world = new World({ hasEndpointAddresses: false, hasEndpointNames: true, domain: DOMAIN });
  readonly postgres: VanillaPostgres;
  readonly agents: TestAgent[] = [];
  readonly proxies: ClusterProxy[] = [];
  /** The endpoint ID of each lookup of a Postgres role's login credentials that a gateway has made, in order. */
  readonly logins: string[] = [];
  /** The name of the agent on which the fake control plane places every compute. */
  placement = 'agent-1';
  tlsClients: TlsClients = 'all';
  /** The Unix socket of the Postgres that stands in for every compute. */
  socketPath: string;
  admin!: Client;
  issuer!: Issuer;
  gateways!: Gateways;
  readonly #cleanup = new Cleanup();
  readonly #links: RpcConnection[] = [];
  readonly #clients: Client[] = [];
  #controlPort = 0;

  private constructor(postgres: VanillaPostgres) {
    this.postgres = postgres;
    this.socketPath = join(postgres.socketDir, '.s.PGSQL.5432');
  }

  /**
   * Starts Postgres, the control plane, two agents and two proxies. Postgres has the role and database `alice`, with
   * the password `secret`.
   */
  static async start(
    settings: Readonly<Record<string, string>> = {},
    { version, binDir }: PostgresBuild = DEFAULT_BUILD,
  ): Promise<GatewayNetwork> {
    const network = new GatewayNetwork(new VanillaPostgres(version, undefined, binDir));
    const certificates = await CertificateAuthority.of(await makeRoot('clients'));
    await network.#startPostgres(certificates, settings);
    await network.#startControl(certificates);
    for (const name of ['agent-1', 'agent-2']) await network.#startAgent(name);
    for (const name of ['proxy-1', 'proxy-2']) await network.#startProxy(name);
    await network.link();
    return network;
  }

  /** Connects every proxy and agent to the control plane. */
  async link(): Promise<void> {
    const join = async (scope: 'agent' | 'proxy', methods: Readonly<Record<string, RpcMethod>>, params: object) => {
      const token = { token: await this.issuer.token({ scope }), roots: this.issuer.trust.roots };
      const link = await connectRpc({ host: HOST, port: this.#controlPort, token, role: 'control', methods });
      this.#links.push(link);
      await link.call('join', { host: HOST, ...params });
      return link;
    };
    for (const { name, door: gateway, cable } of this.agents) {
      await join('agent', gateway.methods, { name, port: gateway.port, rpcPort: cable.address.port });
    }
    for (const [index, proxy] of this.proxies.entries()) {
      proxy.linked(await join('proxy', proxy.methods, { name: `proxy-${index + 1}`, rpcPort: proxy.rpcPort }));
    }
    await this.gateways.settled();
    // Wait for the route updates caused by the proxies and agents connecting to the control plane.
    await this.gateways.settled();
  }

  /** Simulates a crash and restart of the control plane, which is then connected to no proxy or agent. */
  unlink(): void {
    this.gateways.close();
    for (const link of this.#links.splice(0)) link.close();
    this.gateways = this.#newGateways();
  }

  /** Connects as `alice`, through the first proxy unless `port` is given. */
  async connect(config: ClientConfig): Promise<Client> {
    const login = { user: 'alice', password: 'secret', database: 'alice' };
    const client = new Client({ host: HOST, port: this.proxies[0]!.port, ...login, ...config });
    client.on('error', () => {});
    await client.connect();
    this.#clients.push(client);
    return client;
  }

  async disconnectAll(): Promise<void> {
    await Promise.all(this.#clients.splice(0).map((client) => client.end()));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.gateways.close();
    await this.#cleanup.run();
    await this.world[Symbol.asyncDispose]();
    await this.postgres[Symbol.asyncDispose]();
  }

  #newGateways!: () => Gateways;

  async #startPostgres(authority: CertificateAuthority, settings: Readonly<Record<string, string>>): Promise<void> {
    const { postgres } = this;
    await postgres.initdb();
    const { cert, key } = await authority.issue([`*.${DOMAIN}`]);
    for (const [name, text] of Object.entries({ 'pg_hba.conf': HBA, 'server.crt': cert, 'server.key': key })) {
      postgres.write(name, text);
    }
    await postgres.start({ ssl: 'on', ...settings }, { LD_PRELOAD: await buildShim(postgres.socketDir) });
    this.admin = await postgres.connect();
    await this.admin.query(`CREATE ROLE alice LOGIN CREATEDB PASSWORD 'secret'`);
    await this.admin.query('CREATE DATABASE alice OWNER alice');
  }

  async #startControl(authority: CertificateAuthority): Promise<void> {
    const { control, computes } = this.world;
    const issuer = new Issuer({
      secret: randomBytes(32),
      authority: await CertificateAuthority.of(await makeRoot('roles')),
    });
    this.issuer = issuer;
    this.#newGateways = () =>
      (control.endpoints.lifecycle.gateways = new Gateways(control.context, control, {
        agentOf: (endpointId) => (computes.specs.has(endpointId) ? this.placement : undefined),
        issuer,
        certificates: { for: (names) => authority.issue(names) },
        maySplice: true,
      }));
    this.gateways = this.#newGateways();
    type Joining = { name: string; host: string; port: number; rpcPort: number };
    const methods = {
      wake: allow(['proxy'], (request: never, context) => this.gateways.methods['wake']!.handle(request, context)),
      join: allow(['agent', 'proxy'], ({ name, ...address }: Joining, { claims, connection }: RpcContext) => {
        if (claims.scope === 'agent') this.gateways.addAgent(name, address, connection);
        else this.gateways.addProxy(name, address, connection);
        return { result: null };
      }),
    };
    const identity = new Identity(await issuer.credentials('control'));
    const server = await serveRpc({ host: HOST, port: 0, identity, methods });
    this.#controlPort = server.port;
    this.#cleanup.add(() => server.close());
  }

  /**
   * Starts a fake compute agent with its gateway. The agent keeps serving an endpoint even after the control plane has
   * moved it to another agent, as an agent on a partitioned host would.
   */
  async #startAgent(name: string): Promise<void> {
    const running = (endpointId: string) =>
      this.world.computes.specs.has(endpointId)
        ? { endpointId, socketPath: this.socketPath, tlsClients: this.tlsClients }
        : undefined;
    let queries: Promise<unknown> = Promise.resolve();
    const roleLogin = (endpointId: string, user: string, database: string) => {
      this.logins.push(endpointId);
      const login = queries.then(() => readRoleLogin(this.admin, user, database));
      queries = login.catch(() => {});
      return login;
    };
    const gateway = await openGateway({
      ...{ name, host: HOST, port: 0, rpcPort: 0, log },
      identity: new Identity(await this.issuer.credentials('agent', name)),
      agent: {
        computes: { running, sendWal: () => Promise.resolve() },
        computeAdmin: { roleLogin },
        computeShards: { state: () => Promise.reject(new Error('not sharded')) },
      },
      sockets: await loadNativeSockets([this.postgres.socketDir]),
    });
    const cable = new CutProxy(() => ({ host: HOST, port: gateway.rpcPort }));
    await cable.start();
    this.#cleanup.add(() => gateway.close());
    this.#cleanup.add(() => cable.close());
    this.agents.push({ name, door: gateway, cable });
  }

  async #startProxy(name: string): Promise<void> {
    const proxy = await startClusterProxy({
      ...{ host: HOST, port: 0, rpcHost: HOST, rpcPort: 0, log },
      identity: new Identity(await this.issuer.credentials('proxy', name)),
      libraryDirs: [this.postgres.socketDir],
      // Let the proxy pass logins as Strata's admin role, which it normally refuses. The tests can then check that the
      // gateway rejects those logins by itself.
      refusedRoles: ['postgres'],
    });
    this.#cleanup.add(() => proxy.close());
    this.proxies.push(proxy);
  }
}
