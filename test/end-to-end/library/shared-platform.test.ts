/** Tests `connectStrata` and `strata exec` on a platform started with `strata start`. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import type { Branch, BranchList } from '../../../src/api/v2/branches.ts';
import type { ProjectList } from '../../../src/api/v2/projects.ts';
import { connectStrata, startStrata } from '../../../src/library/strata.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { column } from './sql.ts';
import { assertBuiltOnce, startWorker, tell } from './workers.ts';

let platform: TestPlatform;
let access: { url: string; key: string };

before(async () => {
  platform = await TestPlatform.start({ env: { STRATA_TEST_SCHEDULE_MS: '500' } });
  access = { url: `http://127.0.0.1:${platform.httpPort}`, key: platform.apiKey };
  await platform.psql('CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (1)');
});
after(() => platform.destroy());

async function branches(prefix: string, project = 'strata-tests'): Promise<Branch[]> {
  const { projects } = (await platform.api('GET', `/projects?search=${project}`)).body as ProjectList;
  assert.equal(projects.length, 1);
  const { body } = await platform.api('GET', `/projects/${projects[0]!.id}/branches?include_deleted=true`);
  return (body as BranchList).branches.filter(({ name }) => name.startsWith(prefix));
}

/** Makes a branch expire in `leftMs`, as if the process that leased it had stopped renewing the lease. */
async function age({ id, project_id: projectId }: Branch, leftMs: number): Promise<void> {
  const branch = { expires_at: new Date(Date.now() + leftMs).toISOString() };
  assert.equal((await platform.api('PATCH', `/projects/${projectId}/branches/${id}`, { branch })).status, 200);
}

function exec(...args: string[]): ReturnType<typeof runCommand> {
  return runCommand(['exec', '--data-dir', platform.dataDir, '--project', 'first', ...args], process.env);
}

/** Returns Node's arguments for running a script that can use the library and `column`. */
function script(code: string): string[] {
  const imports = `import { column } from '${import.meta.resolve('./sql.ts')}';
    import { connectStrata } from '${import.meta.resolve('../../../src/library/strata.ts')}';`;
  return ['--input-type=module', '-e', imports + code];
}

test('four processes on one project build a test template once, and all see a failure', (t) =>
  assertBuiltOnce(t, access, async () => (await branches('')).map(({ name }) => name)));

test('databases leased by killed processes expire, and the next run frees their space', async () => {
  const leases = await branches('test-lease-');
  assert.equal(leases.filter((lease) => lease.expires_at !== undefined).length, 4);
  const { id, project_id: projectId } = leases[0]!;
  await platform.api('PATCH', `/projects/${projectId}/branches/${id}`, { branch: { name: 'adopted' } });
  for (const lease of leases) await age(lease, 2_000);
  await waitUntil(
    async () => (await branches('test-lease-')).every((each) => each.recovery),
    'the leases have expired',
  );
  await using strata = await connectStrata(access);
  await strata.template();
  assert.deepEqual(await branches('test-lease-'), []);
  assert((await branches('adopted'))[0]?.recovery, 'a renamed branch stays recoverable');
});

test('if a process stalls building a test template, another builds it and both use that one', async (t) => {
  const [stalled, next] = await Promise.all([startWorker(t, access), startWorker(t, access)]);
  assert.equal(await tell(stalled, 'stalled'), 'building');
  stalled.kill('SIGSTOP');
  await age((await branches('test-build-'))[0]!, 600_000);
  assert.equal(await tell(next, 'stalled'), 'building');
  assert.equal(await tell(next, 'finish'), `built by ${next.pid}`);
  stalled.kill('SIGCONT');
  assert.equal(await tell(stalled, 'finish'), `built by ${next.pid}`);
  assert.deepEqual(await branches('test-build-'), []);
});

