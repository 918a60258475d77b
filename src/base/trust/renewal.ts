/**
 * Renews tokens. A token is due for renewal after a seventh of its lifetime. With the default lifetime of seven days,
 * that leaves six days to reach the control plane.
 *
 * The wall clock is checked every second. A single long timer would not do, because timers ignore machine sleep and
 * clock adjustments. A token is also due when the clock has moved back to before it was issued.
 */
import { decodeJwt } from 'jose';
import type { Logger } from '../log.ts';
import { CLOCK_SKEW_MS_MAX } from './credentials.ts';

const CHECK_MS = 1_000;
const DUE_FRACTION = 1 / 7;
/**
 * The maximum backoff after failed token renewals, as the number of periodic expiry checks to skip. The backoff doubles
 * with each failure, up to this limit.
 */
const SKIPPED_CHECKS_MAX = 32;

/** A token's validity period, in milliseconds since 1970. */
export interface Lifetime {
  readonly issuedAtMs: number;
  readonly expiresAtMs: number;
}

/** One callback per token, which checks whether the token is due for renewal. A single timer runs all of them. */
const checks = new Set<() => void>();
let timer: NodeJS.Timeout | undefined;

/**
 * Keeps a token valid by calling `renew` whenever the token is due for renewal. `renew` must resolve to the new token.
 * Returns a function that stops the renewals.
 */
export function keepFresh(token: string, renew: () => Promise<string>, log: Logger): () => void {
  let lifetime = lifetimeOf(token);
  let failures = 0;
  let skippedChecks = 0;
  const attempt = async (): Promise<void> => {
    skippedChecks = Infinity;
    try {
      lifetime = lifetimeOf(await renew());
      // Even a new token can be due for renewal, if the issuer's clock differs from this machine's. Count that as a
      // failure and back off, because an immediate retry would not help.
      failures = isDue(lifetime) ? failures + 1 : 0;
    } catch (error) {
      const expiresAt = new Date(lifetime.expiresAtMs).toISOString();
      if (failures++ % 100 === 0) log.warn({ err: error, expiresAt }, 'could not renew a token; retrying');
    }
    skippedChecks = Math.min(2 ** failures - 1, SKIPPED_CHECKS_MAX);
  };
  const check = (): void => {
    if (skippedChecks > 0) skippedChecks--;
    else if (isDue(lifetime)) void attempt();
  };
  checks.add(check);
  timer ??= setInterval(() => checks.forEach((each) => each()), CHECK_MS).unref();
  return () => {
    checks.delete(check);
    if (checks.size > 0) return;
    clearInterval(timer);
    timer = undefined;
  };
}

export function isDue({ issuedAtMs, expiresAtMs }: Lifetime): boolean {
  const ageMs = Date.now() - issuedAtMs;
  return ageMs >= (expiresAtMs - issuedAtMs) * DUE_FRACTION || ageMs < -CLOCK_SKEW_MS_MAX / 2;
}

/** Reads a token's lifetime without verifying the token. */
export function lifetimeOf(token: string): Lifetime {
  const { iat = 0, exp = 0 } = decodeJwt(token);
  return { issuedAtMs: iat * 1000, expiresAtMs: exp * 1000 };
}
