/** Tests the way from an invitation to a masked branch, the package, and different releases. The order matters. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { existsSync, globSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect } from 'node:net';
import { extname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { createServer } from 'node:tls';
import { installCommand } from '../../../src/api/access/client-setup.ts';
import { packageVersion } from '../../../src/base/process/package-version.ts';
import { CertificateAuthority, makeRoot } from '../../../src/base/trust/certificate-authority.ts';
import { scaled, slow } from '../../extent.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { REPOSITORY } from '../../harness/shell-blocks.ts';
import { invite, Laptop } from './laptop.ts';

const SIZE_BYTES_MAX = 10_000_000;

const laptop = new Laptop();
const manifestFile = join(laptop.package, 'package.json');
let platform: TestPlatform;
let origin: string;

before(async () => {
  platform = await laptop.startPlatform();
  origin = `https://${laptop.server}:${platform.httpPort}`;
});
after(() => laptop.destroy());

test('the install command rejects a platform that its certificate authority has not signed', async () => {
  const stderr = await laptop.fails(1, installCommand(origin, (await makeRoot('Another platform')).cert));
  assert.match(stderr, /certificate/);
  assert(!existsSync(laptop.package));
});

test('three commands lead from an invitation to an application on a masked branch', scaled(), async () => {
  await platform.psql(
    "CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'a@real.org')",
  );
  const rules = join(laptop.home, 'masks.yaml');
  await platform.cli(['masks', 'suggest', '--file', rules]);
  await platform.cli(['branches', 'restrict', 'main']);
  await platform.cli(['branches', 'create', 'safe', '--masked', rules]);
  const isCopied = () => platform.cli(['branches', 'create', 'probe', '--parent', 'safe']).then(Boolean, () => false);
  await waitUntil(isCopied, 'the masked copy is complete');
  laptop.write(
    'app.cjs',
    `const { Client } = require(${JSON.stringify(laptop.path(join(REPOSITORY, 'node_modules/pg')))});
    const client = new Client(process.env.DATABASE_URL);
    client.connect().then(() => client.query('TABLE people')).then(({ rows }) => console.log(rows[0].email))
      .finally(() => client.end());`,
  );
  laptop.write('package.json', JSON.stringify({ scripts: { dev: 'node app.cjs' } }));
  await laptop.run('git init --quiet --initial-branch feature/login');

  const [install, login] = await invite(platform, 'ada', 'developer');
  for (const command of [install, login]) assert.doesNotMatch(command, /[$`!%&]|rejectUnauthorized|strict-ssl/);
  await laptop.run(install);
  assert.match(await laptop.fails(1, 'strata branches list'), /not logged in: run "strata login"/);
  assert.match(await laptop.fails(1, 'strata dev'), /no running platform: run "strata login"/);
  assert.equal(await laptop.run(login), `logged in to ${origin} as ada`);
  const email = await laptop.run('strata dev -- npm run --silent dev');
  assert.match(email, /^\S+@\S+$/);
  assert.notEqual(email, 'a@real.org');
  assert.match((await platform.cli(['branches', 'list'])).stdout, /dev\/ada\/feature\/login/);
  // On the platform's own machine, the string has a loopback address and no TLS.
  const form = hasNamespaces ? /^DATABASE_URL=.*sslmode=verify-full/ : /^DATABASE_URL=.*@127\./;
  assert.match(readFileSync(join(laptop.project, '.env'), 'utf8'), form);
  assert.equal(await laptop.run('node --env-file=.env app.cjs'), email);
});

test('the package is small, and has no native code, scripts or dependencies', (context) => {
  const files = globSync(join(laptop.package, '**')).filter((path) => statSync(path).isFile());
  const sizeBytes = files.reduce((sum, path) => sum + statSync(path).size, 0);
  context.diagnostic(`${sizeBytes} bytes in ${files.length} files`);
  assert(sizeBytes <= SIZE_BYTES_MAX, `${sizeBytes} bytes`);
  const kinds = new Set(files.filter((path) => !/LICENSES?$/.test(path)).map((path) => extname(path)));
  assert.deepEqual([...kinds].sort(), ['.js', '.json', '.md', '.mjs', '.mts', '.ts', '.wasm']);
  const fields = Object.keys(JSON.parse(readFileSync(manifestFile, 'utf8')) as object);
  assert.doesNotMatch(fields.join(), /scripts|dependencies|\bos\b|cpu/i);
  assert.match(readFileSync(join(laptop.package, 'dist/THIRD-PARTY-LICENSES'), 'utf8'), /^commander [\d.]+ \(MIT\)/m);
});

test('every module of the package loads', async () => {
  laptop.write(
    'load.mjs',
    `import { readdirSync } from 'node:fs';
    import { pathToFileURL } from 'node:url';
    const directory = ${JSON.stringify(laptop.path(join(laptop.package, 'dist/cli')))};
    const names = readdirSync(directory).filter((name) => name.endsWith('.js') && name !== 'main.js');
    for (const name of names) await import(pathToFileURL(directory + '/' + name));
    console.log(names.length);`,
  );
  assert(Number(await laptop.run('node load.mjs')) > 30);
});

test('a client of another release works, says which to update, and prints the command for it', slow(), async () => {
  const pretend = (version: string) =>
    writeFileSync(manifestFile, JSON.stringify({ ...JSON.parse(readFileSync(manifestFile, 'utf8')), version }));
  const invalid = `strata branches create ${'x'.repeat(300)} --parent safe`;
  assert.doesNotMatch(await laptop.fails(1, invalid), /older/);

  pretend('0.1.0');
  assert.equal((await laptop.try('strata branches list')).stderr, '');
  assert.match(
    await laptop.fails(1, invalid),
    /this client \(0\.1\.0\) is older than the platform .*update the client/,
  );

  pretend('99.0.0');
  const { stdout, stderr } = await laptop.try('strata branches create mine --parent safe');
  assert.match(stdout, /mine/);
  assert.equal(stderr.match(/the platform \([\d.]+\) is older than this client \(99\.0\.0\): upgrade/g)?.length, 1);

  await laptop.run((await laptop.try('strata whoami')).stderr.trim().split('\n').at(-1)!);
  assert.equal(await laptop.run('strata --version'), packageVersion());
  assert.equal((await laptop.try('strata whoami')).stderr, '');
});

test(
  'behind a reverse proxy with a trusted certificate of its own, the same command works',
  slow(),
  async (context) => {
    const authority = await CertificateAuthority.of(await makeRoot('Company'));
    const proxy = createServer(await authority.issue([laptop.server]), (socket) => {
      const upstream = connect(platform.httpPort, '127.0.0.1');
      for (const end of [socket, upstream]) end.on('error', () => {});
      socket
        .pipe(upstream)
        .pipe(socket)
        .once('close', () => upstream.destroy());
    }).listen(0, laptop.server);
    context.after(() => void proxy.close());
    await once(proxy, 'listening');
    laptop.write('company.pem', authority.cert);
    await laptop.run('npm uninstall --global Strata-client');
    assert(!existsSync(manifestFile));
    const root = readFileSync(join(platform.dataDir, 'tls/cert.pem'), 'utf8');
    const command = installCommand(`https://${laptop.server}:${(proxy.address() as AddressInfo).port}`, root);
    await laptop.run(command, { env: { NODE_EXTRA_CA_CERTS: laptop.path(join(laptop.project, 'company.pem')) } });
    assert.equal(await laptop.run('strata --version'), packageVersion());
  },
);
