/** Calls the sign-in routes of a platform (api/access/sign-in.ts), and establishes trust in its TLS certificate. */
import { X509Certificate } from 'node:crypto';
import type { SignInBody, SignInPath, SignInResponse } from '../../api/access/sign-in.ts';
import type { ErrorResponse } from '../../api/v2/values.ts';
import { CliError } from '../../base/cli-error.ts';
import type { Ask } from '../client/ask.ts';
import { type HttpRequest, sendRequest } from '../client/http-request.ts';

const TIMEOUT_MS = 30_000;
/** The error codes of a certificate whose issuer is not trusted. */
const UNTRUSTED = /^UNABLE_TO_(VERIFY|GET_ISSUER)|SELF_SIGNED/;

export async function callSignIn<Path extends SignInPath>(
  origin: string,
  tls: HttpRequest['tls'],
  path: Path,
  body: SignInBody<Path>,
): Promise<SignInResponse<Path>> {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body), tls };
  const { status, contentType, text } = await sendRequest(`${origin}${path}`, {
    ...request,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch((cause: NodeJS.ErrnoException) => {
    const problem = `could not reach ${origin} (${cause.message || cause.code})`;
    // A reverse proxy has its own certificate, which the platform's root certificate does not verify.
    const next = UNTRUSTED.test(cause.code ?? '')
      ? "pass its authority's certificate with --ca-file"
      : 'check the address';
    throw new CliError(`${problem}: ${next}`, 1, { cause, code: 'NOT_RUNNING' });
  });
  if (status === 404 || contentType?.startsWith('application/json') !== true) {
    const problem = `${origin} has no Strata sign-in (HTTP ${status})`;
    throw new CliError(`${problem}: check the address`, 1, { code: 'NOT_RUNNING' });
  }
  const answer = JSON.parse(text) as SignInResponse<Path> & ErrorResponse;
  if (status === 200) return answer;
  throw new CliError(answer.message, 1, { code: answer.code });
}

/**
 * Returns the root certificate with which to verify `origin`, or undefined if the system already trusts it. The
 * platform's own root certificate is downloaded without verification. It is accepted only if it has the expected
 * SHA-256 fingerprint or, if none is known, if the user confirms it. No secret is sent before that.
 */
export async function trustedRoot(origin: string, expected: string | undefined, ask: Ask): Promise<string | undefined> {
  try {
    await callSignIn(origin, undefined, '/console/sign-in/options', {});
    return undefined;
  } catch (error) {
    if (!UNTRUSTED.test(((error as Error).cause as NodeJS.ErrnoException | undefined)?.code ?? '')) throw error;
  }
  const untrusted = `the certificate of ${origin} is not signed by an authority that this machine trusts`;
  const { root_certificate: pem } = await callSignIn(
    origin,
    { rejectUnauthorized: false },
    '/console/sign-in/options',
    {},
  );
  if (pem === undefined) throw new CliError(`${untrusted}: pass the authority's certificate with --ca-file`);
  // Parse the PEM text and return only its first certificate. Only that one's fingerprint is checked, so any further
  // certificates must not be trusted.
  const root = new X509Certificate(pem);
  const fingerprint = plainFingerprint(root.fingerprint256);
  if (expected !== undefined) {
    if (plainFingerprint(expected) === fingerprint) return root.toString();
    const problem = `the root certificate of ${origin} has the fingerprint ${fingerprint}, not ${expected}`;
    throw new CliError(`${problem}: the connection may be intercepted, so check the address with an admin`);
  }
  const found = `Its root certificate has the SHA-256 fingerprint ${fingerprint}`;
  const answer = await ask?.(`Warning: ${untrusted}.\n${found}.\nDoes that match what your admin gave you? [y/N] `);
  if (['y', 'yes'].includes(answer?.trim().toLowerCase() ?? '')) return root.toString();
  throw new CliError(`${untrusted}: ask an admin for --fingerprint, or for a copy of tls/cert.pem for --ca-file`);
}

function plainFingerprint(text: string): string {
  return text.replaceAll(':', '').toLowerCase();
}
