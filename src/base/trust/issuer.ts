/**
 * Signs tokens and certificates. Only the control plane, and commands that can read its secret, have an issuer.
 *
 * The signing key and the installation's id are derived from the secret with HKDF-SHA256, so neither is stored.
 */
import { createHash, createPrivateKey, createPublicKey, hkdfSync, type KeyObject } from 'node:crypto';
import { SignJWT } from 'jose';
import { LRUCache } from 'lru-cache';
import type { CertificateAuthority } from './certificate-authority.ts';
import { certifiedName, type Credentials, type TimelineTokens, TOKEN_ALGORITHM, type Trust } from './credentials.ts';
import { isDue, type Lifetime, lifetimeOf } from './renewal.ts';
import type { Holder } from './revocations.ts';
import type { Claims, Role } from './scopes.ts';

export interface IssuerOptions {
  /** The installation's secret: at least 32 random bytes. */
  readonly secret: Uint8Array;
  /**
   * The certificate authority for connections between Strata's services. It must differ from the one that Postgres and
   * API clients trust. If present, the services use TLS.
   */
  readonly authority?: CertificateAuthority | undefined;
  /** The lifetime of tokens. Defaults to 7 days. */
  readonly lifetimeMs?: number | undefined;
}

/** A token with a `holder` is revoked when that node is removed from its cluster. */
type HeldClaims = Claims & { readonly holder?: Holder | undefined };

const LIFETIME_MS = 7 * 24 * 3600_000;
const CACHED_TIMELINES_MAX = 2_000;
/** The DER bytes before the 32-byte seed of an Ed25519 private key in PKCS #8 (RFC 8410, section 7). */
const PKCS8_PREFIX = Buffer.from('302e020100300506032b657004220420', 'hex');

export class Issuer {
  readonly trust: Trust;
  readonly #options: IssuerOptions;
  readonly #key: KeyObject;
  readonly #keyId: string;
  /** Cached timeline tokens. A wake that reuses them needs no signing, and the servers have already verified them. */
  readonly #timelines = new LRUCache<string, { readonly tokens: TimelineTokens; readonly lifetime: Lifetime }>({
    max: CACHED_TIMELINES_MAX,
  });

  constructor(options: IssuerOptions) {
    const { secret, authority } = options;
    const derive = (purpose: string, bytes: number): Buffer =>
      Buffer.from(hkdfSync('sha256', secret, '', `strata ${purpose}`, bytes));
    this.#options = options;
    const key = Buffer.concat([PKCS8_PREFIX, derive('token key', 32)]);
    this.#key = createPrivateKey({ key, format: 'der', type: 'pkcs8' });
    const publicKey = createPublicKey(this.#key).export({ format: 'jwk' }).x!;
    this.#keyId = createHash('sha256').update(publicKey).digest('hex').slice(0, 8);
    this.trust = {
      installation: derive('installation', 8).toString('hex'),
      keys: { [this.#keyId]: publicKey },
      ...(authority === undefined ? {} : { roots: authority.cert }),
    };
  }

  token(claims: HeldClaims, lifetimeMs = this.#options.lifetimeMs ?? LIFETIME_MS): Promise<string> {
    const nowMs = Date.now();
    return this.#sign(claims, { issuedAtMs: nowMs, expiresAtMs: nowMs + lifetimeMs });
  }

  #sign(claims: Claims, { issuedAtMs, expiresAtMs }: Lifetime): Promise<string> {
    return new SignJWT({ ...claims })
      .setProtectedHeader({ alg: TOKEN_ALGORITHM, kid: this.#keyId })
      .setAudience(this.trust.installation)
      .setIssuedAt(Math.floor(issuedAtMs / 1000))
      .setExpirationTime(Math.ceil(expiresAtMs / 1000))
      .sign(this.#key);
  }

  /**
   * Issues the token and certificate of a service role, such as the pageserver. Call it again to renew them. `node`
   * names one process of the role. If `node` is omitted, all processes of the role get a certificate with the same key.
   */
  async credentials(role: Role, node?: string, holder?: Holder): Promise<Credentials> {
    const names = [certifiedName(role), ...(node === undefined ? [] : [certifiedName(role, node)])];
    const [token, certificate] = await Promise.all([
      this.token(node === undefined ? { scope: role } : { scope: role, node, holder }),
      this.#options.authority?.issue(names),
    ]);
    return { trust: this.trust, token, ...(certificate === undefined ? {} : { certificate }) };
  }

  /**
   * Returns a timeline's read and write tokens. They are cached, and are issued anew only when they are due for
   * renewal.
   */
  async timelineTokens(timelineId: string, holder?: Holder): Promise<TimelineTokens> {
    const key = holder === undefined ? timelineId : `${timelineId} ${holder.name} ${holder.sinceMs}`;
    const cached = this.#timelines.get(key);
    if (cached !== undefined && !isDue(cached.lifetime)) return cached.tokens;
    const [read, write] = await Promise.all([
      this.token({ scope: 'timeline-read', timelineId, holder }),
      this.token({ scope: 'timeline-write', timelineId, holder }),
    ]);
    const tokens = { read, write };
    this.#timelines.set(key, { tokens, lifetime: lifetimeOf(read) });
    return tokens;
  }
}
