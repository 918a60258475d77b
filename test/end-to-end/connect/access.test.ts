/**
 * Tests which clients are admitted and which errors the others get. The behaviour must be the same on every connection
 * path.
 */
import assert from 'node:assert/strict';
import { Socket } from 'node:net';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as neon from '@neondatabase/serverless';
import { Client } from 'pg';
import { isSlowRun, scaled } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

interface Way {
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly ssl?: { readonly rejectUnauthorized: boolean };
  readonly options?: string;
}

const TLS = { ssl: { rejectUnauthorized: false } };

let platform: TestPlatform;
let ways: readonly Way[];
let project: string;
let endpointId: string;
let password: string;

before(async () => {
  platform = await TestPlatform.start();
  const [endpoint] = await platform.cliJson<{ id: string; project_id: string }[]>(['endpoints', 'list']);
  const { connection_uri: pooled } = await platform.cliJson<{ connection_uri: string }>([
    ...['connection-string', '--pooled'],
  ]);
  const own = new URL(platform.connectionString);
  project = endpoint!.project_id;
  endpointId = endpoint!.id;
  password = own.password;
  const options = `endpoint=${endpointId}`;
  ways = [
    { name: 'handed over', host: own.hostname, port: platform.pgPort },
    { name: 'handed over with TLS', host: own.hostname, port: platform.pgPort, ...TLS },
    { name: 'relayed', host: '127.0.0.1', port: platform.pgPort, ...TLS, options },
    { name: 'pooled', host: new URL(pooled).hostname, port: Number(new URL(pooled).port) },
    { name: 'pooled with TLS', host: '127.0.0.1', port: platform.pgPort, ...TLS, options: `${options}-pooler` },
  ];
});
after(() => platform.destroy());

async function allow(ips: readonly string[]): Promise<void> {
  const body = { project: { settings: { allowed_ips: { ips } } } };
  assert.equal((await platform.api('PATCH', `/projects/${project}`, body)).status, 200);
}

describe('the proxy admits or rejects clients alike on every connection path', () => {
  /** Connects from the client address `from`, runs a query and disconnects. */
  async function comeIn(
    way: Partial<Way>,
    from: string,
    more: { user?: string; password?: string } = {},
  ): Promise<void> {
    const client = await enter(way, from, more);
    await client.query('SELECT 1');
    await client.end();
  }

  async function enter(
    way: Partial<Way>,
    from = '127.0.0.1',
    more: { user?: string; password?: string } = {},
  ): Promise<Client> {
    const client = new Client({
      ...{ user: 'stratadb_owner', database: 'stratadb', password, ...way, ...more },
      stream: () => {
        const socket = new Socket();
        const connect = socket.connect.bind(socket);
        socket.connect = ((port: number, host: string) =>
          connect({ port, host, localAddress: from })) as typeof socket.connect;
        return socket;
      },
    });
    client.on('error', () => {});
    await client.connect();
    return client;
  }

  test('addresses outside allowed_ips are rejected on every connection path', async () => {
    await allow(['127.0.0.9']);
    for (const way of ways) {
      await assert.rejects(comeIn(way, '127.0.0.1'), /127\.0\.0\.1 is not among the allowed_ips of project/, way.name);
      await comeIn(way, '127.0.0.9');
    }
    await allow([]);
  });

  test('a pooled client is still served when allowed_ips rejects another client of its pool', async () => {
    const allowed = await enter(ways[3]!, '127.0.0.9');
    const other = await enter(ways[3]!);
    await allow(['127.0.0.9']);
    await platform.cli(['endpoints', 'suspend', endpointId]);
    assert.equal((await allowed.query('SELECT 1')).rowCount, 1);
    await allow([]);
    for (const client of [allowed, other]) await client.end();
  });

  test('connecting to an address without an endpoint gives a clear error, also with TLS', async () => {
    for (const way of ways.slice(0, 2)) {
      await assert.rejects(
        comeIn({ ...way, host: '127.99.0.1' }, '127.0.0.1'),
        /127\.99\.0\.1.*connection-string BRANCH/,
      );
    }
  });

  test('Postgres\' own "too many connections" error reaches the client', async () => {
    const clients: Client[] = [];
    let refusal: { code?: string } | undefined;
    while (refusal === undefined) {
      await enter(ways[0]!).then(
        (client) => clients.push(client),
        (error: { code?: string }) => (refusal = error),
      );
    }
    assert.equal(refusal.code, '53300');
    for (const way of ways.slice(0, 3)) await assert.rejects(enter(way), { code: '53300' }, way.name);
    await Promise.all(clients.map((client) => client.end()));
    for (const way of ways) await comeIn(way, '127.0.0.1');
  });

  test('password guessing is throttled per role and address, on every connection path', scaled(), async () => {
    await platform.psql(`CREATE ROLE other LOGIN PASSWORD '${password}'`);
    // TLS costs the most, so the default suite has only one way through Postgres and one through the pool.
    for (const [index, way] of ways.filter(({ ssl }) => isSlowRun || ssl === undefined).entries()) {
      const from = `127.0.1.${index + 1}`;
      const told = new Set<string>();
      for (let round = 0; round < 5 && told.size < 2; round++) {
        const guesses = Array.from({ length: 50 }, () => comeIn(way, from, { password: 'guessed' }));
        for (const guess of await Promise.allSettled(guesses)) {
          assert(guess.status === 'rejected');
          const { code, message } = guess.reason as { code: string; message: string };
          told.add(`${code} ${/^\w+ \w+ \w+/.exec(message)![0]}`);
        }
      }
      assert.deepEqual([...told].sort(), ['28000 too many failed', '28P01 password authentication failed'], way.name);
      await comeIn(way, '127.0.2.1');
      await comeIn(way, from, { user: 'other' });
    }
  });
});

