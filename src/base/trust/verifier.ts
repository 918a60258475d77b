/** Verifies tokens with public keys. A signature is checked once; the lifetime is checked at every use. */
import { createPublicKey, type KeyObject } from 'node:crypto';
import { compactVerify, decodeJwt, decodeProtectedHeader } from 'jose';
import { LRUCache } from 'lru-cache';
import { StrataError } from '../errors.ts';
import { CLOCK_SKEW_MS_MAX, TOKEN_ALGORITHM, type Trust } from './credentials.ts';
import { type Lifetime, lifetimeOf } from './renewal.ts';
import { type Claims, claimsOf } from './scopes.ts';

/** The maximum number of cached verified tokens. A full cache takes about 3 MB. */
const CACHED_TOKENS_MAX = 5_000;
const NOT_OURS = 'the token is not signed by this installation';

interface Verified extends Lifetime {
  readonly claims: Claims;
}

export class Verifier {
  readonly #installation: string;
  readonly #keys: ReadonlyMap<string, KeyObject>;
  /**
   * The verification result of each token. The cache stores promises, so that concurrent calls with the same token
   * resume in the order in which they arrived.
   */
  readonly #cache = new LRUCache<string, Promise<Verified>>({ max: CACHED_TOKENS_MAX });
  /** The verifications in progress. They are not in the cache yet, so that invalid tokens cannot evict valid ones. */
  readonly #pending = new Map<string, Promise<Verified>>();

  constructor({ installation, keys }: Trust) {
    const toKey = (x: string): KeyObject => createPublicKey({ key: { kty: 'OKP', crv: 'Ed25519', x }, format: 'jwk' });
    this.#installation = installation;
    this.#keys = new Map(Object.entries(keys).map(([id, key]) => [id, toKey(key)]));
  }

  /** Returns the token's claims. Throws `unauthorized` with the reason if the token is invalid. */
  async verify(token: string): Promise<Claims> {
    const verified = await (this.#cache.get(token) ?? this.#pending.get(token) ?? this.#add(token));
    assertCurrent(verified);
    return verified.claims;
  }

  #add(token: string): Promise<Verified> {
    const verifying = this.#verifySignature(token);
    this.#pending.set(token, verifying);
    verifying.then(
      () => {
        this.#pending.delete(token);
        this.#cache.set(token, verifying);
      },
      () => this.#pending.delete(token),
    );
    return verifying;
  }

  async #verifySignature(token: string): Promise<Verified> {
    try {
      const payload = decodeJwt(token);
      // Reject a token that was issued for another installation. Its signature has not been verified yet, so its
      // audience claim is untrusted text. Quote that claim in the error only if it looks like an installation ID.
      if (payload.aud !== this.#installation) {
        const other = /^[0-9a-f]{16}$/.exec(String(payload.aud))?.[0];
        const reason = `: it belongs to installation ${other}, and this is installation ${this.#installation}`;
        throw new StrataError('unauthorized', other === undefined ? NOT_OURS : NOT_OURS + reason);
      }
      const key = this.#keys.get(decodeProtectedHeader(token).kid ?? '');
      if (key === undefined) throw new StrataError('unauthorized', `${NOT_OURS}: its key is unknown or retired`);
      await compactVerify(token, key, { algorithms: [TOKEN_ALGORITHM] });
      const claims = claimsOf(payload);
      if (claims === undefined) throw new StrataError('unauthorized', 'the token has no known scope');
      return { claims, ...lifetimeOf(token) };
    } catch (error) {
      throw error instanceof StrataError ? error : new StrataError('unauthorized', NOT_OURS, { cause: error });
    }
  }
}

function assertCurrent({ issuedAtMs, expiresAtMs }: Lifetime): void {
  const nowMs = Date.now();
  const time = (ms: number): string => new Date(ms).toISOString();
  // A token without an issue time is a WAL password that cannot be revoked.
  if (issuedAtMs === 0) {
    throw new StrataError('unauthorized', 'this WAL password is no longer valid: run "strata wal connection-string"');
  }
  if (nowMs >= expiresAtMs) {
    throw new StrataError(
      'unauthorized',
      `the token expired at ${time(expiresAtMs)}, and this host's clock shows ${time(nowMs)}: ` +
        'get a new token, or correct the clock',
    );
  }
  if (issuedAtMs - nowMs > CLOCK_SKEW_MS_MAX) {
    const seconds = Math.round((issuedAtMs - nowMs) / 1000);
    throw new StrataError(
      'unauthorized',
      `the token is not valid yet: the clock skew between its issuer and this host is at least ${seconds} s, ` +
        `and the limit is ${CLOCK_SKEW_MS_MAX / 1000} s: synchronize the clocks`,
    );
  }
}
