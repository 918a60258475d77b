/**
 * A certificate authority, which issues server certificates. One instance issues the certificates that Postgres and API
 * clients verify. A separate one issues those for connections between the services of a multi-host cluster.
 */
import { createPrivateKey, webcrypto } from 'node:crypto';
import { isIP } from 'node:net';
import 'reflect-metadata'; // @peculiar/x509 needs it.
import {
  AuthorityKeyIdentifierExtension,
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  type Extension,
  KeyUsageFlags,
  KeyUsagesExtension,
  SubjectAlternativeNameExtension,
  SubjectKeyIdentifierExtension,
  X509Certificate,
  X509CertificateGenerator,
} from '@peculiar/x509';
import { LRUCache } from 'lru-cache';
import type { Certificate } from './certificate.ts';

const DAY_MS = 24 * 3600 * 1000;
const ROOT_LIFE_MS = 20 * 365 * DAY_MS;
const LIFE_MS = 365 * DAY_MS;
/** A certificate is renewed when less than this much of its lifetime remains. */
const RENEWAL_MS = 120 * DAY_MS;
/** Certificates are backdated, for clients whose clocks are behind. */
const BACKDATED_MS = DAY_MS;
const RETAINED_MAX = 1000;
const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };

export class CertificateAuthority {
  /** The root certificate, as PEM. */
  readonly cert: string;
  readonly #root: X509Certificate;
  readonly #key: webcrypto.CryptoKey;
  /** The extensions that all server certificates have. They are encoded once, because a new endpoint waits for that. */
  #common: Promise<Extension[]> | undefined;
  /** A cache of issued certificates, keyed by the names that each certifies. */
  readonly #issued = new LRUCache<string, { readonly certificate: Promise<Certificate>; readonly renewedAtMs: number }>(
    { max: RETAINED_MAX },
  );

  private constructor(cert: string, key: webcrypto.CryptoKey) {
    this.cert = cert;
    this.#root = new X509Certificate(cert);
    this.#key = key;
  }

  /** Loads an authority from a root certificate that `makeRoot` created. */
  static async of(root: Certificate): Promise<CertificateAuthority> {
    const { cert, key } = root;
    const der = createPrivateKey(key).export({ type: 'pkcs8', format: 'der' });
    const signingKey = await webcrypto.subtle.importKey('pkcs8', der, ALGORITHM, false, ['sign']);
    return new CertificateAuthority(cert, signingKey);
  }

  /**
   * Returns a server certificate for the host names and IP addresses in `names`. The caller must list the primary name
   * first. The same certificate is returned until it nears expiry.
   */
  issue(names: readonly string[]): Promise<Certificate> {
    const id = names.join(' ');
    let found = this.#issued.get(id);
    if (found === undefined || found.renewedAtMs <= Date.now()) {
      found = { certificate: this.#make(names), renewedAtMs: Date.now() + LIFE_MS - RENEWAL_MS };
      this.#issued.set(id, found);
    }
    return found.certificate;
  }

  async #make(names: readonly string[]): Promise<Certificate> {
    const keys = await newKeys();
    const made = await X509CertificateGenerator.create({
      subject: [{ CN: ['Strata'] }],
      issuer: this.#root.subjectName,
      ...lifeOf(LIFE_MS),
      signingAlgorithm: ALGORITHM,
      publicKey: keys.publicKey,
      signingKey: this.#key,
      extensions: [
        ...(await (this.#common ??= commonExtensionsOf(this.#root))),
        new SubjectAlternativeNameExtension(
          names.map((name) => ({ type: isIP(name) === 0 ? 'dns' : 'ip', value: name }) as const),
        ),
        await SubjectKeyIdentifierExtension.create(keys.publicKey),
      ],
    });
    return toPem(made, keys.privateKey);
  }
}

/** Creates the self-signed root certificate and the key of a new certificate authority. */
export async function makeRoot(name: string): Promise<Certificate> {
  const keys = await newKeys();
  const root = await X509CertificateGenerator.createSelfSigned({
    // Give each root certificate a unique name, because a client might trust the root certificates of several platforms
    // at once.
    name: [{ CN: [`${name} ${webcrypto.randomUUID().slice(0, 8)}`] }],
    ...lifeOf(ROOT_LIFE_MS),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return toPem(root, keys.privateKey);
}

async function commonExtensionsOf(root: X509Certificate): Promise<Extension[]> {
  return [
    new BasicConstraintsExtension(false, undefined, true),
    new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
    new ExtendedKeyUsageExtension([ExtendedKeyUsage.serverAuth]),
    await AuthorityKeyIdentifierExtension.create(root.publicKey),
  ];
}

function newKeys(): Promise<webcrypto.CryptoKeyPair> {
  return webcrypto.subtle.generateKey(ALGORITHM, true, ['sign', 'verify']);
}

function lifeOf(lifeMs: number): { notBefore: Date; notAfter: Date } {
  return { notBefore: new Date(Date.now() - BACKDATED_MS), notAfter: new Date(Date.now() + lifeMs) };
}

async function toPem(certificate: X509Certificate, privateKey: webcrypto.CryptoKey): Promise<Certificate> {
  const der = Buffer.from(await webcrypto.subtle.exportKey('pkcs8', privateKey));
  const key = createPrivateKey({ key: der, format: 'der', type: 'pkcs8' }).export({ type: 'pkcs8', format: 'pem' });
  return { cert: `${certificate.toString('pem')}\n`, key: String(key) };
}
