/**
 * Adds the verification of the platform's certificate to the API's connection strings, which have `sslmode=require` or
 * no TLS. The result names a file of root certificates, because libpq before 16 has no `sslrootcert=system`.
 *
 * | Root certificates, the first that applies               | Mode                                                  |
 * | PGSSLROOTCERT                                           | `verify-full`, or the user's `verify-ca`              |
 * | The platform's own authority, which the API names       | `verify-ca`, because it signs only for this platform  |
 * | Those with which this process verifies the API          | `verify-full`                                         |
 *
 * Invariant: the result is never weaker than PGSSLMODE.
 */
import { existsSync, mkdirSync, mkdtempSync, renameSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { stateDirectory } from '../../base/disk/state-directory.ts';
import { isLocalUrl } from '../../base/net/addresses.ts';
import type { ApiClient } from './api-client.ts';
import { withTls } from './driver-forms.ts';

/** A client without `origin` runs inside the platform. `ca` replaces the default root certificates for the API. */
export type TrustingClient = Pick<ApiClient, 'request'> & {
  readonly origin?: string;
  readonly ca?: string | undefined;
};

const authorities = new WeakMap<TrustingClient, string | undefined>();
const temporaryFiles = new Map<string, string>();

export async function verifiedUri(api: TrustingClient, uri: string, environment: NodeJS.ProcessEnv): Promise<string> {
  const url = new URL(uri);
  const { PGSSLMODE: asked = '', PGSSLROOTCERT: root } = environment;
  const isAsked = asked.startsWith('verify-');
  if (!url.searchParams.has('sslmode') && !isAsked && asked !== 'require') return uri;
  const isOwn = !root && (await ownAuthority(api)) !== undefined;
  // An operator's certificate covers no loopback address, and an API without TLS is not verified either.
  const isLocal = isLocalUrl(url) && api.origin?.startsWith('https:') !== true;
  if (isLocal && !isAsked && !root && !isOwn) return withTls(uri, 'require');
  const isPrivate = isOwn ? asked !== 'verify-full' : asked === 'verify-ca' && Boolean(root) && root !== 'system';
  return withTls(uri, isPrivate ? 'verify-ca' : 'verify-full', await rootCertificateFile(api, environment));
}

/** Returns the absolute path of the root certificates that verify the platform's Postgres servers. */
export async function rootCertificateFile(api: TrustingClient, environment: NodeJS.ProcessEnv): Promise<string> {
  const { PGSSLROOTCERT: root } = environment;
  if (root && root !== 'system') return resolve(root);
  // Behind a reverse proxy, the API has another authority than Postgres. Without an authority of the platform's own,
  // both present the operator's certificate.
  const pem = root ? undefined : ((await ownAuthority(api)) ?? api.ca);
  return certificateFile(environment, pem ?? (await defaultRoots()));
}

async function ownAuthority(api: TrustingClient): Promise<string | undefined> {
  if (!authorities.has(api)) authorities.set(api, (await api.request('GET /root_certificate')).root_certificate);
  return authorities.get(api);
}

async function defaultRoots(): Promise<string> {
  return (await import('node:tls')).getCACertificates('default').join('\n');
}

function certificateFile(environment: NodeJS.ProcessEnv, pem: string): string {
  // Most commands load this module, and few need node:crypto, which is slow to load.
  const { createHash, randomUUID } = process.getBuiltinModule('node:crypto');
  // The name follows the content, so a string keeps working after a login to another platform.
  const name = `${createHash('sha256').update(pem).digest('hex').slice(0, 12)}.pem`;
  try {
    const path = resolve(stateDirectory(environment), 'certificates', name);
    if (existsSync(path)) return path;
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    const partial = `${path}.${randomUUID()}`;
    writeFileSync(partial, pem, { flush: true });
    renameSync(partial, path);
    return path;
  } catch {
    // A container of a CI job may have no writable home directory.
    const earlier = temporaryFiles.get(name);
    if (earlier !== undefined && existsSync(earlier)) return earlier;
    const temporary = join(mkdtempSync(join(tmpdir(), 'strata-ca-')), name);
    writeFileSync(temporary, pem);
    temporaryFiles.set(name, temporary);
    return temporary;
  }
}
