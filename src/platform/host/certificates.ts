/** What the platform's servers show to clients that use TLS: the proxy, the API and every Postgres. */
import { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import type { CertificateSource } from '../../api/certificates.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import type { Logger } from '../../base/log.ts';
import { type CertificateFiles, readCertificate, watchCertificate } from './certificate-files.ts';

export interface Certificates extends CertificateSource {
  /** For people: what clients can verify. */
  readonly description: string;
  close(): void;
}

export interface CertificatesOptions {
  readonly dataDirectory: string;
  /** The operator's; undefined: those of the platform's own authority. */
  readonly files: CertificateFiles | undefined;
  /** Is told of a certificate that is not taken. */
  readonly progress: (text: string) => void;
  readonly log: Logger;
}

/** `<endpoint id>.db.localhost` is a name of an endpoint. Node takes no wildcard directly below `localhost`. */
export const LOCAL_DOMAIN = 'db.localhost';
/** Of a host; clients send what they like. */
const NAME = /^(?=.{1,253}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*$/;
const RENEWAL_CHECK_MS = 12 * 3600 * 1000;
const REPLACE = 'restore them from a backup, or remove both, restart the platform and give clients the new cert.pem';

/** Throws `conflict` for files that no client could connect with. */
export async function openCertificates(options: CertificatesOptions): Promise<Certificates> {
  if (options.files !== undefined) return certificateOfFiles(options.files, 'check --tls-cert and --tls-key', options);
  const folder = join(options.dataDirectory, 'tls');
  const { authorityFiles, isRoot, openClientAuthority } = await import('./client-authority.ts');
  const own = authorityFiles(folder);
  // Data directories from before there was an authority have a certificate that vouches for itself alone. Clients may know it, and then no other will do.
  if (existsSync(own.certFile) && !isRoot(readCertificate(own, REPLACE).cert)) {
    return certificateOfFiles(own, REPLACE, options);
  }
  const authority = await openClientAuthority(folder, REPLACE);
  const listeners: (() => void)[] = [];
  const timer = setInterval(() => listeners.forEach((listener) => listener()), RENEWAL_CHECK_MS);
  timer.unref();
  return {
    for: (names) => authority.issue(names),
    description: `certificates signed by the CA in ${own.certFile}`,
    watch: (listener) => void listeners.push(listener),
    close: () => clearInterval(timer),
  };
}

/** What a server is called that clients of this machine reach by any address, and others by `names`. */
export function withLocalNames(names: readonly string[]): readonly string[] {
  const sound = names.map((name) => name.toLowerCase()).filter((name) => NAME.test(name) || isIP(name) !== 0);
  return [...new Set([...sound, 'localhost', `*.${LOCAL_DOMAIN}`, '127.0.0.1', '::1'])];
}

function certificateOfFiles(
  files: CertificateFiles,
  next: string,
  { progress, log }: CertificatesOptions,
): Certificates {
  let current = readCertificate(files, next);
  const listeners: (() => void)[] = [];
  const close = watchCertificate(
    files,
    (certificate) => {
      current = certificate;
      log.info({ file: files.certFile, sha256: fingerprintOf(certificate) }, 'the certificate was renewed');
      for (const listener of listeners) listener();
    },
    (reason) => {
      log.warn(reason);
      progress(reason);
    },
  );
  return {
    for: async () => current,
    description: `the certificate with SHA-256 fingerprint ${fingerprintOf(current)}`,
    watch: (listener) => void listeners.push(listener),
    close,
  };
}

function fingerprintOf({ cert }: Certificate): string {
  return new X509Certificate(cert).fingerprint256;
}
