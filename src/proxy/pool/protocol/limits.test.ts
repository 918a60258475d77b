/**
 * Tests the limits on the CPU and memory that one client can make the pool use. Scripted sockets fix the order of
 * events.
 */
import assert from 'node:assert/strict';
import { EventEmitter } from 'node:events';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { cstring, encodeMessage } from '../../../postgres/wire.ts';
import type { Connection } from '../../native/connections.ts';
import { PooledClient } from '../client.ts';
import { MessageSplitter } from '../message-splitter.ts';
import { encodeParse, encodeQuery, FROM_CLIENT, SYNC } from '../messages.ts';
import { ServerConnection } from '../server-connection.ts';
import type { LoggedIn } from '../server-login.ts';
import type { ServerSource } from '../server-source.ts';
import { traitsOf } from '../statement-traits.ts';
import { Prepared, SharedStatements, Statement } from '../statements.ts';
import { NamedStatements } from './named-statements.ts';

const MIB = 1024 * 1024;

class ScriptedSocket extends EventEmitter implements Connection {
  destroyed = false;
  writableEnded = false;
  writtenBytes = 0;
  isFull = false;
  #isPaused = false;

  write(bytes: Buffer): boolean {
    this.writtenBytes += bytes.length;
    return !this.isFull;
  }

  drain(): void {
    this.isFull = false;
    this.emit('drain');
  }

  cork(): void {}
  uncork(): void {}
  end(): void {}
  destroy(): void {}
  pause = (): boolean => (this.#isPaused = true);
  resume = (): boolean => (this.#isPaused = false);
  isPaused = (): boolean => this.#isPaused;
}

function connect(): { readonly client: ScriptedSocket; readonly postgres: ScriptedSocket } {
  const [client, postgres] = [new ScriptedSocket(), new ScriptedSocket()];
  const parameters = new Map<string, string>();
  const server = new ServerConnection({ parameters } as unknown as LoggedIn, postgres, () => {});
  const source = { statements: new SharedStatements(), acquire: () => server } as unknown as ServerSource;
  new PooledClient(client, 1, '127.0.0.1', source, parameters).start();
  return { client, postgres };
}

function repeated(message: Buffer, count: number): Buffer {
  return Buffer.alloc(count * message.length, message);
}

async function turns(count: number): Promise<void> {
  for (let turn = 0; turn < count; turn++) await nextTurn();
}

test("the pool forwards a client's long pipeline in parts, no faster than Postgres reads it", async () => {
  const { client, postgres } = connect();
  const pipeline = repeated(encodeQuery('SELECT 1'), 20_000);
  postgres.isFull = true;
  client.emit('data', pipeline);
  await turns(20);
  assert(postgres.writtenBytes < pipeline.length / 4 && client.isPaused());
  postgres.drain();
  assert(postgres.writtenBytes < pipeline.length / 2);
  await turns(20);
  assert(postgres.writtenBytes >= pipeline.length && !client.isPaused());
});

test('the pool pauses a client that does not read its responses, and resumes it later', async () => {
  const { client } = connect();
  client.isFull = true;
  client.emit('data', repeated(SYNC, 20_000));
  await turns(20);
  assert.deepEqual([client.writtenBytes, client.isPaused()], [6, true]);
  client.drain();
  await turns(20);
  assert.deepEqual([client.writtenBytes, client.isPaused()], [6 * 20_000, false]);
});

test('a message that is too long to buffer is rejected as soon as its header arrives', () => {
  const header = (type: string): MessageSplitter => {
    const cutter = new MessageSplitter([FROM_CLIENT.copyData]);
    cutter.push(Buffer.from([type.charCodeAt(0), 0x20, 0, 0, 0]));
    return cutter;
  };
  assert.throws(() => header('Q').find(), { sqlState: '54000', message: /256 MiB/ });
  assert.equal(header('d').find(), true);
});

test('a message put back for a retry is read first, even with a large message buffered', () => {
  const cutter = new MessageSplitter([FROM_CLIENT.copyData]);
  const [first, long] = [encodeParse('', 'SELECT 1'), encodeMessage('Q', cstring('x'.repeat(MIB)))];
  cutter.push(Buffer.concat([first, long]));
  cutter.push(SYNC);
  cutter.putBack(cutter.next()!);
  assert.deepEqual([cutter.next(), cutter.next(), cutter.next(), cutter.next()], [first, long, SYNC, undefined]);
});

test("the total size of a client's prepared statements is limited", () => {
  const named = new NamedStatements();
  const prepared = new Prepared(new Statement(Buffer.alloc(MIB)), true);
  for (let count = 0; count < 127; count++) named.set(String(count), prepared);
  assert.throws(() => named.assertRoom(MIB), { sqlState: '54000' });
  named.delete('0');
  named.assertRoom(MIB);

  const shared = new SharedStatements();
  const find = (index: number): Statement => shared.find(cstring(' '.repeat(200_000 + index)), '');
  const oldest = find(0);
  assert.equal(find(0), oldest);
  for (let index = 1; index < 100; index++) find(index);
  assert.notEqual(find(0), oldest);
});

test('the pool\'s SQL scan is not misled by a quoted "/*" or by a very long statement', () => {
  assert.equal(traitsOf(Buffer.from('SELECT 1 AS "/*"; COMMIT')).endsTransaction, true);
  assert.equal(traitsOf(Buffer.from(`SHOW strata.pool${' '.repeat(MIB)}b`)).concernsPool, false);
});