/** A long-running statement that Strata must never retry, because a DO block might write. */
const SLEEP = 'DO $$ BEGIN PERFORM pg_sleep(600); END $$';

describe('HTTP and WebSocket clients are authenticated, and get clear errors', () => {
  let url: string;

  before(() => {
    url = platform.connectionString;
    neon.neonConfig.useSecureWebSocket = false;
  });

  /**
   * Returns four functions that run `query`: over HTTP and over WebSocket, each on the Postgres port and on the API
   * port.
   */
  function requests(connectionString: string, query: string): (() => Promise<unknown>)[] {
    const port = (isApi: boolean): string => (isApi ? `127.0.0.1:${platform.httpPort}` : new URL(url).host);
    return [false, true].flatMap((isApi) => [
      async () => {
        neon.neonConfig.fetchEndpoint = `http://${port(isApi)}/sql`;
        return neon.neon(connectionString).query(query);
      },
      async () => {
        neon.neonConfig.wsProxy = (host, pgPort) => `${port(isApi)}/v2?address=${host}:${pgPort}`;
        const client = new neon.Client(connectionString);
        client.on('error', () => {});
        await client.connect();
        try {
          return (await client.query(query)).rows;
        } finally {
          client.end().catch(() => {}); // Not awaited, because `end` never resolves on a lost connection.
        }
      },
    ]);
  }

  async function allowAndWait(ips: readonly string[]): Promise<void> {
    await allow(ips);
    await sleep(600); // Wait for the pool's cached access decisions to expire, which takes half a second.
  }

  test('allowed_ips applies to HTTP and WebSocket clients, despite X-Forwarded-For', async () => {
    for (const ask of requests(url, 'SELECT 1 AS one')) assert.deepEqual(await ask(), [{ one: 1 }]);
    await allowAndWait(['203.0.113.5']);
    for (const ask of requests(url, 'SELECT 1 AS one')) await assert.rejects(ask(), /127\.0\.0\.1 is not among/);
    for (const port of [platform.pgPort, platform.httpPort]) {
      const answer = await fetch(`http://127.0.0.1:${port}/sql`, {
        method: 'POST',
        headers: { 'Neon-Connection-String': url, 'X-Forwarded-For': '203.0.113.5' },
        body: '{"query": "SELECT 1"}',
      });
      assert.deepEqual([answer.status, /proxy hides the client/.test(await answer.text())], [400, true]);
    }
    await allowAndWait([]);
    for (const ask of requests(url, 'SELECT 1 AS one')) assert.deepEqual(await ask(), [{ one: 1 }]);
  });

  test("a wrong password and Strata's own role are rejected over HTTP and WebSocket", async () => {
    const wrong = Object.assign(new URL(url), { password: 'wrong' }).href;
    for (const ask of requests(wrong, 'SELECT 1')) await assert.rejects(ask(), /password authentication failed/);
    const own = Object.assign(new URL(url), { username: 'strata_admin' }).href;
    for (const ask of requests(own, 'SELECT 1')) await assert.rejects(ask(), /is reserved for the platform/);
  });

  test('a password change applies to the next HTTP or WebSocket request', async () => {
    const [ask] = requests(url, `ALTER ROLE stratadb_owner PASSWORD 'changed'`);
    await ask!();
    const changed = Object.assign(new URL(url), { password: 'changed' }).href;
    for (const query of requests(changed, 'SELECT 1 AS one')) assert.deepEqual(await query(), [{ one: 1 }]);
    for (const query of requests(url, 'SELECT 1')) await assert.rejects(query(), /password authentication failed/);
    url = changed;
  });

  test('in-flight requests fail when Postgres is killed, and the next request succeeds', async () => {
    const refused = requests(url, SLEEP).map((ask) => assert.rejects(ask(), /terminat|connection|closed/i));
    const admin = await platform.connectAdmin(endpointId);
    await waitUntil(async () => {
      const { rows } = await admin.query(`SELECT FROM pg_stat_activity WHERE query = $1 AND state = 'active'`, [SLEEP]);
      return rows.length === refused.length;
    }, 'all run');
    for (const { pid } of platform.postmasters()) process.kill(pid, 'SIGKILL');
    await Promise.all(refused);
    for (const ask of requests(url, 'SELECT 1 AS one')) assert.deepEqual(await ask(), [{ one: 1 }]);
  });
});
