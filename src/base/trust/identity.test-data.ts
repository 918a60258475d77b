/** Test helpers that issue tokens and credentials for a Strata installation, given its secret. */
import type { Credentials } from './credentials.ts';
import { Identity } from './identity.ts';
import { Issuer } from './issuer.ts';
import type { Claims, Role } from './scopes.ts';

export function signToken(secret: Uint8Array, claims: Claims): Promise<string> {
  return new Issuer({ secret }).token(claims);
}

export function credentialsOf(secret: Uint8Array, role: Role): Promise<Credentials> {
  return new Issuer({ secret }).credentials(role);
}

export async function identityOf(secret: Uint8Array, role: Role): Promise<Identity> {
  return new Identity(await credentialsOf(secret, role));
}

/** Creates a token issuer with a new certificate authority, so that the processes that get its credentials use TLS. */
export async function tlsIssuer(secret: Uint8Array): Promise<Issuer> {
  // The certificate authority is imported on demand, because it is slow to load.
  const { CertificateAuthority, makeRoot } = await import('./certificate-authority.ts');
  return new Issuer({ secret, authority: await CertificateAuthority.of(await makeRoot('Test')) });
}
