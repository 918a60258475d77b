/**
 * A certificate that lies in files: an operator's, or that of a data directory from before there was an authority. Others renew it (certbot, cp, a link that leads
 * elsewhere), and servers show the new one from then on. What is no certificate with its key, perhaps because half of it is written, is not taken.
 */
import { createPrivateKey, X509Certificate } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import { createSecureContext } from 'node:tls';
import type { Certificate } from '../../base/trust/certificate.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';

export interface CertificateFiles {
  readonly certFile: string;
  readonly keyFile: string;
}

const POLL_MS = 500;

/** Throws `conflict`, with the `next` step, for files that no client could connect with. */
export function readCertificate({ certFile, keyFile }: CertificateFiles, next: string): Certificate {
  try {
    const pair = { cert: readFileSync(certFile, 'utf8'), key: readFileSync(keyFile, 'utf8') };
    if (!new X509Certificate(pair.cert).checkPrivateKey(createPrivateKey(pair.key))) {
      throw new Error('the key does not match the certificate');
    }
    createSecureContext(pair); // refuses what is too weak for TLS
    return pair;
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw new StrataError(
      'conflict',
      `could not load certificate ${certFile} with key ${keyFile} (${reason}): ${next}`,
      {
        cause: error,
      },
    );
  }
}

/**
 * Calls `onChange` with each new certificate, and `onRefused` with the reason why one is not taken. Polls, as a link's target may change anywhere; looks only at files that
 * have been as they are for a whole turn. Ends when what it returns is called.
 */
export function watchCertificate(
  files: CertificateFiles,
  onChange: (certificate: Certificate) => void,
  onRefused: (reason: string) => void,
): () => void {
  let settled = stateOf(files);
  let last = settled;
  const timer = setInterval(() => {
    const state = stateOf(files);
    const isChanging = state !== last;
    last = state;
    if (isChanging || state === settled) return;
    settled = state;
    try {
      onChange(readCertificate(files, 'the previous certificate stays in use'));
    } catch (error) {
      onRefused(toStrataError(error).message);
    }
  }, POLL_MS);
  timer.unref();
  return () => clearInterval(timer);
}

function stateOf({ certFile, keyFile }: CertificateFiles): string {
  const states = [certFile, keyFile].map((path) => {
    try {
      const { dev, ino, size, mtimeNs, ctimeNs } = statSync(path, { bigint: true });
      return [dev, ino, size, mtimeNs, ctimeNs].join(' ');
    } catch (error) {
      return String((error as NodeJS.ErrnoException).code);
    }
  });
  return states.join('\n');
}
