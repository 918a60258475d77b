/**
 * Fuzzes the proxy. Whatever bytes a client or a server sends, at most that connection ends, and other clients are
 * still served.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { connect, createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { Client } from 'pg';
import { cstring, encodeMessage, encodeSslRequest, encodeStartupPacket } from '../../../src/postgres/wire.ts';
import { corrupted } from '../../clients/corrupted.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { waitUntil } from '../../harness/platform.ts';
import { PooledPostgres } from '../pool/pooled-postgres.ts';

const RUNS = {
  seed: Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31)),
  numRuns: Number(process.env['STRATA_TEST_RUNS'] ?? 150),
};
const POOLED = { user: 'alice', database: 'alice', options: 'endpoint=ep-test-pooler' };

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());

const PLACE = { host: '127.0.0.1', port: pooled.port, password: 'secret', parameters: POOLED };

/** Asserts that pooled and direct clients can still run queries. */
async function othersAreServed(): Promise<void> {
  const uri = pooled.connectionString();
  for (const connectionString of [uri, uri.replace('-pooler', '')]) {
    const client = new Client({ connectionString });
    await client.connect();
    assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);
    await client.end();
  }
  const left = `SELECT count(*)::int AS n FROM pg_stat_activity WHERE usename = 'alice' AND state <> 'idle'`;
  await waitUntil(async () => (await pooled.admin.query(left)).rows[0]?.n === 0, 'nothing is left of those who went');
}

async function sayAndLeave(socket: Socket, bytes: Buffer): Promise<void> {
  socket.on('error', () => {});
  socket.end(bytes);
  await once(socket.resume(), 'close');
}

test('corrupt startup packets from a client do not affect other clients', async () => {
  const cancel = Buffer.alloc(16);
  [16, 80877102, 1, 2].forEach((value, index) => cancel.writeInt32BE(value, 4 * index));
  const startup = encodeStartupPacket(new Map(Object.entries(POOLED)));
  const hello = Buffer.from('16030100050100000103', 'hex');
  const beginnings = [
    startup,
    cancel,
    hello,
    Buffer.concat([encodeSslRequest(), hello]),
    Buffer.from('GET / HTTP/1.1\r\n\r\n'),
  ];
  await fc.assert(
    fc.property(fc.oneof(...beginnings.map(corrupted)), (bytes) =>
      sayAndLeave(connect(pooled.port, '127.0.0.1'), bytes),
    ),
    RUNS,
  );
  await othersAreServed();
});

const none = Buffer.alloc(2);
const SESSION = Buffer.concat([
  encodeMessage('P', cstring('one'), cstring('SELECT $1::text'), none),
  encodeMessage('B', cstring(''), cstring('one'), none, Buffer.from([0, 1, 0, 0, 0, 2]), Buffer.from('ab'), none),
  encodeMessage('D', 'P', cstring('')),
  encodeMessage('E', cstring(''), Buffer.alloc(4)),
  encodeMessage('C', 'S', cstring('one')),
  encodeMessage('S'),
  encodeMessage('Q', cstring('CREATE TEMP TABLE t (a text); COPY t FROM STDIN')),
  encodeMessage('d', 'a row\n'),
  encodeMessage('c'),
  encodeMessage('Q', cstring('SELECT * FROM t')),
]);

test('corrupt messages within a session do not affect other clients', async () => {
  await fc.assert(
    fc.property(corrupted(SESSION), async (bytes) => sayAndLeave((await RawSession.connect(PLACE)).socket, bytes)),
    RUNS,
  );
  await othersAreServed();
});

test('corrupt messages from a server do not affect later clients', async () => {
  const { socketPath } = pooled;
  let changes: { readonly after: number; readonly bytes: Uint8Array } = { after: 0, bytes: Buffer.alloc(0) };
  const liar = createServer((client) => {
    const server = connect(socketPath);
    const { after, bytes } = changes;
    let passed = 0;
    server.on('data', (chunk: Buffer) => {
      const at = after - passed;
      if (at >= 0 && at < chunk.length) chunk.set(bytes.subarray(0, chunk.length - at), at);
      passed += chunk.length;
      client.write(chunk);
    });
    client.pipe(server);
    for (const [one, other] of [
      [client, server],
      [server, client],
    ] as const) {
      one.on('error', () => {});
      one.on('close', () => other.destroy());
    }
  });
  pooled.socketPath = join(pooled.postgres.socketDir, 'liar');
  await once(liar.listen(pooled.socketPath), 'listening');
  await fc.assert(
    fc.property(fc.nat({ max: 700 }), fc.uint8Array({ minLength: 1, maxLength: 6 }), async (after, bytes) => {
      changes = { after, bytes };
      const asked = RawSession.connect(PLACE).then(async (session) => {
        session.send(encodeMessage('Q', cstring('SELECT 1')));
        await session.until(1);
        session.close();
      });
      // Wait at most 200 ms, because a corrupt message length can make the session wait forever for more bytes.
      await Promise.race([asked.catch(() => {}), sleep(200)]);
    }),
    RUNS,
  );
  liar.close();
  pooled.socketPath = socketPath;
  await othersAreServed();
});
