/** Tests the library on a private platform. The tests share one data directory, and run in order. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { globSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { findPlatform } from '../../../src/cli/client/platform.ts';
import { failureReport, vitestFixture } from '../../../src/library/fixtures.ts';
import { type Lease, leaseForTest, startStrata, type Strata, withLease } from '../../../src/library/strata.ts';
import { runDirectoryOf } from '../../../src/orchestration/host/platform-directory.ts';
import { scaled, slow } from '../../extent.ts';
import { executable, runCommand } from '../../harness/cli.ts';
import { isAlive, kill, waitUntil } from '../../harness/platform.ts';
import { column } from './sql.ts';
import { assertBuiltOnce, startWorker, tell } from './workers.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-library-'));
// Use a data directory whose path exceeds the length limit of a Unix socket path.
const dataDir = join(root, `a project ${'x'.repeat(100)}`);
const NOTES = "CREATE TABLE notes (id serial PRIMARY KEY, body text); INSERT INTO notes (body) VALUES ('seed')";
let strata: Strata;
let buildCount = 0;

after(async () => {
  await runCommand(['stop', '--data-dir', dataDir], process.env);
  for (const path of [runDirectoryOf(dataDir), root]) rmSync(path, { recursive: true, force: true });
});

async function setup(url: string): Promise<void> {
  buildCount++;
  await column(url, NOTES);
}

async function branchNames(): Promise<string[]> {
  const { api } = findPlatform(dataDir);
  const { projects } = await api.request('GET /projects', { query: { search: 'tests-' } });
  const { branches } = await api.request('GET /projects/:project/branches', {
    project: projects[0]!.id,
    query: { include_deleted: true },
  });
  return branches.map(({ name }) => name);
}

async function hasNoLeases(): Promise<boolean> {
  return !(await branchNames()).some((name) => name.startsWith('test-lease-'));
}

function processTree(pid = findPlatform(dataDir).file.pid): number[] {
  try {
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? [];
    return [pid, ...children.flatMap((child) => processTree(Number(child)))];
  } catch {
    return [];
  }
}

test('four processes on one platform build a test template once, and all see a failure', scaled(), async (t) => {
  await assertBuiltOnce(t, { dataDir }, branchNames);
  strata = await startStrata({ dataDir });
  assert.equal(statSync(join(dataDir, 'sessions')).mode & 0o777, 0o700);
  assert.match((await runCommand(['branches', 'list', '--data-dir', dataDir], process.env)).stdout, /test-template-/);
});

test("a killed test process's databases are deleted, and another process builds its template", async (t) => {
  const [first, second] = await Promise.all([startWorker(t, { dataDir }), startWorker(t, { dataDir })]);
  assert.equal(await tell(first, 'interrupted'), 'building');
  const waiting = tell(second, 'interrupted');
  first.kill('SIGKILL');
  assert.equal(await waiting, 'building');
  assert.equal(await tell(second, 'finish'), `built by ${second.pid}`);
  second.kill('SIGKILL');
  await waitUntil(hasNoLeases, 'the leases are deleted');
});

test('a test template is rebuilt when its input files change, and is read-only once built', async () => {
  const migrations = join(root, '(migrations)');
  mkdirSync(migrations);
  const urls: string[] = [];
  for (const text of ['one', 'one', 'two', 'one']) {
    writeFileSync(join(migrations, '1.sql'), text);
    await strata.template({ files: [migrations], setup: (url) => urls.push(url), poolSize: 0 });
  }
  assert.equal(urls.length, 2);
  await assert.rejects(column(urls[0]!, 'SELECT 1'), /endpoint/);
  await assert.rejects(strata.template({ files: [migrations, 'migratoins/**'] }), /no file matches "migratoins/);
  await assert.rejects(strata.template({ file: [] } as never), /no option "file": use files/);
  await assert.rejects(strata.template({ setup: setup.bind(null) }), /add a "key"/);
  await assert.rejects(strata.template({ poolSize: -1 }), /from 0 to 64, not -1/);
});

test('a test template is discarded if an input file changes during its setup', async () => {
  const file = join(root, 'edited.sql');
  const edits = ['2'];
  const load = (url: string): Promise<unknown> => {
    for (const text of edits.splice(0)) writeFileSync(file, text);
    return column(url, `CREATE TABLE version AS SELECT ${readFileSync(file, 'utf8')}`);
  };
  for (const expected of [2, 1]) {
    writeFileSync(file, '1');
    const template = strata.template({ files: [file], setup: load, poolSize: 0 });
    assert.deepEqual(await withLease(template, ({ url }) => column(url, 'TABLE version')), [expected]);
  }
});

test('a setup function loads a fixture file with COPY', async (t) => {
  const file = join(tmpdir(), `strata-fixture-${process.pid}`);
  writeFileSync(file, '7\n', { mode: 0o644 });
  t.after(() => rmSync(file));
  const load = (url: string) => column(url, `CREATE TABLE loaded (n int); COPY loaded FROM '${file}'`);
  const template = strata.template({ setup: load, poolSize: 0 });
  assert.deepEqual(await withLease(template, ({ url }) => column(url, 'TABLE loaded')), [7]);
});

test('building a test template fails if its setup function leaves a connection open', slow(), async () => {
  const uncommitted = async (url: string): Promise<void> => {
    const client = new Client(url).on('error', () => {});
    await client.connect();
    await client.query('BEGIN; CREATE TABLE lost ()');
  };
  await assert.rejects(strata.template({ setup: uncommitted }), /left a connection open \(idle in transaction\)/);
  assert.doesNotMatch((await branchNames()).join(), /test-build/);
});

test('a test template includes a statement that its setup function did not await', async () => {
  const unawaited = async (url: string): Promise<void> => {
    const client = new Client(url);
    await client.connect();
    void client.query('SELECT pg_sleep(0.3); CREATE TABLE late AS SELECT 1').finally(() => client.end());
  };
  const template = strata.template({ setup: unawaited, poolSize: 0 });
  assert.deepEqual(await withLease(template, ({ url }) => column(url, 'TABLE late')), [1]);
});

test('commits, notifications, roles and settings stay within their leased test database', async (t) => {
  const seeded = await strata.template({ setup });
  const [own, other] = await Promise.all([leaseForTest(t, seeded), leaseForTest(t, seeded)]);
  const listen = async (url: string): Promise<{ heard: Promise<{ payload: string }[]> }> => {
    const client = new Client(url);
    await client.connect();
    // The leased database must still exist while the test's `after` hook runs.
    t.after(() => client.query('SELECT pg_sleep(0.1)').finally(() => client.end()));
    await client.query('LISTEN news');
    return { heard: once(client, 'notification') };
  };
  const listeners = await Promise.all([listen(own.url), listen(other.url)]);
  await column(own.url, "INSERT INTO notes (body) VALUES ('own'); CREATE ROLE clerk; NOTIFY news, 'own'");
  await column(own.url, "ALTER ROLE ALL SET work_mem = '7MB'");
  await column(other.url, "NOTIFY news, 'other'");
  assert.deepEqual(await Promise.all(listeners.map(async ({ heard }) => (await heard)[0]!.payload)), ['own', 'other']);
  const state = "SELECT concat_ws(' ', max(id), to_regrole('clerk'), current_setting('work_mem')) FROM notes";
  assert.deepEqual(await column(own.url, state), ['2 clerk 7MB']);
  assert.deepEqual(await column(other.url, state), ['1 4MB']);
  assert.deepEqual(await withLease(seeded, ({ url }) => column(url, state)), ['1 4MB']);
});

test('a leased test database allows superuser commands, and its diff shows the changed rows', async () => {
  const db = await (await strata.template({ setup })).lease();
  assert.deepEqual(await column(db.url, 'SHOW fsync'), ['off']);
  await column(
    db.url,
    `CREATE EXTENSION pageinspect; CREATE ROLE postgres SUPERUSER;
     CREATE FUNCTION note() RETURNS event_trigger
       LANGUAGE plpgsql AS 'BEGIN UPDATE notes SET body = tg_tag || chr(8232); END';
     CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note(); CREATE SCHEMA extra`,
  );
  const rows = [
    { change: 'update', before: { id: '1', body: 'seed' }, after: { id: '1', body: 'CREATE SCHEMA\u2028' } },
  ];
  assert.deepEqual((await db.diff()).tables, [
    { database: 'stratadb', schema: 'public', name: 'notes', inserted: 0, updated: 1, deleted: 0, rows },
  ]);
  await column(db.url, 'DROP EVENT TRIGGER note; DROP TABLE notes');
  await column(db.url, 'CREATE DATABASE other');
  const report = await failureReport({ ...db, keep: async () => '' });
  assert.match(report, /"notes": the table was dropped/);
  assert.match(report, /database other\nthe database is new/);
  await Promise.all([db.release(), db.release()]);
  await assert.rejects(column(db.url, 'SELECT 1'), /endpoint/);
  await assert.rejects(db.keep(), /has been released/);
});

test("a template without a superuser has an owner's privileges, in its setup and in its leases", async () => {
  const migrate = (url: string) => column(url, 'CREATE ROLE admin SUPERUSER');
  await strata.template({ setup: migrate, poolSize: 0 });
  await assert.rejects(strata.template({ setup: migrate, superuser: false }), { code: '42501' });
  await using db = await (
    await strata.template({ setup: (url) => column(url, NOTES), superuser: false, poolSize: 0 })
  ).lease();
  const change = "CREATE EXTENSION pgcrypto; UPDATE notes SET body = current_setting('is_superuser')";
  await column(db.url, change);
  assert.deepEqual((await db.diff()).tables[0]!.rows[0]!.after, { id: '1', body: 'off' });
  await assert.rejects(strata.template({ superuser: 'no' } as never), /must be true or false/);
});

test('a new test database keeps its commits through a checkpoint, and through a crash of its Postgres', async () => {
  const seeded = await strata.template({ setup, poolSize: 0 });
  await using checkpointed = await seeded.lease();
  await column(checkpointed.url, 'DELETE FROM notes; SELECT pg_switch_wal(); CHECKPOINT; CHECKPOINT');
  assert.equal((await checkpointed.diff()).tables[0]!.deleted, 1);

  await using crashed = await seeded.lease();
  await column(crashed.url, "UPDATE notes SET body = 'committed'");
  const [pidFile] = await column(crashed.url, "SELECT pg_read_file('postmaster.pid')");
  const postmaster = Number.parseInt(String(pidFile));
  kill(postmaster);
  const body = () => column(crashed.url, 'SELECT body FROM notes');
  await waitUntil(async () => !isAlive(postmaster) && (await body().catch(() => undefined)) !== undefined, 'a restart');
  assert.deepEqual(await body(), ['committed']);
});

test("a branch that is reused for another test has none of the first test's data, and rejects its URL", async () => {
  const seeded = await strata.template({ key: 'recycled', setup: (url) => column(url, NOTES), poolSize: 0 });
  const { api } = findPlatform(dataDir);
  const project = (await api.request('GET /projects')).projects[0]!.id;
  const branchOf = async ({ url }: Lease): Promise<string> => {
    const endpoint = String((await column(url, "SELECT substring(current_setting('data_directory'), 'ep-[^/]+')"))[0]);
    return (await api.request('GET /projects/:project/endpoints/:endpoint', { project, endpoint })).endpoint.branch_id;
  };
  const state = `SELECT concat_ws(' ', max(body), nextval('notes_id_seq'), to_regrole('clerk'), to_regclass('extra'))
    FROM notes`;
  /** Resolves to true if the next lease has the same branch. */
  const isReusedAfter = async (use: (db: Lease, branch: string) => Promise<unknown>): Promise<boolean> => {
    const first = await seeded.lease();
    const branch = await branchOf(first);
    await column(first.url, "UPDATE notes SET body = 'first'; CREATE TABLE extra AS SELECT nextval('notes_id_seq')");
    await use(first, branch);
    await first.release();
    await assert.rejects(column(first.url, 'SELECT 1'), /endpoint/);
    await using second = await seeded.lease();
    assert.deepEqual(await column(second.url, state), ['seed 2']);
    await assert.rejects(column(first.url, 'SELECT 1'), /endpoint/);
    const isReused = (await branchOf(second)) === branch;
    await column(second.url, 'DELETE FROM notes');
    assert.deepEqual(
      (await second.diff()).tables.map(({ name, deleted }) => [name, deleted]),
      [['notes', 1]],
    );
    return isReused;
  };
  // Retry, because on a slow machine the branch's WAL may reach the safekeeper before the test database is released.
  // The branch cannot be reused then.
  await waitUntil(() => isReusedAfter(async () => {}), 'a branch is reused', 120_000);
  await isReusedAfter(({ url }) => column(url, 'CREATE ROLE clerk'));
  assert(!(await isReusedAfter((db) => db.diff())));
  const body = { branch: { name: 'renamed' } };
  const rename = (_: Lease, branch: string) =>
    api.request('PATCH /projects/:project/branches/:branch', { project, branch, body });
  assert(!(await isReusedAfter(rename)));
});