test("a test database on a shared platform has its project's rows, fsync on, no superuser", async (t) => {
  // Fake this process's clock, to check that expiry follows the platform's clock.
  t.mock.timers.enable({ apis: ['Date'], now: 0 });
  const strata = await connectStrata({ ...access, project: 'first' });
  const db = await (await strata.template({ poolSize: 2 })).lease();
  t.mock.timers.reset();
  const state = "SELECT concat_ws(' ', id, current_setting('fsync'), current_setting('is_superuser')) FROM notes";
  assert.deepEqual(await column(db.url, state), ['1 on off']);
  await assert.rejects(strata.template({ superuser: true }), /gives no role superuser privileges/);
  await waitUntil(async () => (await branches('test-lease-', 'first')).length === 3, 'the pool is full');
  await strata.close();
  assert.deepEqual(await branches('test-lease-', 'first'), []);
});

test('invalid library options are rejected with a hint', async () => {
  await assert.rejects(connectStrata({ ...access, key: 'wrong' }), /rejected the API key/);
  await assert.rejects(connectStrata({ ...access, project: 'frist' }), /project "frist" does not exist/);
  await assert.rejects(connectStrata({ ...access, url: platform.connectionString }), /form https:\/\/HOST:PORT$/);
  await assert.rejects(connectStrata({ ...access, url: `http://127.0.0.1:${platform.pgPort}` }), /port of the API/);
  await assert.rejects(connectStrata({ ...access, key: 'two\nlines' }), /invalid character/);
  await assert.rejects(startStrata({ dataDir: platform.dataDir }), /cannot become a test platform/);
  assert(!existsSync(join(platform.dataDir, 'sessions')));
});

test("strata exec returns the program's exit status, and deletes its branch", async () => {
  const code = `console.log(await column(process.env.DATABASE_URL, 'DELETE FROM notes RETURNING id'));
    console.log(await column(undefined, 'TABLE notes')); process.exitCode = 7`;
  await assert.rejects(exec('--', process.execPath, ...script(code)), { code: 7, stdout: '[ 1 ]\n[]\n' });
  await assert.rejects(exec('--', 'sh', '-c', 'kill -TERM $PPID; exec sleep 60'), { code: 143 });
  await assert.rejects(exec('--', 'no-such-program'), { code: 127, stderr: /"no-such-program" was not found/ });
  await assert.rejects(exec('--', import.meta.filename), { code: 126, stderr: /is not executable/ });
  const withoutSetup = ['exec', '--private', '--data-dir', platform.dataDir, '--files', 'sql', '--', 'true'];
  await assert.rejects(runCommand(withoutSetup, process.env), { code: 2, stderr: /--files requires --setup/ });
  await assert.rejects(exec('true'), { code: 2, stderr: /after "--"/ });
  assert.deepEqual(await branches('test-lease-', 'first'), []);
  assert.equal(await platform.psql('TABLE notes'), '1');
});

test('strata exec --keep-failed prints no password, and works if the parent branch expires', async () => {
  await platform.cli(['branches', 'create', 'preview', '--project', 'first']);
  await age((await branches('preview', 'first'))[0]!, 600_000);
  const code = script("await column(process.env.DATABASE_URL, 'DELETE FROM notes'); process.exitCode = 1");
  await assert.rejects(exec('--parent', 'preview', '--keep-failed', '--', process.execPath, ...code), {
    stderr: /- id=1\n[^]*postgresql:\/\/\w+@/,
  });
  assert.equal((await branches('test-kept-', 'first')).length, 1);
});

test("over HTTPS, connection strings use the API's host name and TLS", async () => {
  const env = {
    STRATA_API_URL: `https://localhost:${platform.httpPort}`,
    STRATA_API_KEY: access.key,
    NODE_EXTRA_CA_CERTS: join(platform.dataDir, 'tls/cert.pem'),
  };
  const code = `await using db = await (await (await connectStrata()).template()).lease();
    console.log(new URL(db.url).hostname, db.url.includes('sslmode=verify-ca&sslrootcert='), await column(db.url, 'SELECT 1'))`;
  assert.equal((await promisify(execFile)(process.execPath, script(code), { env })).stdout, 'localhost true [ 1 ]\n');
});
