/** Tests scheduled and encrypted backups to a directory. The tests depend on their order. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  cpSync,
  mkdirSync,
  mkdtempDisposableSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { ListedBackup } from '../../../src/api/recovery/tools.ts';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { newRecoveryKey } from '../../../src/object-store/encryption/keyring.ts';
import { findBackups } from '../../../src/recovery/backup-unpack.ts';
import { executable, runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const NOTES = `SELECT string_agg(note, ',' ORDER BY note) FROM notes`;
const root = mkdtempSync(join(tmpdir(), 'strata-test-scheduled-'));
const [location, keyFile] = [join(root, 'backups'), join(root, 'key')];
let platform: TestPlatform;

const ids = async () => (await findBackups(location).catch(() => [])).map(({ id }) => id);
const findings = async () => JSON.stringify((await platform.api('GET', '/doctor')).body);
const recover = (...args: string[]) => runCommand(['recover', '--backup', location, ...args], process.env);
const unpack = (name: string, ...args: string[]) =>
  recover('--key-file', keyFile, '--data-dir', join(root, name), ...args);

function filesIn(name: string): string[] {
  const entries = readdirSync(join(location, name), { recursive: true, withFileTypes: true });
  return entries.filter((entry) => entry.isFile()).map((entry) => join(entry.parentPath, entry.name));
}

async function nextBackup(): Promise<void> {
  const now = new Date().toISOString().replaceAll(':', '-');
  await waitUntil(async () => (await ids()).some((id) => id > now), 'a new backup exists', 60_000);
}

before(async () => {
  chmodSync(root, 0o711);
  mkdirSync(join(location, 'lost+found'), { recursive: true });
  writeFileSync(join(location, 'lost+found', '12'), '');
  writeFileSync(join(location, 'notes.txt'), '');
  const args = ['--backup-to', location, '--backup-interval', '1s', '--backup-keep', '2'];
  platform = await TestPlatform.start({ dataDir: join(root, 'data'), args });
  cpSync(join(platform.dataDir, 'recovery-key'), keyFile);
});
after(async () => {
  await platform?.destroy();
  rmSync(root, { recursive: true, force: true });
});

test('doctor reports a failing schedule until a backup succeeds', async () => {
  await waitUntil(async () => /backup has failed.*notes\.txt/.test(await findings()), 'doctor reports the failure');
  rmSync(join(location, 'notes.txt'));
  await waitUntil(async () => !(await findings()).includes('backup has failed'), 'the failure has ended', 60_000);
});

test('the layers of a deleted branch expire with the last backup that has them', async () => {
  await platform.psql(`CREATE TABLE notes AS SELECT 'a' AS note`);
  await platform.cli(['branches', 'create', 'dev']);
  await platform.psql('DELETE FROM notes', (await platform.cli(['connection-string', 'dev'])).stdout.trim());
  const branches = await platform.cliJson<Branch[]>(['branches', 'list', '--project', 'first']);
  const timelineId = branches.find(({ name }) => name === 'dev')!.timeline_id;
  const isStored = () => filesIn('layers').some((path) => path.includes(timelineId));
  await nextBackup();
  assert(isStored());
  await platform.cli(['branches', 'delete', 'dev', '--now', '--yes']);
  for (let count = 0; count < 3; count++) await nextBackup();
  await waitUntil(async () => (await ids()).length === 2 && !isStored(), 'two backups without the branch remain');
});

test('a start without the options keeps the schedule, and does not replace an unmounted disk', async () => {
  await platform.stop();
  renameSync(location, `${location}.away`);
  await platform.start([]);
  await waitUntil(async () => (await findings()).includes('mount its disk'), 'doctor reports the missing directory');
  await assert.rejects(platform.cli(['recovery-key', 'change']), /keyring of the scheduled backups/);
  renameSync(`${location}.away`, location);
  await nextBackup();
  writeFileSync(keyFile, (await platform.cli(['recovery-key', 'change'])).stdout);
  await platform.cli(['recovery-key', 'confirm', '--key-file', keyFile]);
});

test('a restart repeats no backup, and a manual backup replaces only a manual one', async () => {
  await platform.stop();
  const scheduled = await ids();
  await platform.start(['--backup-to', location, '--backup-interval', '365d']);
  await platform.cli(['backup', '--encrypt', location]);
  await platform.psql(`INSERT INTO notes VALUES ('b')`);
  await platform.cli(['backup', '--encrypt', location]);
  const listed = JSON.parse((await recover('--list', '-o', 'json')).stdout) as ListedBackup[];
  assert.deepEqual(listed.map(({ id }) => id).slice(0, -1), scheduled);
  await assert.rejects(platform.cli(['backup', '--no-encrypt', location]), /contains encrypted backups/);
  mkdirSync(join(location, 'owners'));
  writeFileSync(join(location, 'owners/00000001'), '');
  await assert.rejects(platform.cli(['backup', '--encrypt', location]), /the platform that replaced this one/);
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  const metrics = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
  assert.match(metrics, /^strata_backup_last_success_timestamp_seconds \d{10}$/m);
  await platform.stop();
  for (const path of filesIn('.'))
    assert.doesNotMatch(readFileSync(path, 'latin1'), /SQLite format|secrets\.json|pg_catalog/, path);
});

test('a drill writes no backup, and cleans up although its output is closed', async () => {
  // A directory below `root` can be too long for the paths of sockets.
  using temporary = mkdtempDisposableSync('/tmp/strata-test-');
  const [store, scratch] = [join(root, 'data', 'object-store'), temporary.path];
  await platform.start(['--upload-interval', '5s', '--backup-to', join(root, 'other'), '--backup-interval', '1s']);
  await platform.stop();
  const written = await findBackups(join(root, 'other')).catch(() => []);
  chmodSync(scratch, 0o711);
  const args = ['recover', '--drill', '--object-store', store, '--key-file', keyFile];
  const drill = spawn(executable, args, { env: { ...process.env, TMPDIR: scratch } });
  drill.stderr.destroy();
  assert.deepEqual(await once(drill, 'exit'), [0, null]);
  assert.doesNotMatch(readdirSync(scratch).join(), /strata-drill/);
  assert.deepEqual(await findBackups(join(root, 'other')).catch(() => []), written);
});

test('a wrong key and an altered object are clear errors', async () => {
  writeFileSync(join(root, 'wrong'), newRecoveryKey());
  await assert.rejects(unpack('newest', '--key-file', join(root, 'wrong')), /wrong recovery key/);
  await assert.rejects(unpack('data'), /already holds a platform/);
  const path = filesIn('state').find((each) => each.endsWith('-manual'))!;
  const bytes = readFileSync(path);
  writeFileSync(path, bytes.with(1000, bytes[1000]! ^ 1));
  await assert.rejects(unpack('newest'), /is corrupt/);
  writeFileSync(path, bytes);
});

test('a platform starts from the newest backup and from an older one', async () => {
  rmSync(join(location, '.partial'), { recursive: true }); // As in a copy that rclone has made.
  await unpack('newest');
  await unpack('older', '--backup-id', (await ids())[0]!);
  for (const [name, notes] of Object.entries({ newest: 'a,b', older: 'a' })) {
    const restored = await TestPlatform.start({ dataDir: join(root, name) });
    try {
      assert.deepEqual([await restored.psql(NOTES), restored.apiKey], [notes, platform.apiKey]);
      assert.doesNotMatch((await restored.cli(['doctor'])).stdout, /backups/);
      await assert.rejects(restored.cli(['backup', '--encrypt', location]), /backups of another platform/);
    } finally {
      await restored.destroy();
    }
  }
});
