/**
 * An RPC method (base/net/rpc.ts) with which other processes get TLS server certificates from the supervisor. They
 * cannot issue certificates themselves, because only the supervisor has the certificate authority's key.
 *
 *   certificate {names} → {cert, key}
 */
import type { Certificate } from '../base/trust/certificate.ts';
import { allow, RpcClient, type RpcMethod } from '../base/net/rpc.ts';
import type { Token } from '../base/trust/credentials.ts';

/** Issues and renews the certificates of servers. */
export interface CertificateSource {
  /**
   * Returns a TLS certificate for the host names and IP addresses in `names`. The caller must list the primary name
   * first.
   */
  for(names: readonly string[]): Promise<Certificate>;
  /** `listener` is called when servers should request their certificates again. */
  watch(listener: () => void): void;
}

export interface CertificatesClientOptions {
  readonly host: string;
  readonly port: number;
  readonly token: Token;
}

const TIMEOUT_MS = 10_000;

export class CertificatesClient {
  readonly #rpc: RpcClient;

  constructor(options: CertificatesClientOptions) {
    this.#rpc = new RpcClient({ ...options, role: 'control', service: 'supervisor' });
  }

  /** Returns a TLS server certificate for these host names and IP addresses. */
  async for(names: readonly string[]): Promise<Certificate> {
    const { result } = await this.#rpc.call('certificate', { names }, { timeoutMs: TIMEOUT_MS });
    return result as Certificate;
  }

  async close(): Promise<void> {
    await this.#rpc.close();
  }
}

export function certificateMethods(
  certificateFor: (names: readonly string[]) => Promise<Certificate>,
): Readonly<Record<'certificate', RpcMethod>> {
  return {
    certificate: allow(['proxy'], async ({ names }: { names: readonly string[] }) => ({
      result: await certificateFor(names),
    })),
  };
}
