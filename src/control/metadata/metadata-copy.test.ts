import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { tmpdir } from 'node:os';
import { test } from 'node:test';
import { rawSql } from '../../../test/raw-sql.ts';
import { newEndpointAddress } from '../endpoints/endpoint-addresses.ts';
import { quietSample, World } from '../../../test/harness/fake-world.ts';
import { Settings } from './settings.ts';
import { copyMetadata } from './metadata-copy.ts';
import { Metadata, STATE_FILE_NAME, type BranchRow } from './metadata.ts';

test('a backup needs a timeline up to the replacement of its inherited passwords', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-copy-'));
  context.after(() => rmSync(directory, { recursive: true }));
  await using world = new World();
  const { branch } = await world.control.projects.create({});
  await world.control.operations.idle();
  world.metadata.update('branches', branch.id, { passwords_lsn: 4096 });
  const [timeline] = await copyMetadata(world.metadata, join(directory, STATE_FILE_NAME));
  assert.equal(timeline?.recordedLsn, 4096);
});

test('a metadata backup omits the object store and safekeepers, and disables subscriptions', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-copy-'));
  await using world = new World();
  const { branch, endpoint } = await world.control.projects.create({});
  await world.control.operations.idle();
  world.computes.samples.set(endpoint.id, { ...quietSample, subscriptionNames: ['news'] });
  await world.control.idleMonitor.poll();
  const { key } = world.control.apiKeys.create('deploy');
  const settings = new Settings(world.metadata);
  settings.set('object-store-url', 's3://bucket');
  settings.set('object-store-id', 'ours');
  settings.set('pageserver-generation', '7');
  const ofCluster = ['safekeepers-2', 'template-317', 'rebuilt-logs', 'loaded-backup'] as const;
  for (const name of ofCluster) settings.set(name, '{}');
  settings.replaceSafekeepers(0, { version: 9, members: [2, 5, 6], newMembers: [2, 5, 6, 7, 8] });

  const path = join(directory, STATE_FILE_NAME);
  for (let count = 0; count < 2; count++) {
    const timelines = await copyMetadata(world.metadata, path);
    assert.partialDeepStrictEqual(timelines, [{ timelineId: branch.timeline_id, isReady: true, recordedLsn: 0 }]);
  }
  assert.deepEqual(readdirSync(directory), [STATE_FILE_NAME]);
  assert.equal(statSync(path).mode & 0o777, 0o600);
  assert.equal(settings.get('object-store-id'), 'ours', 'the original is as it was');

  const metadata = Metadata.open(path);
  const copied = new Settings(metadata);
  assert.deepEqual(copied.safekeepers, { version: 1, members: [1, 2, 3, 4, 5] });
  assert.deepEqual(copied.newSafekeeperIds(1), [6]);
  assert.equal(copied.get('pageserver-generation'), '7');
  assert.deepEqual([copied.get('object-store-url'), copied.get('object-store-id')], [undefined, undefined]);
  for (const name of ofCluster) assert.equal(copied.get(name), undefined, name);
  const row = metadata.get(rawSql<BranchRow>('SELECT * FROM branches'))!;
  assert.deepEqual([row.copies_subscriptions, row.disabled_subscriptions], [1, '["news"]']);
  assert.equal(metadata.all(rawSql("SELECT * FROM endpoints WHERE subscriptions <> '[]'")).length, 0);
  assert.equal(metadata.all(rawSql("SELECT * FROM api_keys WHERE name = 'deploy'")).length, 1);
  assert(!JSON.stringify(metadata.all(rawSql('SELECT * FROM api_keys'))).includes(key));
  assert.equal(newEndpointAddress(metadata), '127.17.0.2');
  metadata.close();
  rmSync(directory, { recursive: true });
});
