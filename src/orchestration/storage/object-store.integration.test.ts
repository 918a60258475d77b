import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, test } from 'node:test';
import { stagedByGit } from '../../../test/clients/git.ts';
import { noGit, noMinio } from '../../../test/clients/programs.ts';
import { startMinio } from '../../../test/object-store/s3-servers.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { claimOwnership, heartbeatsOf, writeHeartbeat } from '../../object-store/ownership.ts';
import { chooseObjectStore } from './object-store.ts';

let directory: string;
let metadata: Metadata;
let settings: Settings;

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'strata-store-'));
  metadata = Metadata.open(join(directory, STATE_FILE_NAME));
  settings = new Settings(metadata);
});

afterEach(() => {
  metadata.close();
  rmSync(directory, { recursive: true, force: true });
});

/** Inserts a project and its branches into the metadata database. */
function addBranches(timelineIds: readonly string[]): void {
  metadata.run(
    rawSql(`INSERT INTO projects (id, tenant_id, name, pg_version, settings, default_endpoint_settings, store_passwords,
    history_retention_seconds, created_at, updated_at) VALUES ('p', 't', 'p', 17, '{}', '{}', 1, 0, 0, 0)`),
  );
  for (const id of timelineIds) {
    metadata.insert('branches', {
      ...{ id, project_id: 'p', timeline_id: id, ancestor_timeline_id: '', ancestor_lsn: 0, name: id, state: 'ready' },
      ...{ is_default: 0, protected: 0, catalog_is_seen: 0, creation_source: '' },
      ...{ state_changed_at: 0, created_at: 0, updated_at: 0 },
    } as never);
  }
}

test('git ignores an object store outside the data directory', { skip: noGit }, async () => {
  assert.deepEqual(stagedByGit(await chooseObjectStore(join(directory, 'store'), directory, settings)), []);
});

test('with no location given, the object store in the data directory is chosen at each start', async () => {
  const own = join(directory, 'object-store');
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
  assert.equal(await chooseObjectStore(own, directory, settings), own);
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
});

test('the object store can be moved to a new location only if its contents were copied', async () => {
  const [first, second] = [join(directory, 'first'), join(directory, 'second')];
  assert.equal(await chooseObjectStore(`file://${first}`, directory, settings), `file://${first}`);
  assert.equal(await chooseObjectStore(undefined, directory, settings), `file://${first}`);
  await assert.rejects(chooseObjectStore(second, directory, settings), {
    code: 'conflict',
    message: new RegExp(
      `${second} does not have the contents of file://${first}: start with --object-store file://${first}`,
    ),
  });
  cpSync(first, second, { recursive: true });
  assert.equal(await chooseObjectStore(second, directory, settings), second);
  assert.equal(await chooseObjectStore(undefined, directory, settings), second);
});

test('a platform that was recovered from a copy of a store cannot move to the original', async () => {
  const [original, copy, moved] = [join(directory, 'original'), join(directory, 'copy'), join(directory, 'moved')];
  await chooseObjectStore(original, directory, settings);
  await writeHeartbeat(heartbeatsOf(await openObjectStore(original), 0), 'stopped');
  cpSync(original, copy, { recursive: true });
  settings.set('owner-epoch', String(await claimOwnership(await openObjectStore(copy))));
  settings.set('object-store-url', copy);
  const message = new RegExp(`belongs to the previous platform.*start with --object-store ${copy}`);
  for (const isRefill of [false, true]) {
    await assert.rejects(chooseObjectStore(original, directory, settings, isRefill), { code: 'conflict', message });
  }
  assert.equal(await chooseObjectStore(undefined, directory, settings), copy);
  cpSync(copy, moved, { recursive: true });
  assert.equal(await chooseObjectStore(moved, directory, settings), moved);
});

test('an object store whose contents have disappeared is rejected', async () => {
  const own = await chooseObjectStore(undefined, directory, settings);
  rmSync(own, { recursive: true });
  await assert.rejects(chooseObjectStore(undefined, directory, settings), { code: 'conflict', message: /not mounted/ });
});

test('an emptied object store needs --refill-object-store and timelines on the local disk', async () => {
  const own = await chooseObjectStore(undefined, directory, settings);
  rmSync(own, { recursive: true });
  const next = /restore its contents, and start again; if the contents are permanently lost, --refill-object-store/;
  await assert.rejects(chooseObjectStore(undefined, directory, settings), { code: 'conflict', message: next });
  const nothing = /cannot refill the object store .*: .*pageserver\/timelines is also empty/;
  await assert.rejects(chooseObjectStore(undefined, directory, settings, true), { message: nothing });
  mkdirSync(join(directory, 'pageserver', 'timelines', 'a'.repeat(32)), { recursive: true });
  assert.equal(await chooseObjectStore(undefined, directory, settings, true), own);
  assert.equal(await chooseObjectStore(undefined, directory, settings), own, 'it is ours now');
  assert.equal(await chooseObjectStore(undefined, directory, settings, true), own, 'nothing is to be done');
  const elsewhere = join(directory, 'elsewhere');
  assert.equal(await chooseObjectStore(elsewhere, directory, settings, true), elsewhere);
  assert.equal(await chooseObjectStore(undefined, directory, settings), elsewhere);
});

