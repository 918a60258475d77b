/**
 * Tests Postgres settings for an endpoint and for a project. They apply immediately, with a restart only where Postgres
 * needs one.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
});
after(async () => {
  await platform.destroy();
});

const set = (...words: string[]) => platform.cliJson<Record<string, string>>(['endpoints', 'update', ...words]);
const shown = (...names: string[]) => platform.psql(names.map((name) => `SHOW ${name}`).join('; '));
const refusal = async (...words: string[]): Promise<string> => {
  const { stderr = '' } = await set(...words).then(
    () => ({}) as { stderr?: string },
    (error: unknown) => error as { stderr?: string },
  );
  return stderr;
};

test('a changed endpoint setting takes effect at once, with a restart only if it needs one', async () => {
  const client = await platform.connect();
  await client.query('SELECT 1');
  const [postmaster] = platform.postmasters();
  assert.deepEqual(await set('work_mem=64MB', 'log_min_duration_statement=250'), {
    work_mem: '64MB',
    log_min_duration_statement: '250',
  });
  assert.equal(await shown('work_mem', 'log_min_duration_statement'), '64MB\n250ms');
  assert.equal((await client.query('SELECT 1 AS one')).rows[0].one, 1);
  assert.deepEqual(platform.postmasters(), [postmaster]);
  await client.end();

  await set('main', 'max_connections=150', 'log_min_duration_statement=default');
  assert.equal(await shown('work_mem', 'max_connections', 'log_min_duration_statement'), '64MB\n150\n-1');
  assert.notEqual(platform.postmasters()[0]!.pid, postmaster!.pid);

  await platform.stop();
  await platform.start();
  assert.equal(await shown('work_mem', 'max_connections'), '64MB\n150');
});

test('project-wide settings reach read replicas, and endpoint settings override them', async () => {
  await set('--all', 'work_mem=8MB', 'random_page_cost=1.1');
  assert.equal(await shown('work_mem', 'random_page_cost'), '64MB\n1.1');
  const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>([
    ...['endpoints', 'create', 'main', '--read-only'],
  ]);
  assert.equal(await platform.psql('SHOW work_mem; SHOW random_page_cost; SHOW max_connections', uri), '8MB\n1.1\n150');
  await set('--all', 'work_mem=9MB');
  await waitUntil(async () => (await platform.psql('SHOW work_mem', uri)) === '9MB', 'the replica has it');

  // Raise `max_connections` on the primary. The replica must raise it too, because a hot standby with a lower value
  // pauses replay.
  await set('main', 'max_connections=200');
  await platform.psql('CREATE TABLE seen AS SELECT 1 AS n');
  await waitUntil(
    async () =>
      (await platform.psql(`SELECT to_regclass('seen'), current_setting('max_connections')`, uri)) === 'seen|200',
    'the replica goes on',
  );
});

test('an invalid or forbidden endpoint setting is rejected with a hint', async () => {
  assert.match(await refusal('work_mem=64XB'), /Postgres .* rejects work_mem = 64XB: .*Valid units/);
  assert.match(await refusal('fsync=off'), /fsync cannot be set for an endpoint.*ALTER DATABASE/);
  assert.match(await refusal('search_path=evil'), /ALTER ROLE … SET search_path/);
  assert.match(await refusal('max_connections=5'), /max_connections must be between 20 and 2000, not 5/);
  assert.match(await refusal('work_mem'), /invalid setting "work_mem"|no branch/);
  await assert.rejects(platform.psql(`ALTER SYSTEM SET work_mem = '1GB'`), { hint: /strata endpoints update/ });
  await platform.psql(
    `ALTER DATABASE stratadb SET work_mem = '5MB'; ALTER ROLE CURRENT_USER SET log_statement = 'ddl'`,
  );
  assert.equal(await shown('work_mem', 'log_statement'), '5MB\nddl');
});
