/**
 * WAL passwords that `strata wal connection-string` printed before tokens had a signing key. Only the platform's
 * secret can verify them, so a safekeeper asks the supervisor (base/net/rpc.ts).
 *
 *   verifyLegacyPassword {password} → {timelineId}
 */
import { decodeProtectedHeader } from 'jose';
import { allow, RpcClient, type RpcMethod } from '../base/net/rpc.ts';
import type { Token } from '../base/trust/credentials.ts';
import type { Issuer } from '../base/trust/issuer.ts';
import type { Claims } from '../base/trust/scopes.ts';
import type { ServiceAddress } from './process-config.ts';

const TIMEOUT_MS = 8_000;

export function isLegacyPassword(password: string): boolean {
  try {
    return decodeProtectedHeader(password).alg === 'HS256';
  } catch {
    return false;
  }
}

/**
 * Asks the control plane to verify a WAL reader password that an earlier release issued. Returns claims that grant read
 * access to the password's timeline. Rejects with `unauthorized` for a wrong password. The calling safekeeper
 * authenticates with `token`.
 */
export async function verifyLegacyPassword(control: ServiceAddress, token: Token, password: string): Promise<Claims> {
  const rpc = new RpcClient({ ...control, token, role: 'control', service: 'supervisor' });
  try {
    const { result } = await rpc.call('verifyLegacyPassword', { password }, { timeoutMs: TIMEOUT_MS });
    return { scope: 'timeline-read', timelineId: (result as { timelineId: string }).timelineId };
  } finally {
    await rpc.close();
  }
}

export function legacyPasswordMethods(issuer: Issuer): Readonly<Record<'verifyLegacyPassword', RpcMethod>> {
  return {
    verifyLegacyPassword: allow(['safekeeper'], async ({ password }: { password: string }) => ({
      result: { timelineId: await issuer.timelineOfLegacyPassword(password) },
    })),
  };
}
