/** Runs npm's and Debian's builds of Postgres 15 side by side, and moves branches between them. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, describe, test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianPostgres } from '../../clients/programs.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { amcheck } from '../../harness/vanilla.ts';

interface Branch {
  readonly id: string;
  readonly name: string;
  readonly pg_build: string;
}

const HAS_LZ4 = `SELECT 'lz4' = ANY (enumvals) FROM pg_settings WHERE name = 'default_toast_compression'`;
const FILES = `SELECT relname, relfilenode FROM pg_class WHERE relname LIKE 'words\\_%' ORDER BY 1`;
/** ICU 60 sorts the characters of later Unicode versions after all others. */
const WORDS = `CREATE TABLE words (id int PRIMARY KEY, word text COLLATE "en-x-icu", plain text);
  INSERT INTO words SELECT n, chr(n), chr(n) FROM generate_series(65, 122) AS n
    UNION ALL SELECT n, chr(n), chr(n) FROM generate_series(129280, 129791) AS n;
  CREATE INDEX words_icu ON words (word); CREATE INDEX words_plain ON words (plain);
  CREATE INDEX words_partial ON words (id) WHERE word < 'a'`;

void describe('builds of one Postgres major run side by side', { skip: noDebianPostgres }, () => {
  let platform: TestPlatform;

  const sql = async (project: string, text: string, ...branch: string[]): Promise<string> =>
    platform.psql(text, (await platform.cli(['connection-string', ...branch, '--project', project])).stdout.trim());
  const buildsOf = async (project: string): Promise<Record<string, string>> => {
    const branches = await platform.cliJson<Branch[]>(['branches', 'list', '--project', project]);
    return Object.fromEntries(branches.map(({ name, pg_build: build }) => [name, build]));
  };
  const create = (name: string, ...args: string[]) => platform.cliJson(['projects', 'create', name, ...args]);
  const change = (project: string, build: string, ...args: string[]) =>
    platform.cli(['builds', 'change', build, '--project', project, '--yes', ...args]);

  before(async () => {
    platform = await TestPlatform.start({ args: ['--pg-version', '15'] });
    await create('debian', '--pg-build', 'distribution');
  });
  after(() => platform.destroy());

  test('each project runs on its build, and the list describes both', async () => {
    assert.deepEqual([await sql('first', HAS_LZ4), await sql('debian', HAS_LZ4)], ['f', 't']);
    const builds = await platform.cliJson<{ name: string; features: string[] }[]>(['builds', '--pg-version', '15']);
    const named = (name: string) => builds.find((build) => build.name === name)!;
    assert.partialDeepStrictEqual(named('npm'), { is_default: true, project_count: 1, libraries: { icu: '60' } });
    assert.partialDeepStrictEqual(named('distribution'), { project_count: 1, features: ['icu', 'lz4'] });
  });

  test('a request cannot name a directory that the operator has not given', async () => {
    const { status, body } = await platform.api('POST', '/projects', { project: { pg_build: DEBIAN_BIN_DIR } });
    assert.equal(status, 400);
    assert.match(JSON.stringify(body), /has no build .*available: distribution/);
  });

  test('a change of build rebuilds the indexes whose collation changes, and history keeps its build', async () => {
    await sql('first', WORDS);
    const [files, lsn] = [await sql('first', FILES), await sql('first', 'SELECT pg_current_wal_flush_lsn()')];
    await platform.cliJson(['branches', 'create', 'sibling', '--project', 'first']);
    const changed = await change('first', 'distribution', '--preserve-under-name', 'before');
    assert.match(changed.stdout, /rebuilt in database stratadb: public.words_icu, public.words_partial\n/);
    const kept = (await sql('first', FILES)).split('\n').filter((line) => files.split('\n').includes(line));
    assert.deepEqual(
      kept.map((line) => line.split('|')[0]),
      ['words_pkey', 'words_plain'],
    );
    const stale = 'SELECT count(*) FROM pg_collation WHERE collversion <> pg_collation_actual_version(oid)';
    await sql('first', 'CREATE DATABASE fresh TEMPLATE template0');
    const endpoints = await platform.cliJson<{ id: string; current_state: string }[]>([
      ...['endpoints', 'list', '--project', 'first'],
    ]);
    const { id } = endpoints.find(({ current_state: state }) => state === 'active')!;
    for (const database of ['stratadb', 'fresh']) {
      const admin = await platform.connectAdmin(id, database);
      assert.deepEqual([await amcheck(admin), (await admin.query(stale)).rows], [[], [{ count: '0' }]]);
      await admin.end();
    }
    await platform.cliJson(['branches', 'create', 'past', '--project', 'first', '--at', lsn]);
    await platform.cliJson(['branches', 'create', 'child', '--project', 'first']);
    const [npm, debian] = ['npm', 'distribution'];
    assert.deepEqual(await buildsOf('first'), { main: debian, child: debian, before: npm, sibling: npm, past: npm });
    assert.deepEqual([await sql('first', HAS_LZ4, 'past'), await sql('first', HAS_LZ4, 'child')], ['f', 't']);
    await platform.cliJson(['branches', 'restore', 'main', 'before', '--project', 'first']);
    assert.equal(await sql('first', HAS_LZ4), 'f');
  });

  test('a build that cannot read the data is rejected, and the branch stays unchanged', async () => {
    await sql('debian', `SET default_toast_compression = lz4; CREATE TABLE pages AS SELECT repeat('long ', 5000) AS v`);
    await assert.rejects(change('debian', 'npm'), {
      stderr: /to the build npm: it lacks LZ4 for rows of public.pages/,
    });
    assert.deepEqual(await buildsOf('debian'), { main: 'distribution' });
    assert.equal(await sql('debian', 'SELECT length(v) FROM pages'), '25000');
  });

  test('a major upgrade to a build with another ICU rebuilds the indexes that use it', async () => {
    await create('upgraded', '--pg-build', 'distribution');
    await sql('upgraded', WORDS);
    const { stdout } = await platform.cli([
      'branches',
      'upgrade',
      'main',
      '--to',
      '17',
      '--pg-build',
      'npm',
      '--project',
      'upgraded',
      '--yes',
    ]);
    assert.match(stdout, /rebuilt in database stratadb: public.words_icu, public.words_partial\n/);
  });

  test('--pg-bin-dir gives its build to new projects and to unrecorded ones, but moves no other', async () => {
    await create('earlier', '--pg-build', 'distribution');
    await platform.stop();
    {
      using database = new DatabaseSync(join(platform.dataDir, 'state.db'));
      database.exec(`UPDATE branches SET pg_build = NULL WHERE project_id IN (SELECT id FROM projects
        WHERE name = 'earlier'); UPDATE projects SET pg_build = NULL WHERE name = 'earlier'`);
    }
    await platform.start(['--pg-bin-dir', DEBIAN_BIN_DIR]);
    assert.match(platform.output, /have the build npm, and not that of --pg-bin-dir/);
    await create('later');
    assert.deepEqual([await sql('first', HAS_LZ4), await sql('later', HAS_LZ4)], ['f', 't']);
    await platform.stop();
    await platform.start();
    assert.deepEqual([await sql('earlier', HAS_LZ4), await sql('later', HAS_LZ4)], ['t', 't']);
  });
});

test(
  'unrecorded branches get the build of the start that uploaded last',
  { skip: noDebianPostgres },
  async (context) => {
    const args = ['--upload-interval', '10s'];
    const platform = await TestPlatform.start({ args: ['--pg-version', '15', ...args] });
    context.after(() => platform.destroy());
    await platform.stop();
    {
      using database = new DatabaseSync(join(platform.dataDir, 'state.db'));
      database.exec('UPDATE branches SET pg_build = NULL; UPDATE projects SET pg_build = NULL');
    }
    await platform.start(['--pg-bin-dir', DEBIAN_BIN_DIR, ...args]);
    assert.match(platform.output, /have the build npm, and not that of --pg-bin-dir/);
  },
);
