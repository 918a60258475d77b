/** Tests recoveries from an encrypted store with corrupt and missing objects. The tests depend on their order. */
import assert from 'node:assert/strict';
import { readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { TEMPLATE_TENANT_ID } from '../../../src/api/cluster/attachments.ts';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { scaled, slow } from '../../extent.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { assertScrubIsClean, LostMachines } from './lost-machines.ts';

const machines = new LostMachines();
let platform: TestPlatform;

const sql = async (branch: string, text: string) =>
  platform.psql(text, (await platform.cli(['connection-string', branch])).stdout.trim());

async function pathsOf(pattern: string): Promise<string[]> {
  const { objects } = await (await openObjectStore(machines.store)).list('');
  return objects.filter(({ name }) => new RegExp(pattern).test(name)).map(({ name }) => join(machines.store, name));
}

async function corrupt(pattern: string): Promise<void> {
  const paths = await pathsOf(pattern);
  assert.ok(paths.length > 0, pattern);
  for (const path of paths) writeFileSync(path, 'corrupt');
}

async function timelineOf(name: string): Promise<string> {
  const branch = (await platform.cliJson<Branch[]>(['branches', 'list'])).find((each) => each.name === name)!;
  const { body } = await platform.api('GET', `/projects/${branch.project_id}/branches/${branch.id}/point`);
  return (body as { timeline_id: string }).timeline_id;
}

before(async () => {
  platform = await machines.startFirst();
  await platform.psql('CREATE TABLE t AS SELECT 1 AS n');
});
after(() => machines[Symbol.asyncDispose]());

test('the loss of the newest metadata object is noticed', scaled(), async () => {
  await machines.remove(platform);
  const revert = machines.snapshot('metadata');
  rmSync((await pathsOf('^metadata/')).at(-1)!);
  await assert.rejects(machines.recover(), /metadata\/\S+ is missing, so the changes .* are lost; nothing was changed/);
  revert();
});

test('nothing is lost with a corrupt object that all branches need', scaled(), async () => {
  const shared = ['^platform', '^keyring/\\w+-\\w+$', '^metadata/.*-0{8}$', `^indexes/${TEMPLATE_TENANT_ID}`];
  for (const pattern of [...shared, 'heartbeat']) await corrupt(pattern);
  assert.deepEqual((await machines.recover('--accept-takeover')).damage, []);
  platform = await machines.start();
  assert.equal(await platform.psql('UPDATE t SET n = 2; TABLE t'), '2');
  await assertScrubIsClean(platform);
});

test('a corrupt index or WAL object is found before the claim, and costs only its branches', slow(), async () => {
  for (const name of ['no-index', 'no-wal']) await platform.cli(['branches', 'create', name]);
  await platform.cli(['branches', 'create', 'child', '--parent', 'no-index']);
  const [indexId, walId] = [await timelineOf('no-index'), await timelineOf('no-wal')];
  await platform.stop();
  const revert = machines.snapshot('layers', 'indexes');
  await platform.start(undefined, { STRATA_TEST_OFFLOAD_SECONDS: '1' });
  await sql('no-wal', 'UPDATE t SET n = 3');
  await waitUntil(async () => (await pathsOf(`^wal/.*${walId}`)).length > 0, 'the branch has a segment');
  await machines.remove(platform);
  revert();
  for (const pattern of [`^indexes/.*${indexId}`, `^wal/.*${walId}`, '^wal-batches/']) await corrupt(pattern);

  const owners = readdirSync(join(machines.store, 'owners'));
  await assert.rejects(machines.recover(), /no-index .* cannot be read.*child .* needs the pages.*--accept-loss/);
  assert.deepEqual(readdirSync(join(machines.store, 'owners')), owners);
  assert.match((await machines.recover('--accept-loss')).damage.join(), /corrupt WAL of branch no-wal/);
  platform = await machines.start();
  assert.deepEqual([await sql('main', 'TABLE t'), await sql('no-wal', 'UPDATE t SET n = -n; TABLE t')], ['2', '-2']);
  await assert.rejects(sql('child', 'TABLE t'));
  for (const name of ['child', 'no-index']) await platform.cli(['branches', 'delete', name, '--now', '--yes']);
  const isHealthy = () =>
    platform.cli(['doctor']).then(
      () => true,
      () => false,
    );
  await waitUntil(isHealthy, 'the branches are deleted');
  await platform.cli(['backup', '--no-encrypt', join(machines.directory, 'backup')]);
  await assertScrubIsClean(platform);
});
