/**
 * A certificate authority, which issues server certificates. One instance issues the certificates that Postgres and API
 * clients verify. A separate one issues those for connections between the services of a multi-host cluster.
 */
import { createPrivateKey, generateKeyPairSync, type KeyObject, randomUUID, X509Certificate } from 'node:crypto';
import { LRUCache } from 'lru-cache';
import type { Certificate } from './certificate.ts';
import { encodeName, type Signer, signRoot, signServer, subjectOf, type Validity } from './x509.ts';

const DAY_MS = 24 * 3600 * 1000;
const ROOT_LIFE_MS = 20 * 365 * DAY_MS;
const LIFE_MS = 365 * DAY_MS;
/** A certificate is renewed when less than this much of its lifetime remains. */
const RENEWAL_MS = 120 * DAY_MS;
/** Certificates are backdated, for clients whose clocks are behind. */
const BACKDATED_MS = DAY_MS;
const RETAINED_MAX = 1000;

export class CertificateAuthority {
  /** The root certificate, as PEM. */
  readonly cert: string;
  readonly #signer: Signer;
  /** A cache of issued certificates, keyed by the names that each certifies. */
  readonly #issued = new LRUCache<string, { readonly certificate: Certificate; readonly renewedAtMs: number }>({
    max: RETAINED_MAX,
  });

  /** Loads an authority from a root certificate that `makeRoot` created. */
  constructor({ cert, key }: Certificate) {
    const root = new X509Certificate(cert);
    this.cert = cert;
    this.#signer = { name: subjectOf(root), publicKey: root.publicKey, privateKey: createPrivateKey(key) };
  }

  /**
   * Returns a server certificate for the host names and IP addresses in `names`. The caller must list the primary name
   * first. The same certificate is returned until it nears expiry.
   */
  async issue(names: readonly string[]): Promise<Certificate> {
    const id = names.join(' ');
    let found = this.#issued.get(id);
    if (found === undefined || found.renewedAtMs <= Date.now()) {
      const { publicKey, privateKey } = newKeys();
      const cert = signServer(this.#signer, publicKey, names, lifeOf(LIFE_MS));
      found = { certificate: { cert, key: toPem(privateKey) }, renewedAtMs: Date.now() + LIFE_MS - RENEWAL_MS };
      this.#issued.set(id, found);
    }
    return found.certificate;
  }
}

/** Creates the self-signed root certificate and the key of a new certificate authority. */
export function makeRoot(name: string): Certificate {
  // Give each root certificate a unique name, because a client might trust the root certificates of several platforms
  // at once.
  const signer = { name: encodeName(`${name} ${randomUUID().slice(0, 8)}`), ...newKeys() };
  return { cert: signRoot(signer, lifeOf(ROOT_LIFE_MS)), key: toPem(signer.privateKey) };
}

function newKeys(): { publicKey: KeyObject; privateKey: KeyObject } {
  return generateKeyPairSync('ec', { namedCurve: 'P-256' });
}

function lifeOf(lifeMs: number): Validity {
  return { notBefore: new Date(Date.now() - BACKDATED_MS), notAfter: new Date(Date.now() + lifeMs) };
}

function toPem(privateKey: KeyObject): string {
  return String(privateKey.export({ type: 'pkcs8', format: 'pem' }));
}
