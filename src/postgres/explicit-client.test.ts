import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { test } from 'node:test';
import { ExplicitClient } from './explicit-client.ts';

test('ExplicitClient ignores the PG* environment variables, and leaves them set', (context) => {
  const parametersOf = (): unknown => {
    const client = new ExplicitClient({ host: '/socket', options: '', password: '' });
    const { connectionParameters } = client as unknown as { connectionParameters: object };
    return { ...connectionParameters, password: client.password };
  };
  const expected = parametersOf();
  const environment = process.env;
  context.after(() => (process.env = environment));
  const names = 'PORT USER DATABASE PASSWORD OPTIONS BINARY REPLICATION APPNAME CLIENT_ENCODING CONNECT_TIMEOUT';
  const variables = Object.fromEntries(names.split(' ').map((name) => [`PG${name}`, '1']));
  process.env = { ...environment, ...variables, PGSSLMODE: 'require', PGSSLNEGOTIATION: 'direct' };
  assert.deepEqual(parametersOf(), expected);
  assert.equal(process.env['PGPORT'], '1');
});

test('without a password a client fails instead of reading ~/.pgpass', () => {
  assert.throws(new ExplicitClient({}).password as unknown as () => string, /requires a password/);
});

test('a connection timeout error names the database and the timeout', async (context) => {
  const silent = createServer((socket) => socket.on('error', () => {}).resume()).listen(0, '127.0.0.1');
  context.after(() => silent.close());
  await once(silent, 'listening');
  const { port } = silent.address() as AddressInfo;
  const client = new ExplicitClient({
    host: '127.0.0.1',
    port,
    user: 'ada',
    database: 'shop',
    connectionTimeoutMillis: 50,
  });
  await assert.rejects(client.connect(), {
    code: 'timeout',
    message: 'connecting to database shop at 127.0.0.1 timed out after 0.05 s: the attempt was cancelled; try again',
  });
});
