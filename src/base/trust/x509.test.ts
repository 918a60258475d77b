import assert from 'node:assert/strict';
import { generateKeyPairSync, webcrypto, KeyObject, X509Certificate } from 'node:crypto';
import { test } from 'node:test';
import 'reflect-metadata'; // @peculiar/x509 needs it.
import * as oracle from '@peculiar/x509';
import { encodeName, signRoot, signServer, subjectOf } from './x509.ts';

const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };
const VALIDITY = { notBefore: new Date('2049-12-31T23:59:59Z'), notAfter: new Date('2050-01-01T00:00:00Z') };

/** Returns a root of the library that created those of earlier releases, and a signer with its name and key. */
async function earlierRoot() {
  const keys = await webcrypto.subtle.generateKey(ALGORITHM, true, ['sign', 'verify']);
  const root = await oracle.X509CertificateGenerator.createSelfSigned({
    ...{ name: [{ CN: ['Strata 0123abcd'] }], signingAlgorithm: ALGORITHM, keys, ...VALIDITY },
    extensions: [
      new oracle.BasicConstraintsExtension(true, 0, true),
      new oracle.KeyUsagesExtension(oracle.KeyUsageFlags.keyCertSign | oracle.KeyUsageFlags.cRLSign, true),
      await oracle.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  const parsed = new X509Certificate(root.toString('pem'));
  const signer = { name: subjectOf(parsed), publicKey: parsed.publicKey, privateKey: KeyObject.from(keys.privateKey) };
  return { root, parsed, signer };
}

function encoded(extensions: readonly oracle.Extension[]): string[] {
  return Array.from(extensions, ({ rawData }) => Buffer.from(rawData).toString('hex'));
}

test('a root certificate has the name, the validity and the extensions that an ASN.1 library writes', async () => {
  const { root, signer } = await earlierRoot();
  assert.deepEqual(encodeName('Strata 0123abcd'), signer.name);
  const own = new oracle.X509Certificate(signRoot(signer, VALIDITY));
  assert.deepEqual({ notBefore: own.notBefore, notAfter: own.notAfter }, VALIDITY);
  assert.deepEqual(encoded(own.extensions), encoded(root.extensions));
  assert(await own.isSelfSigned());
});

test("a server's certificate verifies with an earlier release's root, and only serves its names", async () => {
  const { root, parsed, signer } = await earlierRoot();
  const { publicKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
  const addresses = ['127.16.0.7', '::', '::1', 'fd00::', 'fd00:0:1::a:2', '1:2:3:4:5:6:7:8', '::ffff:10.0.0.1'];
  const hosts = Array.from({ length: 20 }, (_, index) => `${'x'.repeat(50)}.${index}.example`);
  const pem = signServer(signer, publicKey, [...addresses, 'fe80::1%lo', ...hosts], VALIDITY);
  const leaf = new X509Certificate(pem);
  assert(leaf.checkIssued(parsed) && leaf.verify(parsed.publicKey) && leaf.publicKey.equals(publicKey));
  for (const address of [...addresses, 'fe80::1']) assert.equal(leaf.checkIP(address), address);
  for (const host of hosts) assert.equal(leaf.checkHost(host), host);
  assert.deepEqual([leaf.checkIP('::2'), leaf.checkHost('example')], [undefined, undefined]);
  const own = new oracle.X509Certificate(pem);
  assert.deepEqual(
    encoded(own.extensions.filter((each) => !(each instanceof oracle.SubjectAlternativeNameExtension))),
    encoded([
      new oracle.BasicConstraintsExtension(false, undefined, true),
      new oracle.KeyUsagesExtension(oracle.KeyUsageFlags.digitalSignature, true),
      new oracle.ExtendedKeyUsageExtension([oracle.ExtendedKeyUsage.serverAuth]),
      await oracle.AuthorityKeyIdentifierExtension.create(root.publicKey),
      await oracle.SubjectKeyIdentifierExtension.create(own.publicKey),
    ]),
  );
});
