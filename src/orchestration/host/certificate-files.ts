/**
 * Loads a TLS certificate from files: the operator's, or the self-signed one of a data directory without Strata's
 * CA. When the files are renewed externally (certbot, cp, a changed symlink), servers switch to the new certificate. An
 * invalid pair, such as a partly written one, is ignored.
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

/** Reads a certificate and its key. Throws `conflict`, with the hint `next`, if they are not usable for TLS. */
export function readCertificate({ certFile, keyFile }: CertificateFiles, next: string): Certificate {
  try {
    const pair = { cert: readFileSync(certFile, 'utf8'), key: readFileSync(keyFile, 'utf8') };
    if (!new X509Certificate(pair.cert).checkPrivateKey(createPrivateKey(pair.key))) {
      throw new Error('the key does not match the certificate');
    }
    createSecureContext(pair); // Throws if the certificate is too weak for TLS.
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
 * Calls `onChange` with each new certificate, or `onRefused` with the reason why it is unusable. Polls the files,
 * because any symlink in their path may change, and reads them only after they have been unchanged for a full interval.
 * Returns a function that stops watching.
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
