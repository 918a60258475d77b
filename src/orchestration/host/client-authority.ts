/**
 * The certificate authority that clients trust, created at the first start. With its root certificate, clients can
 * verify every server of the platform under any name or address.
 *
 *   <data dir>/tls/cert.pem   the root certificate, for clients
 *   <data dir>/tls/key.pem    its private key, mode 0600; it allows impersonating any server to those clients
 */
import { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { CertificateAuthority, makeRoot } from '../../base/trust/certificate-authority.ts';
import { type CertificateFiles, readCertificate } from './certificate-files.ts';

const ROOT_NAME = 'Strata';

/**
 * Opens the CA, creating it if necessary. Throws `conflict`, with the hint `next`, if the files are not a matching
 * pair.
 */
export async function openClientAuthority(
  directory: string,
  next = 'remove both files',
): Promise<CertificateAuthority> {
  const { certFile, keyFile } = authorityFiles(directory);
  if (!existsSync(certFile)) {
    const { cert, key } = await makeRoot(ROOT_NAME);
    makeDirectories(directory, 0o700);
    writeFileDurably(keyFile, key, 0o600);
    writeFileDurably(certFile, cert, 0o644);
  }
  return CertificateAuthority.of(readCertificate({ certFile, keyFile }, next));
}

export function authorityFiles(directory: string): CertificateFiles {
  return { certFile: join(directory, 'cert.pem'), keyFile: join(directory, 'key.pem') };
}

/** Returns true if `cert` is the root certificate of a Strata CA. */
export function isRoot(cert: string): boolean {
  return new X509Certificate(cert).subject.startsWith(`CN=${ROOT_NAME} `);
}
