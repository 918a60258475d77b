/**
 * Tests a developer on another machine, which is a network namespace. Production is restricted. Every connection string
 * that the developer gets must work as printed, and each driver's form must verify the platform's certificate.
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import { makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { DEBIAN_PYTHON, noGit, noPgjdbc, noPsql, noPsycopg, PGJDBC } from '../../clients/programs.ts';
import { scaled, slow, slowIf } from '../../extent.ts';
import { Developer, invite } from '../../harness/developer.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { TestPlatform } from '../../harness/platform.ts';

const QUERY = 'SELECT name FROM branch';
const driversDir = join(import.meta.dirname, '../drivers');
const PSYCOPG = `import psycopg, sys; print(psycopg.connect(sys.argv[1]).execute('${QUERY}').fetchone()[0])`;
const skip = noGit || noPsql || (process.getuid!() !== 0 && 'network namespaces need root');

describe('a developer on another machine', { skip }, () => {
  let network: NetworkNamespace;
  let platform: TestPlatform;
  let ada: Developer;
  let origin: string;
  let project: string;
  let otherRoot: string;
  const output = async (...command: string[]): Promise<string> => (await ada.run(...command)).stdout.trim();
  const printed = async (...args: string[]): Promise<string> =>
    /\S*postgresql:\S+/.exec((await ada.strata(...args)).stdout)![0];
  const psql = (uri: string, sql = QUERY): Promise<string> => output('psql', uri, '-XAtc', sql);
  /** Returns what each Node.js driver reads. `parts` is left out, because it drops the string's parameters. */
  const readWithNode = async (uri: string): Promise<Record<string, [string]>> => {
    // Knex prints its errors before the result.
    const lines = (await output(process.execPath, join(driversDir, 'read.js'), uri)).split('\n');
    const { parts: _, ...found } = JSON.parse(lines.at(-1)!);
    return found;
  };

  before(async () => {
    network = new NetworkNamespace(74, () => 0);
    await network.start();
    platform = await TestPlatform.start({ args: ['--host', network.gateway] });
    origin = `https://${network.gateway}:${platform.httpPort}`;
    project = (await platform.cliJson<{ id: string }[]>(['projects', 'list']))[0]!.id;
    ada = await Developer.create(network.prefix);
    otherRoot = join(ada.home, 'other.pem');
    writeFileSync(otherRoot, (await makeRoot('other')).cert);
    await platform.psql("CREATE TABLE branch AS SELECT 'shop' AS name, 'secret' AS card");
    await platform.cli(['branches', 'restrict', 'main']);
    await ada.strata('login', await invite(platform, 'ada', origin));
  });
  after(async () => {
    await platform?.destroy();
    ada?.[Symbol.dispose]();
    network?.close();
  });

  test('without a development base, nothing copies production', async () => {
    await assert.rejects(ada.strata('branches', 'create', 'mine'), /branch main is restricted/);
    await assert.rejects(ada.strata('dev'), /branch main is restricted: .*--development-base/);
    await assert.rejects(platform.cli(['projects', 'update', project, '--development-base', 'main']), /is restricted/);
  });

  test('"strata dev" runs an application on its own masked branch', scaled(), async () => {
    const rules = join(ada.home, 'masks.yaml');
    await platform.cli(['masks', 'suggest', '--file', rules]);
    ada.write(
      '../masks.yaml',
      ada
        .read('../masks.yaml')
        .replace(/ name: .*/, ' name: keep')
        .replace(/ card: .*/, ' card: hash'),
    );
    await platform.cli(['branches', 'create', 'safe', '--masked', rules]);
    const { stdout, stderr } = await ada.strata(
      'dev',
      '--',
      'psql',
      '-XAtc',
      "SELECT name, card = 'secret' FROM branch",
    );
    assert.equal(stdout, 'shop|f\n');
    assert.match(stderr, /dev\/ada\/main \(new, from safe\)/);
    assert.equal(await output('sh', '-c', `. ./.env; psql "$DATABASE_URL" -XAtc '${QUERY}'`), 'shop');
    assert.deepEqual((await readWithNode(ada.url())).pg, ['shop']);
    const pool = `const pool = new (require(process.argv[1]).Pool)();
      pool.query('${QUERY}').then(({ rows }) => console.log(rows[0].name)).finally(() => pool.end())`;
    const pg = join(import.meta.dirname, '../../node_modules/pg');
    assert.equal((await ada.strata('dev', '--', process.execPath, '-e', pool, pg)).stdout, 'shop\n');
  });

  test('a plain "branches create" uses the development base, and prints a string that works', scaled(), async () => {
    const uri = await printed('branches', 'create', 'mine');
    assert.equal(await psql(uri, "UPDATE branch SET name = 'mine'"), 'UPDATE 1');
    assert.deepEqual((await readWithNode(uri)).pg, ['mine']);
    assert.equal(await psql(await printed('roles', 'reset-password', '--branch', 'mine')), 'mine');
    assert.equal(await psql(await printed('endpoints', 'create', 'mine', '--read-only')), 'mine');
    const { stdout } = await ada.strata('exec', '--', process.execPath, join(driversDir, 'read.js'));
    assert.deepEqual(JSON.parse(stdout).pg, ['shop']);
  });

  test('a development base that is set takes precedence, and does not apply to a maintainer', slow(), async () => {
    const base = await platform.cliJson<BranchCreated>(['branches', 'create', 'empty', '--schema-only']);
    await platform.cli(['projects', 'update', project, '--development-base', 'empty']);
    const created = JSON.parse((await ada.strata('branches', 'create', '-o', 'json')).stdout) as BranchCreated;
    assert.equal(created.branch.parent_id, base.branch.id);
    assert.equal(await psql(created.connection_uris![0]!.connection_uri, 'SELECT count(*) FROM branch'), '0');
    assert.match((await platform.cli(['branches', 'create'])).stdout, /parent +main /);
    await assert.rejects(ada.strata('projects', 'update', project, '--no-development-base'), /maintainer/);
    await platform.cli(['projects', 'update', project, '--no-development-base']);
    assert.match((await ada.strata('branches', 'create')).stdout, /parent +safe /);
  });

  const programs = [
    ['psql', false, psql],
    ['psycopg', noPsycopg, (uri: string) => output(DEBIAN_PYTHON, '-c', PSYCOPG, uri)],
    ['jdbc', noPgjdbc, (uri: string) => output('java', '-cp', PGJDBC, join(driversDir, 'Read.java'), uri)],
  ] as const;
  for (const [driver, missing, read] of programs) {
    test(`${driver} connects, and rejects another authority`, slowIf(driver !== 'psql', missing), async () => {
      const command = ['connection-string', 'mine', '--driver', driver];
      assert.equal(await read(await printed(...command)), 'mine');
      assert.equal(await read(await printed(...command, '--pooled')), 'mine');
      await assert.rejects(read(await printed(...command, '--ca-file', otherRoot)), /verify failed|PKIX/);
    });
  }

  for (const [driver, options] of Object.entries({
    pg: ['--driver', 'node-postgres'],
    prisma: ['--driver', 'prisma'],
  })) {
    test(`${driver} connects, and rejects another authority`, slow(), async () => {
      const command = ['connection-string', 'mine', ...options];
      const found = await readWithNode(await printed(...command));
      const working = driver === 'pg' ? ['pg', 'prisma', 'postgres', 'drizzle', 'kysely'] : ['prisma'];
      for (const name of working) assert.deepEqual(found[name], ['mine'], name);
      const rejected = await readWithNode(await printed(...command, '--ca-file', otherRoot));
      assert.match(rejected[driver]![0], /certificate/);
    });
  }

  test('"strata dev" prefers the masked branch, even if developers may copy production', async (context) => {
    const allow = (who: string) => platform.cli(['projects', 'update', project, '--restricted-branching', who]);
    await allow('developers');
    context.after(() => allow('maintainers'));
    await ada.git('checkout', '-b', 'feature');
    assert.match((await ada.strata('dev')).stdout, /dev\/ada\/feature \(new, from safe\)/);
    await ada.git('checkout', 'main');
  });

  test('a plain "branches rehearse" uses the development base', slow(), async () => {
    const { stderr } = await ada.strata('branches', 'rehearse', '--', 'psql', '-XAtc', QUERY);
    assert.match(stderr, /the parent is the development base, safe\n[^]*shop/);
  });

  test("the CLI's own sessions reject a certificate of another authority than the API names", async (context) => {
    const commands = [
      ['psql', 'mine', '--', '-XAtc', QUERY],
      ['dump', 'mine'],
    ];
    for (const command of commands) assert.match((await ada.strata(...command)).stdout, /mine/);
    const file = join(platform.dataDir, 'tls/cert.pem');
    const root = readFileSync(file);
    context.after(() => writeFileSync(file, root));
    writeFileSync(file, readFileSync(otherRoot));
    for (const command of commands) await assert.rejects(ada.strata(...command), /certificate/);
  });

  test("a script's string names a file only on request, because it may be used elsewhere", slow(), async () => {
    const json = async (...args: string[]) => JSON.parse((await ada.strata(...args, '-o', 'json')).stdout);
    for (const uri of [
      await printed('connection-string', 'mine'),
      await printed('connection-string', 'mine', '--driver', 'psql', '--no-ca-file'),
      await printed('roles', 'reset-password', '--branch', 'mine'),
      (await json('branches', 'create')).connection_uris[0].connection_uri,
      (await json('endpoints', 'create', 'mine', '--read-only')).connection_uri,
    ]) {
      assert.match(uri, /\?options=endpoint%3D[\w-]+&sslmode=require$/);
      assert.equal(new URL(uri).hostname, network.gateway);
    }
    assert.match(await printed('exec', '--', 'printenv', 'DATABASE_URL'), /&sslmode=verify-ca&sslrootcert=/);
    Object.assign(ada.env, { STRATA_API_URL: origin, STRATA_API_KEY: platform.apiKey });
    assert.match(await printed('connection-string', 'mine'), /&sslmode=require$/);
    assert.match(await printed('connection-string', 'mine', '--driver', 'node-postgres'), /&sslrootcert=/);
    assert.equal(await psql(await printed('projects', 'create', 'second'), 'SELECT 1'), '1');
  });

  test(
    'with a shared key, the password of "strata dev" does not open the parent, even after a reset',
    slow(),
    async () => {
      ada.env['STRATA_PROJECT'] = 'second';
      const main = new URL(await printed('connection-string'));
      const { stdout } = await ada.strata('dev');
      await ada.strata('branches', 'reset', /dev\/\S+\/main/.exec(stdout)![0]);
      assert.equal(await psql(ada.url(), 'SELECT 1'), '1');
      main.password = new URL(ada.url()).password;
      await assert.rejects(psql(main.href, 'SELECT 1'), /password authentication failed/);
    },
  );
});