test('a test database can be released while unused, or with open connections and locks', async () => {
  const seeded = await strata.template({ key: 'recycled', setup: (url) => column(url, NOTES), poolSize: 0 });
  const unused = await Promise.all([seeded.lease(), seeded.lease(), seeded.lease()]);
  await Promise.all(unused.map((db) => db.release()));
  const busy = await seeded.lease();
  const client = await new Client(busy.url).on('error', () => {}).connect();
  await client.query("BEGIN; DELETE FROM notes; PREPARE TRANSACTION 'left'");
  const blocked = assert.rejects(client.query('DELETE FROM notes'));
  await busy.release();
  await blocked;
  await using next = await seeded.lease();
  assert.deepEqual(await column(next.url, 'DELETE FROM notes RETURNING body'), ['seed']);
});

test('new test databases wait for pending deletions, so computes do not pile up', slow(), async () => {
  const seeded = await strata.template({ setup });
  const work = async (): Promise<void> => {
    for (let round = 0; round < 20; round++) {
      assert.deepEqual(await withLease(seeded, ({ url }) => column(url, 'DELETE FROM notes RETURNING id')), [1]);
      assert(readdirSync(join(dataDir, 'own-wal')).length < 25);
    }
  };
  await Promise.all([work(), work(), work(), work()]);
});

