/** Each role logs in through the proxy, and gets the same rows and errors as in the source. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Follow, Login } from '../../../src/api/v2/follow/follows.ts';
import { seededRandom } from '../../../src/sharding/plan/random-statements.test-data.ts';
import { rounds, scaled, slow, slowIf } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { failure, FollowedProject } from './followed-platform.ts';
import { LOGINS, outcomesOf, randomChange, SETUP } from './random-privileges.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const CHANGES_PER_ROUND = 40;
const PASSWORD = 'pre=sent @/ ü';

const pauseFile = join(mkdtempSync(join(tmpdir(), 'strata-privileges-')), 'pause');
let platform: TestPlatform;

before(async () => void (platform = await TestPlatform.start({ env: { STRATA_TEST_PAUSE: pauseFile } })));
after(async () => {
  rmSync(dirname(pauseFile), { recursive: true });
  await platform?.destroy();
});

async function follow(source: FollowedSource, name: string, ...options: string[]): Promise<FollowedProject> {
  const args = ['follow', '--yes', '--from', source.url(), '--name', name, '--method', name.split('-')[0]!, ...options];
  return new FollowedProject(platform, await platform.cliJson<Follow>(args));
}

async function uriOf({ id }: FollowedProject, branch: string, role: string): Promise<string> {
  const args = ['connection-string', branch, '--project', id, '--database', 'shop', '--role', role];
  return (await platform.cli(args)).stdout.trim();
}

function cutover({ id }: FollowedProject, passwords: string): string[] {
  const path = join(platform.dataDir, 'passwords.txt');
  writeFileSync(path, passwords);
  return ['follow', 'cutover', '--yes', id, '--passwords', path];
}

for (const method of ['logical', 'physical']) {
  test(
    `random privileges act alike in the source, a child and after a ${method} cutover (seed ${SEED})`,
    method === 'logical' ? scaled() : slow(),
    async () => {
      await using source = await FollowedSource.create();
      const [admin, random] = [await source.connect('postgres'), seededRandom(SEED)];
      const change = async (): Promise<void> => {
        for (let i = 0; i < CHANGES_PER_ROUND; i++) {
          await admin.query(randomChange(random)).catch((error: Error) => assert.doesNotMatch(error.message, /syntax/));
        }
      };
      const assertSame = async (role: string, uri: string): Promise<void> =>
        assert.deepEqual(await outcomesOf(await platform.connect(uri)), await outcomesOf(await source.connect(role)));
      await admin.query(`DROP ROLE rds_superuser; GRANT pg_read_all_data, pg_monitor TO app; ALTER ROLE app BYPASSRLS`);
      await admin.query(SETUP);
      await change();
      const project = await follow(source, method, '--unrestricted');
      for (let round = 0; round < rounds(1, 10); round++) {
        await change();
        await project.applied(await source.sql('SELECT pg_current_wal_lsn()'));
        const { id } = await project.child(`round-${round}`);
        for (const role of LOGINS) await assertSame(role, await uriOf(project, id, role));
      }
      await change();
      await source.sql(
        `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE backend_type = 'client backend' AND application_name = '' AND pid <> pg_backend_pid()`,
        'postgres',
      );
      const { logins } = await platform.cliJson<{ logins: Login[] }>(cutover(project, `ann=${PASSWORD}\n`));
      for (const role of LOGINS) {
        const login = logins.find((each) => each.role === role)!;
        for (const url of [new URL(login.connection_uri), new URL(login.pooled_connection_uri)]) {
          if (role === 'ann') assert.equal(decodeURIComponent(url.password), PASSWORD);
          else if (method === 'physical') url.password = 'old';
          await assertSame(role, url.href);
        }
      }
    },
  );

  test(
    `a restricted ${method} copy keeps the owner's defaults, and hides its passwords from children`,
    slowIf(method === 'logical'),
    async () => {
      await using source = await FollowedSource.create();
      await source.sql('DROP ROLE rds_superuser; GRANT pg_monitor TO app', 'postgres');
      await source.sql(`CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; CREATE ROLE web LOGIN;
      ALTER ROLE app SET search_path = public, extensions; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO web`);
      const project = await follow(source, `${method}-restricted`);
      const migration = `CREATE TABLE t AS SELECT user::citext; SET ROLE web; TABLE t`;
      const early = await uriOf(project, (await project.child('early')).id, 'stratadb_owner');
      assert.equal(await platform.psql(migration, early), 'stratadb_owner');
      assert.match(await failure(platform.cli(cutover(project, 'wbe=hunter2'))), /"wbe": name one of .*web/);
      assert.match(await failure(platform.cli(cutover(project, 'hunter2'))), /line 1 of the passwords is invalid/);
      const { stdout } = await platform.cli(cutover(project, 'web=hunter2'));
      assert.match(stdout, /^web: postgresql:\/\/web:hunter2@.*warning: .* bypasses row-level security/ms);
      assert.equal(await platform.psql(migration, await project.connectionString(project.branchId)), 'stratadb_owner');
      const url = new URL(await uriOf(project, (await project.child('late')).id, 'web'));
      assert.equal(await platform.psql('SELECT user', url.href), 'web');
      url.password = 'hunter2';
      await assert.rejects(platform.connect(url.href), /password authentication failed/);
      assert.doesNotMatch(platform.logs(), /hunter2/);
    },
  );
}

test("a physical cutover names and revokes a superuser's privileges, and a crash loses no password", async () => {
  await using source = await FollowedSource.create();
  await source.sql(
    `DROP ROLE rds_superuser; GRANT pg_monitor, pg_read_server_files TO app;
     GRANT UPDATE (rolsuper) ON pg_authid TO app;
     GRANT ALTER SYSTEM ON PARAMETER archive_command TO app; GRANT EXECUTE ON FUNCTION pg_ls_dir(text) TO app`,
    'postgres',
  );
  const project = await follow(source, 'physical-limits');
  const args = [...cutover(project, 'app=present'), '--no-checksums', '--accept-notes'];
  assert.match(await failure(platform.cli(args)), /archive_command.*app in pg_read_server_files.*pg_ls_dir.*pg_authid/);
  writeFileSync(pauseFile, 'cutover:end');
  const interrupted = failure(platform.cli(args));
  await waitUntil(() => readFileSync(pauseFile, 'utf8') === '', 'the branch is writable', 120_000);
  await platform.killEverything();
  rmSync(pauseFile);
  await interrupted;
  await platform.start();
  const uri = await uriOf(project, project.branchId, 'app');
  assert.equal(new URL(uri).password, 'present');
  const powers = `SELECT pg_has_role('pg_read_server_files', 'MEMBER'),
    has_function_privilege('pg_ls_dir(text)', 'EXECUTE'),
    has_any_column_privilege('pg_authid', 'UPDATE'), has_parameter_privilege('archive_command', 'ALTER SYSTEM')`;
  assert.equal(await platform.psql(powers, uri), 'f|f|f|f');
});
