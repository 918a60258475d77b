/**
 * The control plane's clock. It orders events by their stored times: whether a password was set after a user got
 * access, or a shard layout changed after a compute started. The previous leader's clock may have been ahead, so this
 * clock continues from the latest of those times. It then runs at half speed until the host's clock has caught up.
 */
import type { Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

/** Hosts whose clocks differ by more reject each other's tokens. Such a time is therefore from a corrected clock. */
const LEAD_MAX_MS = 300_000;

export function continuedClock(metadata: Metadata, hostClock: () => number): () => number {
  const startMs = hostClock();
  const latest = [
    db.selectFrom('endpoints').select(({ fn }) => fn.max('started_at').as('ms')),
    db.selectFrom('roles').select(({ fn }) => fn.max('updated_at').as('ms')),
    db.selectFrom('seen_passwords').select(({ fn }) => fn.max('seen_at').as('ms')),
  ];
  const latestMs = Math.max(...latest.map((query) => metadata.get<{ ms: number | null }>(query)?.ms ?? 0));
  if (latestMs <= startMs || latestMs > startMs + LEAD_MAX_MS) return hostClock;
  return () => {
    const nowMs = hostClock();
    return Math.max(nowMs, latestMs + 1 + Math.floor((nowMs - startMs) / 2));
  };
}
