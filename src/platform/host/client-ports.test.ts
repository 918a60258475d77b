import assert from 'node:assert/strict';
import { createServer } from 'node:net';
import { test } from 'node:test';
import { freePort } from '../../base/net/free-port.ts';
import { listen } from '../../base/net/rpc.ts';
import type { StartOptions } from '../../api/start-options.ts';
import { choosePooledPort } from './client-ports.ts';

test('a busy connection pool port is an error if chosen explicitly, and is otherwise skipped', async (context) => {
  const pgPort = await freePort();
  const choose = async (ports: Partial<StartOptions>): Promise<readonly [number | undefined, string]> => {
    let said = '';
    const options = { pgPort, httpPort: 1, ...ports } as StartOptions;
    const port = await choosePooledPort(
      options,
      { host: '127.0.0.1', libraryDirs: undefined },
      (text) => (said = text),
    );
    return [port, said];
  };
  const chosen = await freePort();
  assert.deepEqual(await choose({ pooledPort: chosen }), [chosen, '']);

  const other = createServer();
  context.after(() => other.close());
  await listen(other, '127.0.0.1', chosen);
  const inUse = `port ${chosen} is in use: choose another with --pooled-port`;
  await assert.rejects(choose({ pooledPort: chosen }), { code: 'conflict', message: inUse });
  const leftOut = [undefined, `starting without a port for pooled connections: ${inUse}`];
  assert.deepEqual(await choose({ pgPort: chosen - 1 }), leftOut);
  assert.deepEqual(await choose({ pgPort: chosen - 1, httpPort: chosen }), leftOut);
  assert.deepEqual(await choose({ pgPort: 65_535 }), [undefined, '']);
});
