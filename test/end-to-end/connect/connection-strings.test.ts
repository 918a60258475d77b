/**
 * Tests that a branch's printed connection string reaches that branch when it is pasted into a common driver, a shell
 * or a file. A string without an endpoint must reach the default branch, if there is only one project.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { Client as NeonClient } from '@neondatabase/serverless';
import { Client } from 'pg';
import { CONNECTION_FORMS } from '../../../src/console/connect/connection-forms.ts';
import { assertOnlyAccepts } from '../../clients/login-ways.ts';
import { noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

const driversDir = join(import.meta.dirname, '../drivers');
const run = promisify(execFile);
const DRIVERS = ['parts', 'pg', 'postgres', 'drizzle', 'knex', 'typeorm', 'sequelize', 'kysely', 'prisma'];
const BRANCHES = ['main', 'dev'];

describe("a branch's connection string works unchanged in drivers, shells and .env files", () => {
  let platform: TestPlatform;
  let directory: string;
  /** Connection strings by branch name. */
  const uris = new Map<string, string>();
  const endpointIds = new Map<string, string>();

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-strings-'));
    platform = await TestPlatform.start();
    const [project] = await platform.cliJson<{ id: string }[]>(['projects', 'list']);
    await platform.api('PATCH', `/projects/${project!.id}`, {
      project: { settings: { enable_logical_replication: true } },
    });
    await platform.psql("CREATE TABLE branch AS SELECT 'main' AS name");
    await platform.cli(['branches', 'create', '--name', 'dev']);
    for (const name of BRANCHES) {
      const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>(['connection-string', name]);
      uris.set(name, uri);
    }
    await platform.psql("UPDATE branch SET name = 'dev'", uris.get('dev'));
    const branches = await platform.cliJson<{ id: string; name: string }[]>(['branches', 'list']);
    for (const { id, branch_id } of await platform.cliJson<{ id: string; branch_id: string }[]>([
      'endpoints',
      'list',
    ])) {
      endpointIds.set(branches.find((branch) => branch.id === branch_id)?.name ?? '', id);
    }
  });
  after(async () => {
    await platform?.destroy();
    rmSync(directory, { recursive: true });
  });

  const everywhere = (names: readonly string[]) => Object.fromEntries(DRIVERS.map((driver) => [driver, names]));
  const read = async (command: string, args: readonly string[], env = {}): Promise<unknown> => {
    const { stdout } = await run(command, args, { cwd: driversDir, env: { ...process.env, ...env } });
    return JSON.parse(stdout);
  };
  const certificate = (): string => join(platform.dataDir, 'tls/cert.pem');
  /** Returns the name of the branch that `uri` reaches. */
  const nameAt = (uri: string): Promise<string> => platform.psql('SELECT name FROM branch', uri);
  /**
   * Builds a connection string for the address that all endpoints share. The `options` parameter in `query` selects the
   * endpoint.
   */
  const atPlatform = (query: string, name = 'main'): string => {
    const url = new URL(uris.get(name)!);
    return `postgresql://${url.username}:${url.password}@127.0.0.1:${platform.pgPort}/stratadb${query}`;
  };

  test('an unquoted connection string reaches its branch in every driver', async () => {
    const command = `${process.execPath} read.js ${BRANCHES.map((name) => uris.get(name)).join(' ')}`;
    assert.deepEqual(await read('sh', ['-c', command]), everywhere(BRANCHES));
  });

  test('every driver gets a pooled session from a --pooled connection string', async () => {
    const pooled: string[] = [];
    for (const name of BRANCHES)
      pooled.push((await platform.cli(['connection-string', name, '--pooled'])).stdout.trim());
    assert.deepEqual(await read('sh', ['-c', `${process.execPath} read.js ${pooled.join(' ')}`]), everywhere(BRANCHES));
    const named = (await platform.cli(['connection-string', 'dev', '--pooled', '--host', 'localhost'])).stdout.trim();
    // The setting `strata.pool` shows that the connection is pooled, because only the pool recognizes it.
    for (const uri of [...pooled, named]) await platform.psql('SHOW strata.pool', uri);
    await assert.rejects(platform.psql('SHOW strata.pool', uris.get('dev')), /unrecognized configuration parameter/);
  });

  test('a connection string works from a .env file, read by Node or by dotenv', slow(), async () => {
    const file = join(directory, '.env');
    writeFileSync(file, `DATABASE_URL=${uris.get('dev')}\n`);
    assert.deepEqual(await read(process.execPath, [`--env-file=${file}`, 'read.js']), everywhere(['dev']));
    const byDotenv = { DOTENV_CONFIG_PATH: file, DOTENV_CONFIG_QUIET: 'true' };
    assert.deepEqual(
      await read(process.execPath, ['--import', 'dotenv/config', 'read.js'], byDotenv),
      everywhere(['dev']),
    );
  });

  test('a connection string works in psql as a URI and as keywords', { skip: noPsql }, async () => {
    const uri = uris.get('dev')!;
    const { hostname, port, username, password } = new URL(uri);
    const query = ['-XAtc', 'SELECT name FROM branch'];
    const keywords = `host=${hostname} port=${port} user=${username} password=${password} dbname=stratadb`;
    const verified = `${keywords} sslmode=verify-ca sslrootcert=${certificate()}`;
    const pooled = (await platform.cli(['connection-string', 'dev', '--pooled'])).stdout.trim();
    for (const target of [
      uri,
      pooled,
      `${pooled}?sslmode=require&channel_binding=require`,
      keywords,
      `${keywords} sslmode=disable`,
      `${keywords} sslmode=require`,
      verified,
    ]) {
      assert.equal((await run('psql', [target, ...query])).stdout, 'dev\n', target);
    }
  });

  test('a connection string works with a verified TLS certificate', async () => {
    const ssl = { ca: readFileSync(certificate()), checkServerIdentity: () => undefined };
    const client = new Client({ connectionString: uris.get('dev')!, ssl });
    await client.connect();
    assert.deepEqual((await client.query('SELECT name FROM branch')).rows, [{ name: 'dev' }]);
    await client.end();
  });

  test('a connection string that names the endpoint in `options` reaches its branch', async () => {
    for (const name of BRANCHES) {
      const options = `options=endpoint%3D${endpointIds.get(name)}`;
      assert.equal(await nameAt(atPlatform(`?sslmode=require&${options}`, name)), name);
      assert.equal(await nameAt(atPlatform(`?sslmode=disable&${options}`, name)), name);
    }
  });

  test('a connection string cut at "&" by a shell keeps its endpoint and point in time', async () => {
    const printed = async (...flags: string[]): Promise<string> =>
      (await platform.cli(['connection-string', 'dev', ...flags])).stdout.trim();
    const cut = (uri: string): string => uri.split('&')[0]!;
    const remote = await printed('--host', 'localhost');
    assert.equal(await nameAt(cut(remote)), 'dev');
    assert.equal(await nameAt(cut(await printed('--host', 'localhost', '--pooled'))), 'dev');
    const options = new URL(cut(await printed('--at', '0/1234567'))).searchParams.get('options');
    assert.equal(options, `endpoint=${endpointIds.get('dev')} neon_lsn:0/1234567`);
    for (const [name, form] of Object.entries(CONNECTION_FORMS)) {
      assert(cut(form(remote)).includes(endpointIds.get('dev')!), name);
    }
  });

  test("a branch's login reaches no other branch if any part of its string is left out", async () => {
    const printed = async (...flags: string[]) => (await platform.cli(['connection-string', 'dev', ...flags])).stdout;
    const lsn = await platform.psql('SELECT pg_current_wal_flush_lsn()', uris.get('dev'));
    const remote = ['--host', '127.0.0.1'];
    for (const flags of [[], ['--pooled'], ['--at', lsn], remote, [...remote, '--pooled'], [...remote, '--at', lsn]]) {
      const url = new URL((await printed(...flags)).trim());
      // A client falls back to this machine, to the direct port, and to the same role and database on each branch.
      const omissions = [{ hostname: '127.0.0.1' }, { port: platform.pgPort }, { pathname: '' }, { search: '' }];
      const variants: object[] = [
        ...omissions,
        { username: '' },
        { password: '' },
        Object.assign({}, ...omissions.toSpliced(2, 1)),
      ];
      for (const key of url.searchParams.keys()) {
        variants.push({ search: new URLSearchParams([...url.searchParams].filter(([name]) => name !== key)) });
      }
      for (const change of variants) {
        const uri = Object.assign(new URL(url), change).href;
        assert.equal(await nameAt(uri).catch(() => 'dev'), 'dev', `${flags.join(' ')} ${JSON.stringify(change)}`);
      }
    }
    const [main, dev] = BRANCHES.map((name) => new URL(uris.get(name)!).password) as [string, string];
    const proxy = { host: '127.0.0.1', port: platform.pgPort, pooledPort: platform.pooledPort };
    await assertOnlyAccepts({ ...proxy, endpointId: undefined }, main, dev);
    await assertOnlyAccepts({ ...proxy, endpointId: endpointIds.get('dev') }, dev, main);
  });

  test('a connection string without an endpoint always reaches the current default branch', async () => {
    const pooled = new URL((await platform.cli(['connection-string', '--pooled'])).stdout.trim());
    pooled.hostname = 'localhost';
    const query = 'SELECT name FROM branch';
    const overHttp = async (uri: string): Promise<string | undefined> => {
      const request = { method: 'POST', headers: { 'neon-connection-string': uri }, body: JSON.stringify({ query }) };
      const response = await fetch(`http://127.0.0.1:${platform.httpPort}/sql`, request);
      return ((await response.json()) as { rows?: { name: string }[] }).rows?.[0]?.name;
    };
    const overWebSocket = async (uri: string): Promise<string | undefined> => {
      const client = new NeonClient(uri);
      client.neonConfig.wsProxy = (host, port) => `${host}:${port}/v2`;
      client.neonConfig.useSecureWebSocket = false;
      await client.connect();
      return (await client.query<{ name: string }>(query).finally(() => client.end())).rows[0]?.name;
    };
    const names = (login: string): Promise<(string | undefined)[]> => {
      const uri = atPlatform('', login);
      const withPool = Object.assign(new URL(pooled), { password: new URL(uri).password }).href;
      return Promise.all([
        ...[uri, `${uri}?sslmode=require`, withPool].map(nameAt),
        ...['127.0.0.1', 'localhost', '[::1]'].map((host) => overHttp(uri.replace('127.0.0.1', host))),
        overWebSocket(uri),
      ]);
    };
    assert.deepEqual(await names('main'), Array(7).fill('main'));
    const session = await platform.connect(pooled.href);
    await platform.cli(['branches', 'set-default', 'dev']);
    // Suspend the endpoint, so that the pool needs a new server connection.
    await platform.cli(['endpoints', 'suspend', endpointIds.get('main')!]);
    assert.deepEqual((await session.query(query)).rows, [{ name: 'main' }], 'a session stays on its branch');
    await session.end();
    assert.deepEqual(await names('dev'), Array(7).fill('dev'));
    await assert.rejects(nameAt(atPlatform('')), /password authentication failed/);
    await platform.cli(['branches', 'set-default', 'main']);
  });

  test("a deleted branch's connection string does not reach any other branch", async () => {
    await platform.cli(['branches', 'delete', '--yes', 'dev']);
    await platform.cli(['branches', 'create', '--name', 'next']);
    await assert.rejects(nameAt(uris.get('dev')!), new RegExp(`no endpoint.*${new URL(uris.get('dev')!).hostname}`));
  });
});
