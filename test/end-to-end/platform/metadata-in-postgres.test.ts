/**
 * Tests a platform whose metadata database is in Postgres: moving the metadata in and out, and the failures that it
 * survives.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { scaled, slow } from '../../extent.ts';
import { isAlive, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

const PASSWORD = 'nobody-reads-this';

let server: VanillaPostgres;
let platform: TestPlatform;
let url: string;
let directory: string;

before(async () => {
  directory = mkdtempSync(join(tmpdir(), 'strata-test-state-'));
  server = new VanillaPostgres(17);
  await server.initdb();
  await server.start();
  url = `postgres://postgres:${PASSWORD}@/postgres?host=${encodeURIComponent(server.socketDir)}`;
  platform = await TestPlatform.start();
  await platform.psql('CREATE TABLE notes AS SELECT 1 AS n');
  await addBranch('in-file');
});
after(async () => {
  await platform.destroy();
  await server[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

async function addBranch(name: string): Promise<void> {
  await platform.cli(['branches', 'create', '--name', name]);
}

async function branchesOf(which = platform): Promise<string[]> {
  const branches = await which.cliJson<{ name: string }[]>(['branches', 'list']);
  return branches.map(({ name }) => name).toSorted();
}

const fileOf = (name: string): string => join(platform.dataDir, name);

test('STRATA_STATE moves all metadata to Postgres, and later starts find it there', scaled(), async () => {
  await platform.stop();
  await platform.start([], { STRATA_STATE: url });
  assert(!existsSync(fileOf('state.db')));
  assert(existsSync(fileOf('state.db.before-postgres')));
  assert.equal(statSync(fileOf('state.json')).mode & 0o777, 0o600);
  await addBranch('in-postgres');
  await platform.killEverything();
  await platform.start([]);
  assert.deepEqual(await branchesOf(), ['in-file', 'in-postgres', 'main']);
  assert.equal(await platform.psql('SELECT n FROM notes'), '1');
  assert(!platform.logs().includes(PASSWORD) && !platform.output.includes(PASSWORD));
  assert(platform.descendants().every(({ command }) => !command.includes(PASSWORD)));
  assert.match((await platform.cli(['doctor'])).stdout, /./);
});

test('sessions keep committing while the metadata Postgres restarts', scaled(), async () => {
  const client = await platform.connect();
  await server.stop('immediate');
  const added = addBranch('meanwhile');
  for (let n = 0; n < 1000; n++) await client.query('INSERT INTO notes VALUES (2)');
  await server.start();
  await added;
  await client.end();
  assert((await branchesOf()).includes('meanwhile'));
});

test('with metadata in Postgres, adding a second safekeeper is rejected', async () => {
  await assert.rejects(platform.cli(['safekeepers', 'add']), /one safekeeper, not 3/);
});

test('a second platform on the same metadata database fails, naming the holder', slow(), async () => {
  const dataDir = join(directory, 'other');
  await assert.rejects(TestPlatform.start({ dataDir, env: { STRATA_STATE: url } }), /\(process \d+\) since/);
});

test('a metadata URL with a password is rejected as an argument, without printing the password', async () => {
  await assert.rejects(platform.cli(['start', '--state', url]), ({ stderr }: { stderr: string }) => {
    assert.match(stderr, /PGPASSWORD/);
    return !stderr.includes(PASSWORD);
  });
});

test('a backup stores the metadata as a file, and starts as an independent platform', slow(), async () => {
  const dataDir = join(directory, 'backup');
  await platform.cli(['backup', '--no-encrypt', dataDir]);
  const copy = await TestPlatform.start({ dataDir });
  assert.deepEqual(await branchesOf(copy), await branchesOf());
  await copy.destroy();
});

test('a platform stops cleanly and says why if another has taken its metadata database', slow(), async () => {
  const admin = await server.connect();
  await admin.query(`UPDATE state_holder SET session = 'of another'`);
  await admin.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'strata'`);
  const { pid } = platform;
  await waitUntil(() => !isAlive(pid), 'the platform has ended');
  assert.match(
    platform.output,
    /the platform has stopped: another platform used the database while the connection was lost/,
  );
  assert.equal(await platform.stop(), 1);
  await platform.start([]);
  assert.equal(await platform.psql('SELECT n FROM notes WHERE n = 1'), '1');
});

test('metadata moves from Postgres back to the data directory, and to Postgres again', slow(), async () => {
  assert.equal(await platform.stop(), 0);
  await platform.start(['--state', 'file']);
  assert(!existsSync(fileOf('state.json')));
  assert.equal(readFileSync(fileOf('state.db')).subarray(0, 6).toString(), 'SQLite');
  await addBranch('back');
  await platform.stop();
  await platform.start([], { STRATA_STATE: url });
  assert.deepEqual(await branchesOf(), ['back', 'in-file', 'in-postgres', 'main', 'meanwhile']);
});