test('strata exec --private runs the setup command once', async () => {
  const exec = (command: string, ...flags: string[]) =>
    runCommand(
      ['exec', '--private', '--data-dir', dataDir, '--setup', command, ...flags, '--', 'printenv', 'PGDATABASE'],
      process.env,
    );
  assert.deepEqual(await exec('echo migrating'), { stdout: 'stratadb\n', stderr: 'migrating\n' });
  assert.deepEqual(await exec('echo migrating'), { stdout: 'stratadb\n', stderr: '' });
  assert.equal((await exec('echo migrating', '--no-superuser')).stderr, 'migrating\n');
  await assert.rejects(exec('kill -INT $PPID; sleep 1'), { stdout: '', stderr: /interrupted by SIGINT/ });
  await assert.rejects(exec('exit 3'), { code: 1, stdout: '', stderr: /setup command failed with exit status 3/ });
});

test('a failed test prints its changed rows, and a URL that works after a platform restart', async (t) => {
  const printed = t.mock.method(console, 'error', () => {});
  const failing = withLease(strata.template({ setup }), async ({ url }) => {
    await column(url, "UPDATE notes SET body = 'evidence'");
    throw new Error('expected failure');
  });
  await assert.rejects(failing, /expected failure/);
  const report = String(printed.mock.calls[0]!.arguments[0]);
  assert.match(report, /~ id=1 {2}body: seed → evidence/);
  const tombstones = () => globSync('object-store/indexes/*/*-deleted', { cwd: dataDir });
  const tombstonesBefore = tombstones();
  await strata.close();
  await assert.rejects(strata.template(), /is closed/);
  assert.throws(() => findPlatform(dataDir), /not running/);
  assert(tombstonesBefore.length > 8 && tombstones().length < tombstonesBefore.length / 2);

  const command = `exec "$0" ${/npx --no -- strata (.*)/.exec(report)![1]}`;
  const holder = spawn('sh', ['-c', command, executable], { stdio: ['ignore', 'pipe', 'inherit'] });
  t.after(() => void holder.kill());
  await once(holder.stdout, 'data');
  assert.deepEqual(await column(/postgresql:\S+/.exec(report)![0], 'SELECT body FROM notes'), ['evidence']);
  strata = await startStrata({ dataDir });
});

