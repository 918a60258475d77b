/** Tests `strata dev` with real git repositories: the mapping of branches, the env file and the local platform. */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, renameSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { noGit } from '../../clients/programs.ts';
import { Developer, invite, logIn, withKey } from '../../harness/developer.ts';
import { TestPlatform } from '../../harness/platform.ts';

const DAY_MS = 86_400_000;

interface Result {
  readonly branch: Branch;
  readonly created: boolean;
  readonly env_file: string;
}

const dev = async (person: Developer, ...args: string[]): Promise<Result> =>
  JSON.parse((await person.strata('dev', '-o', 'json', ...args)).stdout) as Result;

describe('strata dev', { skip: noGit }, () => {
  let platform: TestPlatform;
  const nameAt = (uri: string): Promise<string> => platform.psql('SELECT name FROM branch', uri);

  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql("CREATE TABLE branch AS SELECT 'base' AS name");
    await platform.cli(['branches', 'create', 'staging']);
    await platform.psql("UPDATE branch SET name = 'production'");
  });
  after(() => platform?.destroy());

  test("each git branch of each person has its own database, and git's main is not production", async () => {
    using ada = await logIn(platform, 'ada');
    using bob = await logIn(platform, 'bob');
    for (const person of [ada, bob]) person.write('strata.json', '\uFEFF{ "base": "staging" }\r\n');
    assert.equal((await dev(ada)).branch.name, 'dev/ada/main');
    await platform.psql("UPDATE branch SET name = 'ada'", ada.url());
    await dev(bob);
    await ada.git('checkout', '-b', 'fix/größe');
    assert.equal((await dev(ada)).branch.name, 'dev/ada/fix/größe');
    assert.deepEqual(await Promise.all([ada.url(), bob.url()].map(nameAt)), ['base', 'base']);
    await ada.git('checkout', 'main');
    assert.equal((await dev(ada)).created, false);
    assert.deepEqual(await Promise.all([ada.url(), platform.connectionString].map(nameAt)), ['ada', 'production']);

    await ada.git('checkout', '-b', `${'long/'.repeat(60)}name`);
    ada.runsInProcess = false;
    const [first, second] = await Promise.all([dev(ada), dev(ada)]);
    ada.runsInProcess = true;
    assert.equal(first.branch.id, second.branch.id);
    await ada.git('checkout', '--detach');
    assert.match((await dev(ada)).branch.name, /^dev\/ada\/detached:my shop-\w{8}$/);
  });

  test('a branch connects as the role that the repository names, which also runs its script', async () => {
    await platform.cli(['branches', 'create', 'owned', '--parent', 'staging']);
    await platform.psql('CREATE ROLE app LOGIN', (await platform.cli(['connection-string', 'owned'])).stdout.trim());
    using ina = await logIn(platform, 'ina');
    ina.write('strata.json', '{ "base": "owned", "role": "app" }');
    await dev(ina);
    assert.equal(await platform.psql('SELECT session_user', ina.url()), 'app');
    ina.write('up.sql', 'SELECT');
    const created = await ina.strata(
      'merge-requests',
      'create',
      'dev/ina/main',
      '--title',
      'x',
      '--script',
      'up.sql',
      '-o',
      'json',
    );
    assert.match(created.stdout, /"role_name": ?"app"/);
    await assert.rejects(dev(ina, '--role', 'nobody'), /has no role \\"nobody/);
  });

  test('people who share a key get different databases, and a sandbox key keeps its limits', async () => {
    const { key } = await platform.cliJson<{ key: string }>([
      ...['api-keys', 'create', 'shared', '--sandbox', 'staging', '--branch-ttl', '1d'],
    ]);
    const ids = new Set<string>();
    for (let count = 0; count < 2; count++) {
      using person = await withKey(platform, key);
      const { branch } = await dev(person);
      assert.equal((await dev(person)).branch.id, branch.id);
      assert(Date.parse(branch.expires_at!) <= Date.now() + DAY_MS);
      assert.equal(await nameAt(person.url()), 'base');
      ids.add(branch.id);
    }
    assert.equal(ids.size, 2);
  });

  test("a branch that is another person's, or has become production, is not used", async () => {
    using maria = await logIn(platform, 'maria', 'maintainer');
    await platform.cli(['branches', 'create', 'dev/maria/main']);
    await assert.rejects(dev(maria), /dev\/maria\/main belongs to an admin/);
    await maria.git('checkout', '-b', 'next');
    await maria.strata('branches', 'create', 'dev/maria/next', '--restricted');
    await assert.rejects(dev(maria), /is a default, protected or restricted branch/);
    await maria.git('checkout', '-b', 'copy');
    maria.write('strata.json', '{ "base": "dev/maria/next" }');
    await assert.rejects(dev(maria), /branch dev\/maria\/next is restricted/);
    assert(!existsSync(join(maria.directory, '.env')));
  });

  test('each run extends the expiration, unless it was removed, and a deleted branch is created again', async () => {
    using eva = await logIn(platform, 'eva');
    const days = ({ branch }: Result): number => Math.round((Date.parse(branch.expires_at!) - Date.now()) / DAY_MS);
    assert.equal(days(await dev(eva)), 14);
    await eva.strata('branches', 'set-expiration', 'dev/eva/main', '--expires-in', '1h');
    eva.write('strata.json', '{ "expires_in": "30d" }');
    assert.equal(days(await dev(eva)), 30);
    await eva.strata('branches', 'set-expiration', 'dev/eva/main', '--never');
    assert.equal((await dev(eva)).branch.expires_at, undefined);
    await eva.strata('branches', 'delete', '--yes', 'dev/eva/main');
    assert.equal((await dev(eva, '--parent', 'staging')).created, true);
    assert.equal(await nameAt(eva.url()), 'base');
  });

  test('a program gets the database, and its exit status is returned', async () => {
    using pia = await logIn(platform, 'pia');
    pia.env['DATABASE_URL'] = 'postgresql://elsewhere/';
    const script = 'console.log(process.env.DATABASE_URL); process.exit(3)';
    const failure = await pia.strata('dev', '--', process.execPath, '-e', script).catch((error: unknown) => error);
    assert.partialDeepStrictEqual({ ...(failure as object) }, { code: 3, stdout: `${pia.url()}\n` });
    await assert.rejects(pia.strata('dev', '--', 'no-such-program'), { code: 127 });
    await assert.rejects(pia.strata('dev', 'npm', 'start'), /put the program after "--"/);
    await assert.rejects(pia.strata('dev'), /DATABASE_URL is set in this shell/);
    pia.env['DATABASE_URL'] = pia.url();
    await pia.git('checkout', '-b', 'next');
    assert.match((await pia.strata('dev')).stderr, /DATABASE_URL in this shell still names the previous branch/);
  });

  test("the application's URL keeps its database and parameters, also in a new worktree", async () => {
    using ivo = await logIn(platform, 'ivo');
    const query = 'options=-c%20work_mem%3D5MB&application_name=app';
    ivo.write('.env', `NAME=shop\nDATABASE_URL="postgresql://me:pw@localhost/\${NAME}?sslmode=disable&${query}"\n`);
    assert.match((await ivo.strata('dev')).stderr, /has no database "shop", so the application gets stratadb/);
    for (const name of ['shop', 'other']) await ivo.strata('databases', 'create', name, '--branch', 'dev/ivo/main');
    await dev(ivo);
    const seen =
      "SELECT concat_ws(' ', current_database(), current_setting('work_mem'), current_setting('application_name'))";
    assert.equal(await platform.psql(seen, ivo.url()), 'shop 5MB app');
    ivo.write('.git/info/exclude', '.env*\n');
    ivo.write('.env.test', 'DATABASE_URL=postgresql://localhost/shop_test\n');
    await ivo.git('worktree', 'add', '--force', '../second', 'main');
    ivo.directory = join(ivo.home, 'second');
    const ofTests = await ivo.strata('dev', '--mode', 'test', '--', 'printenv', 'DATABASE_URL');
    assert.equal(ofTests.stdout.trim(), 'postgresql://localhost/shop_test');
    for (const name of ['.env', '.env.test']) assert.equal(ivo.read(name), ivo.read(`../my shop/${name}`));
    ivo.write('.env', 'DATABASE_URL=postgresql://localhost/unknown\n');
    await assert.rejects(ivo.strata('dev'), /has no database "unknown", but .*: name one in --database/);
    await dev(ivo, '--database', 'other');
    await dev(ivo);
    assert.equal(new URL(ivo.url()).pathname, '/other');
  });

  test('tests get the database of .env.test in every variable, and never the development data', async () => {
    using max = await logIn(platform, 'max');
    const server = 'postgresql://app@db.example.com';
    max.write('.env', `DATABASE_URL=${server}/stratadb\nDIRECT_URL=${server}/stratadb\n`);
    max.write('.env.test', `DATABASE_URL=${server}/shop_test\n`);
    const program = ['--', 'sh', '-c', 'printenv DATABASE_URL DIRECT_URL POSTGRES_URL PGDATABASE'];
    const databases = async (...args: string[]) => [
      ...new Set(
        (await max.strata('dev', ...args)).stdout
          .trim()
          .replace(/^.*\/|\?.*/gm, '')
          .split('\n'),
      ),
    ];
    assert.deepEqual(await databases(...program, 'test'), ['shop_test']);
    assert.deepEqual(await databases('--mode', 'development', ...program), ['stratadb']);
    await assert.rejects(databases(...program), /has its own DATABASE_URL: add --mode test/);
  });

  test('the env file keeps its other bytes, becomes private, and its old value is saved', async () => {
    using tom = await logIn(platform, 'tom');
    const content = (url: string) =>
      `# café\r\nexport DATABASE_URL='${url}' # mine\r\nDIRECT_URL=${url}\r\nREDIS_URL=redis://db`;
    tom.write('.env', content('postgres://me:only-copy@db/app'), 0o644);
    const { stdout, stderr } = await tom.strata('dev');
    const { stdout: url } = await tom.strata('connection-string', 'dev/tom/main');
    assert.equal(tom.read('.env'), content(url.trim()).replace(/(?<=DIRECT_URL=).*\?.*/, '"$&"'));
    assert.equal(statSync(join(tom.directory, '.env')).mode & 0o007, 0);
    assert(!`${stdout}${stderr}`.includes(new URL(url).password));
    await tom.git('checkout', '-b', 'next');
    await dev(tom);
    assert.match(
      tom.read('.git/strata-replaced.env'),
      /^# .*\nDATABASE_URL='(postgres:\/\/me:only-copy@db\/app)'\nDIRECT_URL=\1\n$/,
    );
  });

  test('the password never reaches a file that git would commit, or one outside the working tree', async () => {
    using una = await logIn(platform, 'una');
    una.write('.gitignore', '');
    una.write('.env', 'DATABASE_URL=example\n');
    una.write('apps/web [1]/strata.json', '{ "variables": ["DATABASE_URL", "DIRECT_URL"], "driver": "jdbc" }');
    await una.commit();
    assert.equal((await dev(una)).env_file, join(una.directory, '.env.local'));
    const root = una.directory;
    mkdirSync((una.directory = join(root, 'apps/web [1]/src')));
    await dev(una);
    assert.match(una.read('../.env'), /^DATABASE_URL=("jdbc:.*")\nDIRECT_URL=\1\n$/);
    una.directory = root;
    assert.equal((await una.git('status', '--porcelain')).stdout, '');

    una.write('.gitignore', '!wanted.env\n');
    symlinkSync(join(una.home, 'gitconfig'), join(root, 'link.env'));
    for (const [settings, message] of [
      ['{ "env_file": ".env" }', /git tracks/],
      ['{ "env_file": "wanted.env" }', /"!" rule/],
      ['{ "env_file": "../.env" }', /outside the working tree/],
      ['{ "env_file": ".git/config" }', /outside the working tree/],
      ['{ "env_file": "link.env" }', /outside the working tree/],
      ['{ "env_file": "apps" }', /not a regular file/],
      ['{ "envFile": ".env" }', /unknown field "envFile"/],
      ['{ "expires_in": 7 }', /"expires_in" in .* must be .*, not 7/],
      ['{ "base": "staging", }', /not valid JSON/],
    ] as const) {
      una.write('strata.json', settings);
      await assert.rejects(una.strata('dev'), message);
    }
    rmSync(join(root, '.git'), { recursive: true });
    una.env['GIT_CEILING_DIRECTORIES'] = una.home;
    await assert.rejects(una.strata('dev'), /in the working tree of a git repository/);
  });

  test('without a platform, a local one starts, and all commands find the project of each repository', async (context) => {
    const solo = await Developer.create();
    context.after(() => solo.strata('stop').finally(() => solo[Symbol.dispose]()));
    solo.write('strata.json', '{ "base": "safe" }');
    const first = await dev(solo);
    const url = solo.url();
    await platform.psql("CREATE TABLE branch AS SELECT 'solo' AS name", url);
    await solo.strata('stop');
    assert.equal((await dev(solo)).branch.id, first.branch.id);
    assert.equal(await nameAt(url), 'solo');

    solo.runsInProcess = true;
    const { id, name, project_id: projectId } = first.branch;
    renameSync(solo.directory, (solo.directory = join(solo.home, 'moved')));
    assert.equal((await dev(solo)).branch.id, id);
    await solo.strata('branches', 'reset', name);
    await solo.git('worktree', 'add', '../second');
    await solo.git('init', '--initial-branch=main', '../other');
    solo.directory = join(solo.home, 'other');
    assert.notEqual((await dev(solo)).branch.project_id, projectId);
    mkdirSync((solo.directory = join(solo.home, 'second/src')));
    assert((await solo.strata('branches', 'list')).stdout.includes(name));
    // Another platform does not have that project.
    await solo.strata('login', await invite(platform, 'solo'));
    assert.match((await solo.strata('branches', 'list')).stdout, /staging/);
    await solo.strata('logout');
  });
});
