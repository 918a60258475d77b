/**
 * The password of the platform's superuser on one endpoint. It is derived from the platform's `adminPassword`, which no
 * compute receives or accepts. Native code in a compute therefore learns nothing that opens another compute.
 *
 * The shim checks the password (shim/privileges/admin-login.c). It ignores the verifier in pg_authid.
 */
import { createHash, createHmac } from 'node:crypto';

export function endpointAdminPassword(adminPassword: string, endpointId: string): string {
  return createHmac('sha256', adminPassword).update(`superuser of endpoint ${endpointId}`).digest('hex');
}

/** Returns the shim's variable that makes a server require this password. The password must be long and random. */
export function adminLoginEnvironment(password: string): Record<string, string> {
  return { STRATA_ADMIN_HASH: createHash('sha256').update(password).digest('hex') };
}
