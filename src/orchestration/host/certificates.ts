/** The TLS certificates that the proxy, the API and every Postgres present to clients. */
import { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import type { CertificateSource } from '../../api/certificates.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import type { Logger } from '../../base/log.ts';
import { type CertificateFiles, readCertificate, watchCertificate } from './certificate-files.ts';

export interface Certificates extends CertificateSource {
  /** A description of the TLS certificate for users, which says what clients can verify with it. */
  readonly description: string;
  close(): void;
}

export interface CertificatesOptions {
  readonly dataDirectory: string;
  /** The operator's certificate files. If undefined, the platform's own CA issues the certificates. */
  readonly files: CertificateFiles | undefined;
  /** Receives a message when a renewed certificate is rejected. */
  readonly progress: (text: string) => void;
  readonly log: Logger;
}

/**
 * Each endpoint has the host name `<endpoint id>.db.localhost`. The `db` label is needed because Node rejects a
 * wildcard certificate for `*.localhost`.
 */
export const LOCAL_DOMAIN = 'db.localhost';
/** Matches a valid host name. Names from clients are untrusted. */
const NAME = /^(?=.{1,253}$)[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*$/;
const RENEWAL_CHECK_MS = 12 * 3600 * 1000;
const REPLACE = 'restore them from a backup, or remove both, restart the platform and give clients the new cert.pem';

/** Opens the certificate source. Throws `conflict` if the certificate files are not usable for TLS. */
export async function openCertificates(options: CertificatesOptions): Promise<Certificates> {
  if (options.files !== undefined) return certificateOfFiles(options.files, 'check --tls-cert and --tls-key', options);
  const directory = join(options.dataDirectory, 'tls');
  const { authorityFiles, isRoot, openClientAuthority } = await import('./client-authority.ts');
  const own = authorityFiles(directory);
  // Keep using a self-signed certificate in the data directory, because clients may have pinned it.
  if (existsSync(own.certFile) && !isRoot(readCertificate(own, REPLACE).cert)) {
    return certificateOfFiles(own, REPLACE, options);
  }
  const authority = await openClientAuthority(directory, REPLACE);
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

/** Returns the file with which clients verify the platform, or undefined if the operator supplies the certificate. */
export function rootCertificateFile(dataDirectory: string, files: CertificateFiles | undefined): string | undefined {
  return files === undefined ? join(dataDirectory, 'tls', 'cert.pem') : undefined;
}

/**
 * Returns the names for a server's certificate: the valid entries of `names`, plus the names that local clients use.
 */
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
    for: async () => ({ ...current, isShared: true }),
    description: `the certificate with SHA-256 fingerprint ${fingerprintOf(current)}`,
    watch: (listener) => void listeners.push(listener),
    close,
  };
}

function fingerprintOf({ cert }: Certificate): string {
  return new X509Certificate(cert).fingerprint256;
}
