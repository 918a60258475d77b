/**
 * Runs the proxy's connection pool in front of a stock Postgres, without the rest of a platform. That Postgres loads
 * the shim, because the pool needs it to reset session state between clients. Tests use this setup to compare pooled
 * sessions with direct ones.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Client } from 'pg';
import type { WakeService } from '../../../src/api/wake.ts';
import { createLog } from '../../../src/base/log.ts';
import { readRoleLogin } from '../../../src/compute/admin/admin.ts';
import { buildShim } from '../../../src/compute/shim/build.ts';
import { openClientAuthority } from '../../../src/orchestration/host/client-authority.ts';
import { Connections } from '../../../src/proxy/native/connections.ts';
import { loadNativeSockets } from '../../../src/proxy/native/native.ts';
import type { PoolOptions } from '../../../src/proxy/pool/pool.ts';
import { type Proxy, startProxy } from '../../../src/proxy/proxy.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

export const MAJOR = Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17);

const HBA = 'local all postgres trust\nlocal all all scram-sha-256\nhost all all 127.0.0.1/32 scram-sha-256\n';

export class PooledPostgres implements AsyncDisposable {
  readonly postgres: VanillaPostgres;
  /** A superuser's direct connection to Postgres. */
  readonly admin: Client;
  readonly #proxy: Proxy;
  /** The socket at which the proxy connects to Postgres. */
  socketPath: string;

  private constructor(postgres: VanillaPostgres, admin: Client, proxy: Proxy, socketPath: string) {
    this.socketPath = socketPath;
    this.postgres = postgres;
    this.admin = admin;
    this.#proxy = proxy;
  }

  /**
   * Starts Postgres and the pool, and creates the role and database `alice` with the password `secret`. `serverCount`
   * overrides the size of the pool.
   */
  static async start(
    settings: Readonly<Record<string, string>> = {},
    { serverCount, ...poolOptions }: Pick<PoolOptions, 'waitMaxMs'> & { readonly serverCount?: number } = {},
  ): Promise<PooledPostgres> {
    const postgres = new VanillaPostgres(MAJOR, undefined, process.env['STRATA_TEST_PG_BIN_DIR']);
    await postgres.initdb();
    postgres.write('pg_hba.conf', HBA);
    await postgres.start(settings, { LD_PRELOAD: await buildShim(postgres.socketDir) });
    const port = Number(settings['port'] ?? 5432);
    const admin = await postgres.connect('postgres', 'postgres', undefined, port);
    await admin.query(`CREATE ROLE alice LOGIN PASSWORD 'secret'`);
    await admin.query('CREATE DATABASE alice OWNER alice');
    const socketPath = join(postgres.socketDir, `.s.PGSQL.${port}`);
    const wakeService: WakeService = {
      wake: async () => ({
        endpointId: 'ep-test',
        socketPath: pooled.socketPath,
        tlsClients: 'none',
        settled: () => {},
      }),
      roleLogin: async (_endpointId, user, database) => ({
        ...(await readRoleLogin(admin, user, database)),
        ...(serverCount === undefined ? {} : { maxConnections: Math.ceil(serverCount / 0.6) }),
      }),
      personalLogin: async () => undefined,
      shardState: () => Promise.reject(new Error('not sharded')),
      computeOf: async () => undefined,
      sendWal: async () => {},
    };
    const directory = postgres.socketDir;
    const authority = await openClientAuthority(directory);
    const proxy = await startProxy({
      ...poolOptions,
      host: '127.0.0.1',
      port: 0,
      libraryDirs: undefined, // Disable socket handoff, which the test's Postgres does not accept.
      connections: new Connections(await loadNativeSockets([directory])),
      certificateFor: (names) => authority.issue(names),
      refusedRoles: ['postgres'],
      log: createLog({ name: 'pool' }),
      wakeService,
    });
    const pooled = new PooledPostgres(postgres, admin, proxy, socketPath);
    return pooled;
  }

  get port(): number {
    return this.#proxy.port;
  }

  /** Returns a pooled connection string. It leaves TLS to the driver's options. */
  connectionString(user = 'alice', password = 'secret', database = 'alice'): string {
    return `postgresql://${user}:${password}@127.0.0.1:${this.port}/${database}?options=endpoint%3Dep-test-pooler`;
  }

  get log(): string {
    return readFileSync(join(this.postgres.socketDir, 'log'), 'utf8');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#proxy.close();
    await this.postgres[Symbol.asyncDispose]();
  }
}
