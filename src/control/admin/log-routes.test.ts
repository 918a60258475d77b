import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { test } from 'node:test';
import { Api } from '../../../test/clients/control-api.ts';

test('the API streams a process log to a full-access key, with passwords redacted', async () => {
  await using api = new Api();
  const { dataDirectory, control } = api.world;
  const file = join(dataDirectory, 'logs', 'proxy.log');
  mkdirSync(join(dataDirectory, 'logs'));
  writeFileSync(file, 'one\ntwo\nthree\n');
  assert.deepEqual(await api.ok(200, 'GET', '/logs'), { logs: ['proxy'] });
  await api.refused(
    404,
    ['log "../api-key" does not exist', 'proxy'],
    'GET',
    `/logs/${encodeURIComponent('../api-key')}`,
  );

  await api.server.listen({ host: '127.0.0.1', port: 0 });
  const { port } = api.server.server.address() as AddressInfo;
  const get = (query: string, key = api.key, signal?: AbortSignal) =>
    fetch(`http://127.0.0.1:${port}/api/v2/logs/proxy?${query}`, {
      headers: { authorization: `Bearer ${key}` },
      signal: signal ?? null,
    });
  assert.equal(await (await get('lines=2')).text(), 'two\nthree\n');
  const { project } = await control.projects.create({ name: 'shop' });
  const lesser = [control.apiKeys.create('r', 'read'), control.apiKeys.create('p', 'all', project.id)];
  for (const { key } of lesser) assert.equal((await get('', key)).status, 403);

  const leave = new AbortController();
  const reader = (await get('lines=1&follow=true', api.key, leave.signal)).body!.getReader();
  let seen = '';
  const until = async (end: string) => {
    while (!seen.endsWith(end)) seen += Buffer.from((await reader.read()).value ?? []).toString();
  };
  await until('three\n');
  appendFileSync(file, "STATEMENT:  ALTER ROLE a PASSWORD 'it''s secret' CONNECTION LIMIT x\n");
  appendFileSync(file, "STATEMENT:  CREATE SUBSCRIPTION s CONNECTION 'host=a password=secret user=b'\n");
  appendFileSync(file, 'from postgres://me:secret@db.example/shop\n');
  await until('/shop\n');
  leave.abort();
  assert.equal(
    seen,
    `three
STATEMENT:  ALTER ROLE a PASSWORD '…' CONNECTION LIMIT x
STATEMENT:  CREATE SUBSCRIPTION s CONNECTION 'host=a password=… user=b'
from postgres://me:…@db.example/shop
`,
  );
});
