import assert from 'node:assert/strict';
import { webcrypto, X509Certificate } from 'node:crypto';
import {
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import 'reflect-metadata'; // @peculiar/x509 needs it.
import { PemConverter, X509CertificateGenerator } from '@peculiar/x509';
import type { Certificate } from '../../base/trust/certificate.ts';
import { createLog } from '../../base/log.ts';
import { openClientAuthority } from './client-authority.ts';
import type { CertificateFiles } from './certificate-files.ts';
import { type Certificates, openCertificates } from './certificates.ts';

function temporaryDirectory(context: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-certificates-'));
  context.after(() => rmSync(directory, { recursive: true }));
  return directory;
}

async function open(context: TestContext, dataDirectory: string, files?: CertificateFiles) {
  const said: string[] = [];
  const log = createLog({ name: 'test' });
  const certificates = await openCertificates({ dataDirectory, files, progress: (text) => said.push(text), log });
  context.after(() => certificates.close());
  return { certificates, said };
}

test('the CA is created once, and its certificates verify for each requested name', async (context) => {
  const directory = temporaryDirectory(context);
  const { certificates } = await open(context, directory);
  const root = new X509Certificate(readFileSync(join(directory, 'tls/cert.pem')));
  assert.equal(statSync(join(directory, 'tls/key.pem')).mode & 0o777, 0o600);
  const names = ['127.16.0.7', 'ep-calm-sea-12345678.db.localhost', '*.db.localhost', '::1'];
  const issued = await certificates.for(names);
  const leaf = new X509Certificate(issued.cert);
  assert(leaf.checkIssued(root) && leaf.verify(root.publicKey));
  assert.equal(leaf.checkIP('127.16.0.7'), '127.16.0.7');
  assert.equal(leaf.checkIP('127.0.0.1'), undefined);
  assert.equal(leaf.checkHost('ep-other.db.localhost'), '*.db.localhost');
  assert.equal(leaf.checkHost('localhost'), undefined);
  assert.equal(await certificates.for(names), issued);

  const { certificates: later } = await open(context, directory);
  assert(new X509Certificate((await later.for(['localhost'])).cert).verify(root.publicKey));
  rmSync(join(directory, 'tls/key.pem'));
  await assert.rejects(open(context, directory), { code: 'conflict', message: /cert\.pem.*key\.pem.*remove both/ });
});

test('a self-signed certificate from an earlier release stays in use', async (context) => {
  const directory = temporaryDirectory(context);
  const name = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };
  const keys = await webcrypto.subtle.generateKey(name, true, ['sign', 'verify']);
  const made = await X509CertificateGenerator.createSelfSigned({ name: 'CN=localhost', signingAlgorithm: name, keys });
  const key = PemConverter.encode(await webcrypto.subtle.exportKey('pkcs8', keys.privateKey), 'PRIVATE KEY');
  mkdirSync(join(directory, 'tls'));
  writeFileSync(join(directory, 'tls/cert.pem'), made.toString('pem'));
  writeFileSync(join(directory, 'tls/key.pem'), key);
  const { certificates } = await open(context, directory);
  assert.deepEqual(await certificates.for(['127.16.0.7']), { cert: made.toString('pem'), key, isShared: true });
});

test('unusable certificate files are rejected with the reason', async (context) => {
  const directory = temporaryDirectory(context);
  const files = { certFile: join(directory, 'cert.pem'), keyFile: join(directory, 'key.pem') };
  const authority = await openClientAuthority(join(directory, 'authority'));
  const [pair, other] = [await authority.issue(['one']), await authority.issue(['other'])];
  for (const [{ cert, key }, reason] of [
    [{ cert: pair.cert, key: other.key }, /key does not match the certificate/],
    [{ cert: pair.cert, key: '' }, /check --tls-cert and --tls-key/],
    [{ cert: pair.cert, key: pair.key.slice(0, 100) }, /check --tls-cert/],
    [{ cert: '<html></html>', key: pair.key }, /check --tls-cert/],
  ] as const) {
    writeFileSync(files.certFile, cert);
    writeFileSync(files.keyFile, key);
    await assert.rejects(open(context, directory, files), { code: 'conflict', message: reason });
  }
});

test('a renewed certificate is loaded once it is complete, however its files are replaced', async (context) => {
  const directory = temporaryDirectory(context);
  const authority = await openClientAuthority(join(directory, 'authority'));
  const [first, second, third, fourth] = await Promise.all(['1', '2', '3', '4'].map((name) => authority.issue([name])));
  const archive = (number: number, { cert, key }: Certificate): void => {
    writeFileSync(join(directory, `cert${number}.pem`), cert);
    writeFileSync(join(directory, `key${number}.pem`), key);
  };
  // Use certbot's layout: symlinks to the newest files in an archive.
  const files = { certFile: join(directory, 'cert.pem'), keyFile: join(directory, 'key.pem') };
  const link = (number: number): void => {
    for (const name of ['cert', 'key']) {
      symlinkSync(`${name}${number}.pem`, join(directory, 'new'));
      renameSync(join(directory, 'new'), join(directory, `${name}.pem`));
    }
  };
  archive(1, first!);
  link(1);
  const { certificates, said } = await open(context, directory, files);
  let changes = 0;
  certificates.watch(() => changes++);
  assert.deepEqual(await certificates.for(['any']), { ...first, isShared: true });

  archive(2, second!);
  link(2);
  await shown(certificates, second!);
  assert.equal(changes, 1);

  copyFileSync(join(directory, 'cert1.pem'), join(directory, 'cert2.pem'));
  while (said.length === 0) await sleep(50);
  assert.match(said[0]!, /cert\.pem with key .*key\.pem .*key does not match the certificate.*stays in use/);
  assert.deepEqual(await certificates.for(['any']), { ...second, isShared: true });
  archive(2, third!);
  await shown(certificates, third!);

  rmSync(files.certFile);
  symlinkSync('cert.pem', files.certFile); // Replace the certificate file with a symlink loop.
  while (said.length === 1) await sleep(50);
  assert.deepEqual(await certificates.for(['any']), { ...third, isShared: true });
  archive(4, fourth!);
  link(4);
  await shown(certificates, fourth!);
  assert.equal(said.length, 2);
});

async function shown(certificates: Certificates, expected: Certificate): Promise<void> {
  while ((await certificates.for(['any'])).cert !== expected.cert) await sleep(50);
}
