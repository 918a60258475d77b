/**
 * Tests that clients can verify each server of the platform under every name and address, and that certificates are
 * renewed without a restart.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { get } from 'node:https';
import { connect, type Socket } from 'node:net';
import { networkInterfaces, tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { connect as connectTls, type PeerCertificate, type TLSSocket } from 'node:tls';
import { promisify } from 'node:util';
import { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import type { Certificate } from '../../../src/base/trust/certificate.ts';
import { openClientAuthority } from '../../../src/orchestration/host/client-authority.ts';
import { encodeSslRequest } from '../../../src/postgres/wire.ts';
import { noPsql } from '../../clients/programs.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const run = promisify(execFile);
const executable = resolve(import.meta.dirname, '../../../bin/strata');
const [outside] = Object.values(networkInterfaces())
  .flatMap((addresses) => addresses ?? [])
  .filter(({ internal, family }) => !internal && family === 'IPv4');

describe("clients can verify Strata's servers with the CA certificate that Strata generates", () => {
  let platform: TestPlatform;
  let root: string;
  /** Returns the connection string for remote clients that reach this machine at `host`. */
  let stringFor: (host: string) => Promise<URL>;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--host', '0.0.0.0'] });
    root = join(platform.dataDir, 'tls/cert.pem');
    stringFor = async (host) => {
      const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>([
        ...['connection-string', '--host', host],
      ]);
      return new URL(uri);
    };
  });
  after(() => platform.destroy());

  test('the startup output names the CA file for remote clients', () => {
    assert(platform.output.includes(`certificates signed by the CA in ${root}`), platform.output);
  });

  test("sslmode=verify-full succeeds with the platform's CA on every connection path", { skip: noPsql }, async () => {
    const own = new URL(platform.connectionString);
    const [{ id } = { id: '' }] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    const strings = [own, await stringFor('localhost'), await stringFor('127.0.0.1')];
    if (outside !== undefined) strings.push(await stringFor(outside.address));
    const named = await stringFor('db.example.com');
    named.searchParams.set('hostaddr', outside?.address ?? '127.0.0.1');
    const byName = new URL(own);
    byName.hostname = `${id}.db.localhost`;
    byName.searchParams.set('hostaddr', own.hostname);
    const pooled = new URL(own);
    pooled.searchParams.set('options', `endpoint=${id}-pooler`);
    for (const url of [...strings, named, byName, pooled]) {
      url.searchParams.set('sslmode', 'verify-full');
      url.searchParams.set('sslrootcert', root);
      const { stdout } = await run('psql', [url.href, '-XAtc', 'SELECT 1']);
      assert.equal(stdout, '1\n', url.host);
    }
  });

  test('TLS verification succeeds for the host name that the API gives an endpoint', { skip: noPsql }, async () => {
    const [endpoint] = await platform.cliJson<{ host: string }[]>(['endpoints', 'list']);
    const { username, password } = new URL(platform.connectionString);
    const built = `postgresql://${username}:${password}@${endpoint!.host}/stratadb?channel_binding=require`;
    for (const tls of ['sslmode=require', `sslmode=verify-full&sslrootcert=${root}`]) {
      assert.equal((await run('psql', [`${built}&${tls}`, '-XAtc', 'SELECT 1'])).stdout, '1\n', tls);
    }
  });

  test('node-postgres verifies the certificate with the CA in NODE_EXTRA_CA_CERTS', async () => {
    const [endpoint] = await platform.cliJson<{ host: string }[]>(['endpoints', 'list']);
    const { username, password } = new URL(platform.connectionString);
    const uri = `postgresql://${username}:${password}@${endpoint!.host}/stratadb?sslmode=require`;
    const program = `const { Client } = require('pg'); const client = new Client(process.argv[1]);
      client.connect().then(() => client.query('SELECT 1 AS one')).then(({ rows }) => console.log(rows[0].one))
        .then(() => client.end());`;
    const env = { ...process.env, NODE_EXTRA_CA_CERTS: root };
    const { stdout } = await run(process.execPath, ['-e', program, uri], { env });
    assert.equal(stdout, '1\n');
  });

  test("the API's certificate verifies against the platform's CA", async () => {
    assert.equal(await healthAt('localhost', platform.httpPort, readFileSync(root, 'utf8')), 200);
  });
});

