/** Tests that `strata dev` loses no data, exposes no password, and leaves no program on production unnoticed. */
import assert from 'node:assert/strict';
import { chmodSync, existsSync, mkdirSync, readdirSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { noGit } from '../../clients/programs.ts';
import { type Developer, logIn, withKey } from '../../harness/developer.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const DAY_MS = 86_400_000;

const branchOf = async (person: Developer, ...args: string[]): Promise<Branch> =>
  (JSON.parse((await person.strata('dev', '-o', 'json', ...args)).stdout) as { branch: Branch }).branch;
const modeOf = (person: Developer, name: string): number => statSync(join(person.directory, name)).mode & 0o777;

/** Runs `strata dev` in a subdirectory, and returns its notes and warnings. */
async function devIn(person: Developer, subdirectory: string, ...args: string[]): Promise<string> {
  const root = person.directory;
  person.directory = join(root, subdirectory);
  try {
    return (await person.strata('dev', ...args)).stderr;
  } finally {
    person.directory = root;
  }
}

describe('the safety of strata dev', { skip: noGit }, () => {
  let platform: TestPlatform;
  /** A slow machine may finish the hook's switch in the background. */
  const checkOut = async (person: Developer, file: string, ...args: string[]): Promise<void> => {
    const previous = person.url(file);
    await person.git('checkout', ...args);
    await waitUntil(() => Promise.resolve(person.url(file) !== previous), `${file} is switched`);
  };

  before(async () => {
    platform = await TestPlatform.start();
    await platform.psql("CREATE TABLE branch AS SELECT 'base' AS name");
    await platform.cli(['branches', 'create', 'staging']);
    await platform.psql("UPDATE branch SET name = 'production'");
  });
  after(() => platform?.destroy());

  test('a branch from before the base was set gets a warning, and one that is stacked on the base does not', async () => {
    using zoe = await logIn(platform, 'zoe');
    await zoe.strata('dev');
    zoe.write('strata.json', '{ "base": "staging" }');
    assert.match(await devIn(zoe, '.'), /dev\/zoe\/main exists with another parent than staging/);
    await zoe.strata('branches', 'delete', '--yes', 'dev/zoe/main');
    await zoe.strata('dev');
    await zoe.git('checkout', '-b', 'stacked');
    await zoe.strata('dev', '--parent', 'dev/zoe/main');
    assert.equal(await devIn(zoe, '.'), '');
  });

  test('two sandbox keys on one machine get separate branches, and a note on their fixed lifetime', async () => {
    using agent = await withKey(platform, '');
    const names = new Set<string>();
    for (const name of ['first', 'second']) {
      const { key } = await platform.cliJson<{ key: string }>(['api-keys', 'create', name, '--sandbox', 'staging']);
      agent.env['STRATA_API_KEY'] = key;
      assert.match(await devIn(agent, '.'), /even if it is in use/);
      names.add((await branchOf(agent)).name);
    }
    assert.equal(names.size, 2);
  });

  test("a branch that has its parent's password is not adopted, but can be the parent", async () => {
    using team = await withKey(platform, platform.apiKey);
    const { name } = await branchOf(team);
    await team.strata('branches', 'delete', '--yes', name);
    await team.strata('branches', 'create', name);
    await assert.rejects(team.strata('dev'), /may have the password of its parent/);
    await team.strata('branches', 'rename', name, 'by-hand');
    await team.strata('dev', '--parent', 'by-hand');
    const main = new URL((await team.strata('connection-string')).stdout);
    assert.notEqual(new URL(team.url()).password, main.password);
  });

  test('every value that the command did not write is saved, whatever its form', async () => {
    using ada = await logIn(platform, 'ada');
    await ada.strata('dev');
    const edited = new URL(ada.url());
    edited.password = 'only-copy';
    const values = ['postgresql://me:secret@ep-1.neon.example/db?options=endpoint%3Dep-1', edited.href];
    for (const value of values) {
      ada.write('.env', `DATABASE_URL="${value}"\n`);
      assert.match(await devIn(ada, '.'), /the previous value of DATABASE_URL in .env is saved/);
    }
    assert.equal(await devIn(ada, '.', '--driver', 'jdbc'), '');
    assert.equal(await devIn(ada, '.'), '');
    const backup = values.map((value) => `# ${ada.directory}/.env\nDATABASE_URL="${value}"\n`).join('');
    assert.equal(ada.read('.git/strata-replaced.env'), backup);
    assert.equal(modeOf(ada, '.git/strata-replaced.env'), 0o600);
  });

  test('the password reaches neither a link, nor the group, nor a commit on another git branch', async () => {
    using bob = await logIn(platform, 'bob');
    bob.write('../notes', 'mine\n');
    bob.write('.gitignore', '');
    symlinkSync('../notes', join(bob.directory, '.env.partial'));
    await bob.commit();
    await bob.git('checkout', '-b', 'feature');
    bob.write('.gitignore', '.env\n');
    await bob.commit();
    bob.write('.env', 'A=1\n');
    // The first run changes the content, and the second only the mode.
    for (const mode of [0o644, 0o640]) {
      chmodSync(join(bob.directory, '.env'), mode);
      assert.match(await devIn(bob, '.'), /^note: other users can no longer read .env.*\n$/);
      assert.equal(modeOf(bob, '.env'), 0o600);
    }
    assert.equal(bob.read('../notes'), 'mine\n');
    assert.deepEqual(readdirSync(bob.directory).toSorted(), ['.env', '.env.partial', '.git', '.gitignore']);
    await bob.git('checkout', 'main');
    assert.equal((await bob.git('status', '--porcelain')).stdout, '');
  });

  test('another env file that a program may read is updated, overridden or rejected', async () => {
    using eva = await logIn(platform, 'eva');
    eva.write('.env.development', 'DIRECT_URL=production\n');
    await eva.commit();
    for (const name of ['.env.local', 'prisma/.env', 'apps/web/.env']) eva.write(name, 'POSTGRES_URL=production\n');
    // These are no conflicts: a link to the env file, a directory, and a file that is not text.
    symlinkSync('../.env', join(eva.directory, 'apps/.env'));
    mkdirSync(join(eva.directory, 'apps/web/.env.local'));
    eva.write('apps/.env.local', '\0\0\0');
    await assert.rejects(
      devIn(eva, 'apps/web'),
      /\.env\.development sets DIRECT_URL.*\n.*apps\/web\/\.env sets \w+: put/,
    );
    assert.equal(eva.read('.env.local'), 'POSTGRES_URL=production\n');
    eva.write('strata.json', '{ "env_file": ".env.development.local" }');
    const ofTests = 'DATABASE_URL=postgresql://localhost:1/shop_test\n';
    eva.write('.env.test', ofTests);
    eva.write('.env.test.local', `DATABASE_URL=${platform.connectionString}\n`);
    await devIn(eva, '.');
    assert.deepEqual([eva.read('.env.test'), eva.url('.env.test.local')], [ofTests, eva.url('.env.development.local')]);
    const literal = /^DATABASE_URL=(.*)/m.exec(eva.read('.env.development.local'))![1]!;
    assert(eva.read('.env.development.local').includes(`DIRECT_URL=${literal}\n`));
    for (const name of ['.env.local', 'prisma/.env', 'apps/web/.env'])
      assert.equal(eva.read(name), `POSTGRES_URL=${literal}\n`);
    assert.equal(eva.read('.env.development'), 'DIRECT_URL=production\n');
  });

  test('the hook switches each directory in which it was installed, also if one of them fails', async () => {
    using pia = await logIn(platform, 'pia');
    for (const name of ['api', "web's"]) pia.write(`${name}/strata.json`, '{}');
    await pia.commit();
    await devIn(pia, 'api', '--install-hook', '--driver', 'jdbc');
    await devIn(pia, "web's", '--install-hook');
    await checkOut(pia, "web's/.env", '-b', 'next');
    assert.equal(
      pia.url('api/.env'),
      (await pia.strata('connection-string', 'dev/pia/next', '--driver', 'jdbc')).stdout.trim(),
    );
    pia.write('api/strata.json', '{');
    await checkOut(pia, "web's/.env", 'main');
    assert.match(pia.read('.git/strata-dev.log'), /api\/strata.json is not valid JSON/);
    await pia.strata('dev', '--remove-hook');
    await devIn(pia, "web's", '--install-hook');
    assert.doesNotMatch(pia.read('.git/strata-post-checkout'), /\.\/api/);
  });

  test('a git branch that is older than strata.json keeps its settings', async () => {
    using tom = await logIn(platform, 'tom');
    await tom.git('branch', 'older');
    tom.write('strata.json', '{ "base": "staging", "env_file": "db.env" }');
    await tom.commit();
    await tom.strata('dev', '--install-hook');
    await checkOut(tom, 'db.env', 'older');
    assert.equal(await platform.psql('SELECT name FROM branch', tom.url('db.env')), 'base');
    const copy = /its last copy applies: to use the defaults, delete (.*)/.exec(await devIn(tom, '.'))![1]!;
    assert(!existsSync(join(tom.directory, '.env')));
    rmSync(copy);
    await tom.strata('dev');
    assert.equal(tom.url(), tom.url('db.env'));
  });

  test('a stacked branch renews its own parent, and warns of any other that expires first', async () => {
    using una = await logIn(platform, 'una');
    const days = ({ expires_at }: Branch): number => Math.round((Date.parse(expires_at!) - Date.now()) / DAY_MS);
    await una.strata('dev');
    await una.strata('branches', 'set-expiration', 'dev/una/main', '--expires-in', '1h');
    await una.git('checkout', '-b', 'second');
    assert.equal(days(await branchOf(una, '--parent', 'dev/una/main')), 14);
    una.write('strata.json', '{ "expires_in": "30d" }');
    assert.equal(days(await branchOf(una)), 30);
    await una.strata('branches', 'create', 'short', '--expires-in', '2d');
    await una.git('checkout', '-b', 'third');
    for (let count = 0; count < 2; count++) {
      assert.match(await devIn(una, '.', '--parent', 'short'), /dev\/una\/third expires with branch short at/);
    }
  });
});