test('the Vitest fixture prints the changed rows of a test only if it has failed', async (t) => {
  const printed = t.mock.method(console, 'error', () => {});
  const fixture = vitestFixture(strata.template({ setup }));
  for (const state of ['pass', 'fail']) {
    await fixture({ task: { result: { state } } }, async ({ url }) => {
      await column(url, `UPDATE notes SET body = '${state}'`);
    });
  }
  assert.equal(printed.mock.callCount(), 1);
  assert.match(String(printed.mock.calls[0]!.arguments[0]), /body: seed → fail[^]*postgresql:/);
});

test('a platform crash keeps test templates, and deletes the databases leased to tests', async () => {
  const seeded = await strata.template({ setup });
  await column((await seeded.lease()).url, 'DELETE FROM notes');
  processTree().forEach(kill);
  await assert.rejects(seeded.lease(), /test platform has stopped/);
  strata = await startStrata({ dataDir });
  assert(await hasNoLeases());
  await using db = await (await strata.template({ setup })).lease();
  assert.deepEqual(await column(db.url, 'SELECT body FROM notes'), ['seed']);
  assert.equal(buildCount, 1);
  await runCommand(['scrub', '--data-dir', dataDir], process.env);
});

test('one platform serves several Postgres versions', slow(), async () => {
  await using older = await startStrata({ dataDir, pgVersion: 15 });
  await using db = await (await older.template({ setup })).lease();
  assert.match(String(await column(db.url, 'DELETE FROM notes; SHOW server_version')), /^15\./);
  assert.equal((await db.diff()).tables[0]!.deleted, 1);
});

