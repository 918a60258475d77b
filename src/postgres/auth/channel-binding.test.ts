import assert from 'node:assert/strict';
import { createHash, webcrypto, X509Certificate } from 'node:crypto';
import { test } from 'node:test';
import 'reflect-metadata'; // @peculiar/x509 needs it.
import { X509CertificateGenerator } from '@peculiar/x509';
import { certificateHash } from './channel-binding.ts';

const RSA = { modulusLength: 1024, publicExponent: new Uint8Array([1, 0, 1]) };

test("a certificate is hashed with its signature's hash function, with SHA-256 replacing SHA-1", async () => {
  const cases = [
    [{ name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' }, 'sha256'],
    [{ name: 'ECDSA', namedCurve: 'P-384', hash: 'SHA-384' }, 'sha384'],
    [{ name: 'RSASSA-PKCS1-v1_5', ...RSA, hash: 'SHA-1' }, 'sha256'],
    [{ name: 'RSASSA-PKCS1-v1_5', ...RSA, hash: 'SHA-512' }, 'sha512'],
    [{ name: 'RSA-PSS', ...RSA, hash: 'SHA-256', saltLength: 32 }, 'sha256'],
    [{ name: 'RSA-PSS', ...RSA, hash: 'SHA-384', saltLength: 48 }, 'sha384'],
    [{ name: 'Ed25519' }, undefined],
  ] as const;
  for (const [algorithm, hash] of cases) {
    const keys = (await webcrypto.subtle.generateKey(algorithm, true, ['sign', 'verify'])) as webcrypto.CryptoKeyPair;
    const { rawData } = await X509CertificateGenerator.createSelfSigned({
      name: 'CN=a',
      keys,
      signingAlgorithm: algorithm,
    });
    const der = Buffer.from(rawData);
    const expected = hash && createHash(hash).update(der).digest();
    assert.deepEqual(certificateHash(new X509Certificate(der)), expected, JSON.stringify(algorithm));
  }
});