test("all servers present the operator's certificate, and reload it when it is renewed", async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-certificate-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const authority = await openClientAuthority(join(directory, 'authority'));
  const files = [join(directory, 'cert.pem'), join(directory, 'key.pem')] as const;
  const write = ({ cert, key }: Certificate): void => {
    writeFileSync(files[0], cert);
    writeFileSync(files[1], key);
  };
  const [first, second] = await Promise.all([['localhost'], ['localhost', 'renewed']].map((n) => authority.issue(n)));
  write(first!);
  const tls = ['--tls-cert', files[0], '--tls-key', files[1]];

  const ports = ['--pg-port', String(await freePort()), '--http-port', String(await freePort())];
  const refusal = async (...args: string[]): Promise<string> => {
    const start = run(executable, ['start', '--data-dir', join(directory, 'data'), ...ports, ...args]);
    return start.then(
      () => assert.fail('it started'),
      (error: { stderr: string }) => error.stderr,
    );
  };
  assert.match(await refusal(...tls.slice(0, 2)), /--tls-cert and --tls-key must be used together/);
  assert.match(
    await refusal('--tls-cert', files[0], '--tls-key', files[0]),
    /could not load certificate .* with key .*--tls-key/,
  );
  assert.match(await refusal('--host', '203.0.113.7'), /--host 203\.0\.113\.7 is not an address of this machine/);

  const platform = await TestPlatform.start({ args: ['--host', outside?.address ?? '127.0.0.1', ...tls] });
  context.after(() => platform.destroy());
  const ca = authority.cert;
  assert.equal(await healthAt('localhost', platform.httpPort, ca), 200);
  const { username, password, hostname: own } = new URL(platform.connectionString);
  const client = new Client({
    ...{ host: 'localhost', port: platform.pgPort, user: username, password, database: 'stratadb', ssl: { ca } },
  });
  await client.connect();
  assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }]);

  /** Returns the certificate names that the proxy, the running Postgres and the API present. */
  const shown = async (): Promise<(string | undefined)[]> => [
    (await certificateAt(platform.pgPort, '127.0.0.1', true)).subjectaltname,
    (await certificateAt(platform.pgPort, own, true)).subjectaltname,
    (await certificateAt(platform.httpPort, '127.0.0.1', false)).subjectaltname,
  ];
  assert.deepEqual(await shown(), Array(3).fill('DNS:localhost'));
  writeFileSync(files[0], second!.cert);
  await waitUntil(async () => platform.output.includes('stays in use'), 'half of a renewal is refused in words');
  assert.deepEqual(await shown(), Array(3).fill('DNS:localhost'));
  write(second!);
  const renewed = JSON.stringify(Array(3).fill('DNS:localhost, DNS:renewed'));
  await waitUntil(async () => JSON.stringify(await shown()) === renewed, 'all show the new one');
  assert.deepEqual((await client.query('SELECT 1 AS one')).rows, [{ one: 1 }], 'who is there stays');
  await client.end();

  const [{ id }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
  // A branch that is not production does not get the key, and its clients see the certificate all the same.
  await platform.cli(['branches', 'create', 'dev']);
  const dev = new URL((await platform.cli(['connection-string', 'dev'])).stdout.trim());
  assert.equal(await platform.psql('SELECT 1', dev.href), '1');
  assert.equal((await certificateAt(platform.pgPort, dev.hostname, true)).subjectaltname, 'DNS:localhost, DNS:renewed');
  const holders = [platform.dataDir, platform.runDir]
    .flatMap((cwd) => globSync('**/tls.pem', { cwd }).map((path) => join(cwd, path)))
    .filter((path) => readFileSync(path, 'utf8').includes(second!.key));
  assert.deepEqual(holders, [join(platform.socketDirOf(id), 'tls.pem')]);

  await context.test("the CLI's sessions verify it", { skip: noPsql || outside === undefined }, async () => {
    const { address } = outside!;
    write(await authority.issue([address]));
    const isShown = async () => (await shown()).every((names) => names?.includes(address));
    await waitUntil(isShown, 'all show the certificate for the address');
    const [root, other] = [join(directory, 'root.pem'), join(directory, 'other.pem')];
    writeFileSync(root, ca);
    writeFileSync(other, (await openClientAuthority(join(directory, 'other'))).cert);
    const env = {
      ...process.env,
      ...{ STRATA_API_URL: `https://${address}:${platform.httpPort}`, STRATA_API_KEY: platform.apiKey },
      ...{ NODE_EXTRA_CA_CERTS: root, XDG_STATE_HOME: directory },
    };
    const inProgram = ['exec', '--', 'sh', '-c', 'psql "$DATABASE_URL" -c SELECT'];
    for (const command of [['psql', '--', '-c', 'SELECT'], ['dump'], inProgram]) {
      await runCommand(command, env);
      await assert.rejects(runCommand(command, { ...env, PGSSLROOTCERT: other }), /certificate/);
    }
  });
});

function healthAt(host: string, port: number, ca: string): Promise<number | undefined> {
  return new Promise((done, failed) => {
    const request = get({ host, port, path: '/health', ca, agent: false }, (response) => {
      response.resume();
      done(response.statusCode);
    });
    request.on('error', failed);
  });
}

/** Returns a server's certificate. With `isPostgres`, sends an SSLRequest before the TLS handshake. */
async function certificateAt(port: number, host: string, isPostgres: boolean): Promise<PeerCertificate> {
  const socket: Socket = connect(port, host);
  if (isPostgres) {
    socket.write(encodeSslRequest());
    await new Promise((answered) => socket.once('data', answered));
  }
  return new Promise((done, failed) => {
    const tls: TLSSocket = connectTls({ socket, rejectUnauthorized: false }, () => {
      done(tls.getPeerCertificate());
      tls.destroy();
    });
    tls.on('error', failed);
  });
}
