import assert from 'node:assert/strict';
import { PassThrough } from 'node:stream';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { cstring, encodeMessage } from '../../postgres/wire.ts';
import { PooledClient } from './client.ts';
import { encodeQuery, READY } from './messages.ts';
import { ServerConnection } from './server-connection.ts';
import type { LoggedIn } from './server-login.ts';
import type { Borrower, ServerSource } from './server-source.ts';
import { encodeForShim, REPORT } from './session/channel.ts';
import { SharedStatements } from './statements.ts';

/**
 * A fake socket that discards writes. The test calls `receive` to deliver messages as if the other end had sent them.
 */
class ScriptedSocket extends PassThrough {
  override write(): boolean {
    return true;
  }

  receive(...messages: Buffer[]): void {
    this.emit('data', Buffer.concat(messages));
  }
}

function result(tag: string, status: 'I' | 'T'): Buffer[] {
  const report =
    status === 'T' ? encodeForShim(REPORT.begun, cstring(tag)) : encodeForShim(REPORT.position, Buffer.alloc(8));
  return [encodeMessage('C', cstring(tag)), report, encodeMessage('Z', Buffer.from(status))];
}

function startClient(isPoolFull = false) {
  const [stream, postgres] = [new ScriptedSocket(), new ScriptedSocket()];
  const parameters = new Map<string, string>();
  const server = new ServerConnection({ parameters } as unknown as LoggedIn, postgres, () => {});
  const ignore = (): void => {};
  const queue = new Set<Borrower>();
  const source: ServerSource = {
    ...{ release: ignore, forget: ignore, dropIdle: ignore, sendWal: ignore },
    ...{ answer: () => Buffer.alloc(0), describe: () => '', cancelClient: () => false },
    statements: new SharedStatements(),
    acquire: (borrower) => (isPoolFull ? void queue.add(borrower) : server),
    leave: (borrower) => void queue.delete(borrower),
  };
  const client = new PooledClient(stream, 1, '127.0.0.1', source, parameters, () => new Promise(ignore));
  client.start();
  return { stream, postgres, server, client, queue };
}

// These tests use fake sockets, because they need messages to arrive in an exact order, which cannot be forced with a
// real Postgres.
test('a query sent during a pending cancel never runs on a released server connection', async () => {
  const { stream, postgres, server, client } = startClient();
  stream.receive(encodeQuery('BEGIN'));
  postgres.receive(...result('BEGIN', 'T'));
  stream.receive(encodeQuery('COMMIT'));
  server.cancelling = new Promise(() => {});
  postgres.receive(...result('COMMIT', 'I'));
  stream.receive(encodeQuery('INSERT INTO notes VALUES (1)'));
  await nextTurn();

  assert.ok(server.isQuiet || server.served === client, 'a statement is running on a connection that serves no client');
});

test("a client's next query is held until the pending cancel request has reached Postgres", async () => {
  const { stream, postgres, server } = startClient();
  const cancel = Promise.withResolvers<void>();
  stream.receive(encodeQuery('SHOW work_mem'));
  server.cancelling = cancel.promise;
  postgres.receive(...result('SHOW', 'I'));
  stream.receive(encodeQuery('SHOW work_mem'));
  assert.ok(server.isQuiet);

  server.cancelling = undefined;
  cancel.resolve();
  await nextTurn();
  assert.ok(!server.isQuiet);
});

/**
 * Sets up a test in which a client with its own settings has sent a query, and Postgres has not yet finished resetting
 * the pooled connection. `answerCleanup` finishes that reset.
 */
function startBehindCleanup() {
  const started = startClient();
  const { stream, postgres, server } = started;
  stream.receive(encodeQuery(`SET app.tenant = 'own'`));
  postgres.receive(encodeForShim(REPORT.settings, Buffer.from('\0\0\0\0own')), READY);
  server.resetEagerly();
  stream.receive(encodeQuery('SELECT pg_sleep(600)'));
  const answerCleanup = (...reports: Buffer[]): void =>
    postgres.receive(encodeForShim(REPORT.restored), encodeMessage('I'), ...reports, READY);
  return { ...started, answerCleanup };
}

test("the pool delays a client's cancel request until it has reset the server connection", async (context) => {
  const { server, client, answerCleanup } = startBehindCleanup();
  const { mock } = context.mock.method(server, 'cancel', async () => {});
  void client.cancel();
  await nextTurn();
  assert.equal(mock.callCount(), 0);
  answerCleanup();
  await nextTurn();
  assert.equal(mock.callCount(), 1);
});

test('settings that Postgres reports while the pool resets a connection are ignored', () => {
  const { server, answerCleanup } = startBehindCleanup();
  answerCleanup(encodeForShim(REPORT.settings, Buffer.from('\0\0\0\0reloaded')));
  assert.match(server.session.settings, /own$/);
});

test('a terminated client stops waiting for a connection, and its later messages are ignored', () => {
  const { stream, client, queue } = startClient(true);
  stream.receive(encodeQuery('SELECT 1'));
  assert.equal(queue.size, 1);
  client.refuse(new Error('ended'));
  assert.equal(queue.size, 0);
  stream.receive(encodeQuery('SELECT 2'));
  assert.equal(queue.size, 0);
});
