/**
 * Tests `strata import --from` with servers or connection options that the `pg` package does not support. It then uses
 * the machine's own psql and pg_dump.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { freePort } from '../../../src/base/net/free-port.ts';
import { installationEnvironment, unprivilegedUser } from '../../../src/compute/process/installation.ts';
import { openServerSource } from '../../../src/pg-tools/source/server-source.ts';
import { DEBIAN_BIN_DIR, noDebianPostgres, noKerberos } from '../../clients/programs.ts';
import { waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

const PASSWORD = 'secret with a space ';

describe('an import uses libpq for connection options that the pg package lacks', { skip: noDebianPostgres }, () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-sources-'));
  const server = new VanillaPostgres(15, undefined, DEBIAN_BIN_DIR);
  let port: number;

  const file = (name: string): string => join(directory, name);
  const openssl = (...args: string[]): void => void execFileSync('openssl', args, { cwd: directory, stdio: 'pipe' });
  /** Dumps the source, and returns the number of table rows in the dump. */
  const read = async (from: string, environment: NodeJS.ProcessEnv = process.env): Promise<number> => {
    const source = await openServerSource(from, { environment, pgDump: undefined });
    const chunks: Buffer[] = [];
    for await (const chunk of source.script('UTF8')) chunks.push(chunk);
    return (
      Buffer.concat(chunks)
        .toString()
        .match(/^row \d+$/gm)?.length ?? 0
    );
  };
  const overTcp = (query: string): string =>
    `postgresql://me:${encodeURIComponent(PASSWORD)}@localhost:${port}/postgres?${query}`;

  before(async () => {
    port = await freePort();
    openssl(...'req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -keyout ca.key -out ca.crt'.split(' '));
    openssl(...'req -newkey rsa:2048 -nodes -subj /CN=localhost -keyout server.key -out server.csr'.split(' '));
    openssl(...'x509 -req -in server.csr -CA ca.crt -CAkey ca.key -set_serial 7 -out server.crt'.split(' '));
    writeFileSync(file('ca.conf'), '[ca]\ndefault_ca=a\n[a]\ndatabase=index.txt\ndefault_md=sha256\n');
    writeFileSync(file('index.txt'), '');
    const authority = '-config ca.conf -keyfile ca.key -cert ca.crt'.split(' ');
    openssl('ca', ...authority, '-gencrl', '-crldays', '9', '-out', 'none.crl');
    openssl('ca', ...authority, '-revoke', 'server.crt');
    openssl('ca', ...authority, '-gencrl', '-crldays', '9', '-out', 'revoked.crl');
    await server.initdb();
    for (const name of ['server.crt', 'server.key']) server.write(name, readFileSync(file(name)));
    server.write(
      'pg_hba.conf',
      'local all all trust\nhost all kerberos all gss include_realm=0\nhost all all all scram-sha-256\n',
    );
    server.write('keys', '');
    await server.start({
      ...{ listen_addresses: 'localhost', port: String(port), fsync: 'off', ssl: 'on' },
      krb_server_keyfile: join(server.dataDir, 'keys'),
    });
    const admin = await server.connect('postgres', 'postgres', undefined, port);
    await admin.query(`CREATE ROLE me SUPERUSER LOGIN PASSWORD '${PASSWORD}'; CREATE ROLE kerberos SUPERUSER LOGIN`);
    await admin.query("CREATE TABLE t AS SELECT 'row ' || i AS name FROM generate_series(1, 100) AS i");
  });
  after(async () => {
    await server[Symbol.asyncDispose]();
    rmSync(directory, { recursive: true, force: true });
  });

  test('requirepeer checks the system user of a server on a Unix socket', async () => {
    const from = `postgresql://postgres@/postgres?host=${encodeURIComponent(server.socketDir)}&port=${port}`;
    const user = unprivilegedUser()?.name ?? process.env['USER'];
    assert.equal(await read(`${from}&requirepeer=${user}`), 100);
    await assert.rejects(read(`${from}&requirepeer=nobody-else`), /requirepeer specifies "nobody-else"/);
    await assert.rejects(read(from, { ...process.env, PGREQUIREPEER: 'nobody-else' }), /requirepeer specifies/);
  });

  test('require_auth is enforced by a new libpq, and reported as unsupported by an old one', async () => {
    const newer = { ...process.env, ...installationEnvironment(new VanillaPostgres(17).installation) };
    assert.equal(await read(overTcp('require_auth=scram-sha-256'), newer), 100);
    await assert.rejects(read(overTcp('require_auth=md5'), newer), /"md5".* failed: .*SASL/);
    await assert.rejects(
      read(overTcp('require_auth=md5')),
      /require_auth .* is not supported by the libpq of .*psql: install/,
    );
  });

  test('a revoked server certificate is rejected', async () => {
    const verified = `sslmode=verify-full&sslrootcert=${file('ca.crt')}`;
    assert.equal(await read(overTcp(`${verified}&sslcrl=${file('none.crl')}`)), 100);
    await assert.rejects(read(overTcp(`${verified}&sslcrl=${file('revoked.crl')}`)), /certificate revoked/);
    const hash = execFileSync('openssl', ['crl', '-hash', '-noout', '-in', file('revoked.crl')], { encoding: 'utf8' });
    for (const name of ['none', 'revoked']) {
      mkdirSync(file(name));
      writeFileSync(join(file(name), `${hash.trim()}.r0`), readFileSync(file(`${name}.crl`)));
    }
    assert.equal(await read(overTcp(`${verified}&sslcrldir=${file('none')}`)), 100);
    await assert.rejects(read(overTcp(`${verified}&sslcrldir=${file('revoked')}`)), /certificate verify failed/);
  });

  test('an import can authenticate and encrypt with Kerberos', { skip: noKerberos }, async () => {
    const kdcPort = await freePort();
    writeFileSync(
      file('krb5.conf'),
      `[libdefaults]\ndefault_realm=TEST\nrdns=false\ndns_lookup_kdc=false\ndns_canonicalize_hostname=false
       [realms]\nTEST={\nkdc=127.0.0.1:${kdcPort}\n}\n`,
    );
    writeFileSync(
      file('kdc.conf'),
      `[kdcdefaults]\nkdc_listen=127.0.0.1:${kdcPort}\nkdc_tcp_listen=127.0.0.1:${kdcPort}
       [realms]\nTEST={\ndatabase_name=${file('principals')}\nkey_stash_file=${file('stash')}\n}\n`,
    );
    const environment = {
      ...process.env,
      PATH: `${process.env['PATH']}:/usr/sbin`,
      ...{ KRB5_CONFIG: file('krb5.conf'), KRB5_KDC_PROFILE: file('kdc.conf'), KRB5CCNAME: `FILE:${file('tickets')}` },
    };
    const kerberos = (name: string, args: readonly string[], input = ''): void =>
      void execFileSync(name, args, { env: environment, input, stdio: 'pipe' });
    kerberos('kdb5_util', ['create', '-s', '-r', 'TEST', '-P', 'master']);
    kerberos('kadmin.local', ['-q', 'addprinc -pw secret kerberos']);
    kerberos('kadmin.local', ['-q', 'addprinc -randkey postgres/localhost']);
    kerberos('kadmin.local', ['-q', `ktadd -k ${file('keys')} postgres/localhost`]);
    server.write('keys', readFileSync(file('keys')));
    const kdc = spawn('krb5kdc', ['-n'], { env: environment, stdio: 'ignore' });
    const exited = new Promise((resolve) => kdc.once('exit', resolve));
    try {
      await waitUntil(() => {
        try {
          kerberos('kinit', ['kerberos'], 'secret\n');
          return true;
        } catch {
          return false;
        }
      }, 'there is a ticket');
      const from = `postgresql://kerberos@localhost:${port}/postgres`;
      assert.equal(await read(from, environment), 100);
      assert.equal(await read(`${from}?gssencmode=require`, environment), 100);
      assert.equal(await read(`${from}?gssencmode=disable&krbsrvname=postgres`, environment), 100);
      await assert.rejects(read(`${from}?krbsrvname=other`, environment), /GSSAPI|not found/i);
    } finally {
      kdc.kill();
      await exited;
    }
  });
});