test("the library's private platform exits after the last process using it is killed", async (t) => {
  const runner = await startWorker(t, { dataDir });
  assert.match(await tell(runner, 'contested'), /^built by/);
  await strata.close();
  const pids = processTree();
  assert(pids.length > 5);
  runner.kill('SIGKILL');
  await waitUntil(() => !pids.some(isAlive), 'all processes have exited');
  assert.deepEqual(readdirSync(join(dataDir, 'own-wal')), []);
});

test('a test platform stops if its directory is deleted, and a new one starts', slow(), async (t) => {
  const options = { dataDir: join(root, 'deleted') };
  await startStrata(options);
  const runDir = runDirectoryOf(options.dataDir);
  t.after(() => rmSync(runDir, { recursive: true, force: true }));
  const pids = processTree(findPlatform(options.dataDir).file.pid);
  rmSync(options.dataDir, { recursive: true, maxRetries: 5 });
  await waitUntil(() => !pids.some(isAlive), 'all processes have exited');
  await using next = await startStrata(options);
  assert.deepEqual(await withLease(next.template({ poolSize: 0 }), ({ url }) => column(url, 'SELECT 1')), [1]);
});

test('a data directory that belongs to another user is rejected', async (t) => {
  t.mock.method(process as { geteuid(): number }, 'geteuid', () => 12_345);
  await assert.rejects(startStrata({ dataDir }), /belongs to user ID \d+: run the tests as that user/);
});

test('strata start rejects the directory of a test platform', async () => {
  await assert.rejects(runCommand(['start', '--data-dir', dataDir], process.env), /belongs to a test platform/);
});