test('an unmounted object store directory is rejected and left empty', async () => {
  const place = join(directory, 'mounted');
  await chooseObjectStore(place, directory, settings);
  rmSync(place, { recursive: true });
  mkdirSync(place);
  await assert.rejects(chooseObjectStore(undefined, directory, settings), { code: 'conflict', message: /not mounted/ });
  assert.deepEqual(readdirSync(place), [], 'a store is taken for mounted when it has its folders');
});

test("startup fails if branches are in neither the object store nor the pageserver's disk", async () => {
  const own = await chooseObjectStore(undefined, directory, settings);
  const [first, second] = ['a'.repeat(32), 'b'.repeat(32)];
  addBranches([first, second]);
  const refused =
    /^2 branches are neither in the object store .* nor in .*pageserver: restore the contents of one of them/;
  await assert.rejects(chooseObjectStore(undefined, directory, settings), { code: 'conflict', message: refused });
  const pageserver = join(directory, 'pageserver');
  const generation = join(pageserver, 'generation');
  mkdirSync(join(pageserver, 'timelines', first), { recursive: true });
  writeFileSync(generation, '');
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
  assert.equal(existsSync(generation), false, 'the store is to be asked for the other');
  mkdirSync(join(pageserver, 'timelines', second));
  writeFileSync(generation, '');
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
  assert.equal(existsSync(generation), true);
  rmSync(pageserver, { recursive: true });
  mkdirSync(join(own, 'indexes'));
  writeFileSync(join(own, 'indexes', 'of-a-branch'), '');
  assert.equal(await chooseObjectStore(undefined, directory, settings), own);
});

test('a platform restored from a backup accepts a copy of its object store, not an empty one', async () => {
  addBranches(['a'.repeat(32)]);
  const [empty, copied] = [join(directory, 'empty'), join(directory, 'copied')];
  const refused = { code: 'conflict', message: /^1 branch is neither in the object store .*empty nor in/ };
  await assert.rejects(chooseObjectStore(empty, directory, settings), refused);
  mkdirSync(join(copied, 'indexes'), { recursive: true });
  mkdirSync(join(copied, '.partial'));
  writeFileSync(join(copied, 'indexes', 'of-a-branch'), '');
  assert.equal(await chooseObjectStore(copied, directory, settings), copied);
  assert.equal(await chooseObjectStore(undefined, directory, settings), copied);
});

test('an object store directory that cannot be created is rejected with a hint', async () => {
  const file = join(directory, 'file');
  writeFileSync(file, '');
  for (const path of [join(file, 'below'), file, '/proc/strata', '/proc/strata/below']) {
    await assert.rejects(chooseObjectStore(path, directory, settings), {
      message: new RegExp(`^cannot use the object store ${path}: .*; check`),
    });
  }
});

test('an object store that belongs to another platform is rejected', async () => {
  const shared = join(directory, 'shared');
  await chooseObjectStore(shared, directory, settings);
  const other = mkdtempSync(join(tmpdir(), 'strata-store-'));
  const otherState = Metadata.open(join(other, STATE_FILE_NAME));
  try {
    await assert.rejects(chooseObjectStore(shared, other, new Settings(otherState)), {
      message: /belongs to another platform .*state\.db was lost or emptied/,
    });
  } finally {
    otherState.close();
    rmSync(other, { recursive: true });
  }
});

test('S3 configuration errors are reported with a hint', { skip: noMinio }, async (context) => {
  const server = await startMinio();
  context.after(() => server.stop());
  const keys = ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY'];
  const before = keys.map((key) => process.env[key]);
  context.after(() =>
    keys.forEach((key, index) => {
      if (before[index] === undefined) delete process.env[key];
      else process.env[key] = before[index];
    }),
  );
  const choose = (url: string): Promise<string> => chooseObjectStore(url, directory, settings);
  const place = `endpoint=${server.endpoint}&region=us-east-1`;
  for (const key of keys) process.env[key] = 'wrong';
  const wrong = `s3://${server.bucket}/p?${place}`;
  await assert.rejects(choose(wrong), ({ code, message }: { code: string; message: string }) => {
    assert.equal(code, 'forbidden', message);
    assert(message.includes(wrong) && /check the credentials/.test(message), message);
    return true;
  });
  process.env['AWS_ACCESS_KEY_ID'] = server.credentials.accessKeyId;
  process.env['AWS_SECRET_ACCESS_KEY'] = server.credentials.secretAccessKey;
  await assert.rejects(choose(`s3://no-such-bucket?${place}`), {
    code: 'bad-request',
    message: /no-such-bucket.*check the name of the bucket, or create the bucket/,
  });
  await assert.rejects(choose('s3://strata?endpoint=http://127.0.0.1:9&region=us-east-1'), {
    code: 'unavailable',
    message: /check endpoint=… in the URL, and that the server is running/,
  });
  await assert.rejects(choose('gopher://x'), { code: 'bad-request', message: /expected a path or s3/ });
  assert.equal(await choose(wrong), `${wrong}&checksums=crc32&conditional-puts=true`);
  assert.equal(settings.get('object-store-url'), wrong, 'what a server can do is found out at each start');
});
