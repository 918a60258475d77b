import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, test } from 'node:test';
import { openMetadata } from '../../../test/open-metadata.ts';
import { GenerationsClient } from '../../api/generations.ts';
import { serveRpc } from '../../base/net/rpc.ts';
import { identityOf, signToken } from '../../base/trust/identity.test-data.ts';
import { generationMethods, Settings } from './settings.ts';
import { type Metadata, STATE_FILE_NAME } from './metadata.ts';

let directory: string;
let metadata: Metadata;
let settings: Settings;

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'strata-settings-'));
  open();
});

afterEach(() => {
  metadata.close();
  rmSync(directory, { recursive: true, force: true });
});

function open(): void {
  metadata = openMetadata(join(directory, STATE_FILE_NAME));
  settings = new Settings(metadata);
}

function restart(): void {
  metadata.close();
  open();
}

test('each pageserver generation exceeds all earlier ones, even after a restart', async () => {
  assert.equal(await settings.next(0), 1);
  assert.equal(await settings.next(1), 2);
  assert.equal(await settings.isLatest(2), true);
  assert.equal(await settings.isLatest(1), false);
  restart();
  assert.equal(await settings.next(2), 3);
  assert.equal(await settings.next(40), 41);
  assert.equal(await settings.isLatest(3), false);
  await assert.rejects(settings.next(-1), { code: 'bad-request' });
});

test('a platform setting in the metadata database can be replaced and survives a restart', () => {
  assert.equal(settings.get('object-store-url'), undefined);
  settings.set('object-store-url', 'a');
  settings.set('object-store-url', 'b');
  restart();
  assert.equal(settings.get('object-store-url'), 'b');
});

test('a pageserver can obtain and validate generations over RPC', async () => {
  const secret = Buffer.alloc(32, 7);
  const server = await serveRpc({
    host: '127.0.0.1',
    port: 0,
    identity: await identityOf(secret, 'control'),
    methods: generationMethods(settings),
  });
  const token = await signToken(secret, { scope: 'pageserver' });
  const client = new GenerationsClient({ host: '127.0.0.1', port: server.port, token });
  const generation = await client.next(6);
  assert.equal(generation, 7);
  assert.equal(await client.isLatest(generation), true);
  await settings.next(0);
  assert.equal(await client.isLatest(generation), false);
  await server.close();
  await assert.rejects(client.isLatest(generation), { code: 'unavailable' });
  await client.close();
});

test('the safekeeper configuration changes by compare-and-swap, and IDs are never reused', () => {
  assert(settings.replaceSafekeepers(0, { version: 1, members: [1, 2, 3] }));
  const [newId] = settings.newSafekeeperIds(1);
  assert.equal(newId, 4);
  assert(settings.replaceSafekeepers(1, { version: 2, members: [1, 2, 3], newMembers: [1, 2, 4] }));
  assert(!settings.replaceSafekeepers(1, { version: 2, members: [1] }), 'somebody else was first');
  assert(settings.replaceSafekeepers(2, { version: 3, members: [1, 2, 3] }));
  restart();
  assert.deepEqual(settings.safekeepers, { version: 3, members: [1, 2, 3] });
  assert.deepEqual(settings.newSafekeeperIds(2), [5, 6]);
});
