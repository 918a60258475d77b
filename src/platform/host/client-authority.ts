/**
 * The certificate authority that clients trust. The first start makes it; with its root certificate clients verify
 * every server of the platform, by whatever name or address they reach it.
 *
 *   <data dir>/tls/cert.pem   the root certificate: for clients
 *   <data dir>/tls/key.pem    its key, 0600: with it, anyone can pose as any server to such a client
 */
import { X509Certificate } from 'node:crypto';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { makeDirectories } from '../../base/disk/directories.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { CertificateAuthority, makeRoot } from '../../base/trust/certificate-authority.ts';
import { type CertificateFiles, readCertificate } from './certificate-files.ts';

const ROOT_NAME = 'Strata';

/** Makes it when it is not there. Throws `conflict`, with the `next` step, for files that are not a matching pair. */
export async function openClientAuthority(folder: string, next = 'remove both files'): Promise<CertificateAuthority> {
  const { certFile, keyFile } = authorityFiles(folder);
  if (!existsSync(certFile)) {
    const { cert, key } = await makeRoot(ROOT_NAME);
    makeDirectories(folder, 0o700);
    writeFileDurably(keyFile, key, 0o600);
    writeFileDurably(certFile, cert, 0o644);
  }
  return CertificateAuthority.of(readCertificate({ certFile, keyFile }, next));
}

export function authorityFiles(folder: string): CertificateFiles {
  return { certFile: join(folder, 'cert.pem'), keyFile: join(folder, 'key.pem') };
}

/** Of such an authority. */
export function isRoot(cert: string): boolean {
  return new X509Certificate(cert).subject.startsWith(`CN=${ROOT_NAME} `);
}
