import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { type IncomingMessage, request } from 'node:http';
import { request as requestSecurely } from 'node:https';
import { connect } from 'node:net';
import { networkInterfaces, tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { text } from 'node:stream/consumers';
import { Client } from 'pg';
import type { EndpointRequest } from '../api/wake.ts';
import { StrataError } from '../base/errors.ts';
import { createLog } from '../base/log.ts';
import { openClientAuthority } from '../orchestration/host/client-authority.ts';
import { encodeStartupPacket } from '../postgres/wire.ts';
import { startProxy } from './proxy.ts';
import { STARTUP_TIMEOUT_MS } from './session/packets.ts';

const PROTOCOL = 3 << 16;
const [outside] = Object.values(networkInterfaces())
  .flatMap((addresses) => addresses ?? [])
  .filter(({ internal, family }) => !internal && family === 'IPv4');

test(
  'the proxy requires TLS from remote clients, and passes their address to the wake',
  { skip: outside === undefined },
  async (context) => {
    const host = outside!.address;
    const directory = mkdtempSync(join(tmpdir(), 'strata-proxy-'));
    const requests: EndpointRequest[] = [];
    const authority = await openClientAuthority(directory);
    const proxy = await startProxy({
      host,
      port: 0,
      libraryDirs: [directory],
      certificateFor: (names) => authority.issue(names),
      refusedRoles: [],
      log: createLog({ name: 'test' }),
      wakeService: {
        wake: (request) => {
          requests.push(request);
          return Promise.reject(new StrataError('not-found', 'nobody is here'));
        },
        roleLogin: () => Promise.reject(new StrataError('not-found', 'nobody is here')),
        shardState: () => Promise.reject(new Error('not sharded')),
        personalLogin: () => Promise.resolve(undefined),
        computeOf: () => Promise.resolve(undefined),
        sendWal: () => Promise.resolve(),
      },
    });
    context.after(async () => {
      await proxy.close();
      rmSync(directory, { recursive: true });
    });
    const answerAt = (host: string): Promise<string> => {
      const socket = connect(proxy.port, host);
      socket.write(encodeStartupPacket(new Map([['user', 'me']]), PROTOCOL));
      return text(socket);
    };
    assert.match(await answerAt(host), /SFATAL.*C28000.*add sslmode=require/s);
    assert.equal(requests.length, 0);
    assert.match(await answerAt('127.16.0.7'), /nobody is here/);
    const client = new Client({ host, port: proxy.port, user: 'me', ssl: { rejectUnauthorized: false } });
    await assert.rejects(client.connect(), /nobody is here/);
    const askBy = async (send: typeof request): Promise<string> => {
      const headers = { 'neon-connection-string': 'postgresql://me:secret@127.16.0.7/db' };
      const options = { host, port: proxy.port, path: '/sql', method: 'POST', headers, rejectUnauthorized: false };
      const [answer] = (await once(send(options).end('{"query": "SELECT 1"}'), 'response')) as [IncomingMessage];
      return text(answer);
    };
    assert.match(await askBy(request), /accepts only TLS connections: use https:/);
    assert.match(await askBy(requestSecurely), /nobody is here/);
    assert.deepEqual(
      requests.map(({ serverAddress, clientAddress }) => [serverAddress, clientAddress]),
      [
        ['127.16.0.7', '127.0.0.1'],
        [host, host],
        ['127.16.0.7', host],
      ],
    );
  },
);

test('a TLS client stays connected while its wake takes longer than the startup timeout', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-proxy-'));
  const authority = await openClientAuthority(directory);
  const asked = Promise.withResolvers<void>();
  const wake = Promise.withResolvers<never>();
  const proxy = await startProxy({
    host: '127.0.0.1',
    port: 0,
    libraryDirs: [directory],
    certificateFor: (names) => authority.issue(names),
    refusedRoles: [],
    log: createLog({ name: 'test' }),
    wakeService: {
      wake: () => {
        asked.resolve();
        return wake.promise;
      },
      roleLogin: () => wake.promise,
      shardState: () => wake.promise,
      personalLogin: () => Promise.resolve(undefined),
      computeOf: () => Promise.resolve(undefined),
      sendWal: () => Promise.resolve(),
    },
  });
  context.after(async () => {
    await proxy.close();
    rmSync(directory, { recursive: true });
  });
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const client = new Client({ host: '127.16.0.7', port: proxy.port, user: 'me', ssl: { rejectUnauthorized: false } });
  const refused = assert.rejects(client.connect(), /the wake has failed/);
  await asked.promise;
  context.mock.timers.tick(2 * STARTUP_TIMEOUT_MS);
  context.mock.timers.reset();
  wake.reject(new StrataError('out-of-memory', 'the wake has failed'));
  await refused;
});
