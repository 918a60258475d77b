/**
 * Resolves the host names of other roles. A known name is served from a cache and refreshed in the background, so a
 * slow or unreachable DNS server delays no wake and no failover. After a change, the first connection may use the old
 * address.
 */
import type { LookupAddress } from 'node:dns';
import { lookup } from 'node:dns/promises';
import type { LookupFunction } from 'node:net';
import { callbackify } from 'node:util';

interface Entry {
  addresses: Promise<LookupAddress[]>;
  /**
   * The time after which the host name is looked up in DNS again. Infinity while a lookup is in progress, so that no
   * second one starts.
   */
  dueAtMs: number;
}

const FRESH_MS = 500;

const entries = new Map<string, Entry>();

export function resolveHost(host: string): Promise<LookupAddress[]> {
  const known = entries.get(host);
  if (known !== undefined && performance.now() < known.dueAtMs) return known.addresses;
  const answer = lookup(host, { all: true });
  const entry = { addresses: known?.addresses ?? answer, dueAtMs: Infinity };
  entries.set(host, entry);
  answer.then(
    () => Object.assign(entry, { addresses: answer, dueAtMs: performance.now() + FRESH_MS }),
    () => (known === undefined ? entries.delete(host) : (entry.dueAtMs = performance.now() + FRESH_MS)),
  );
  return entry.addresses;
}

/** The cached resolver, for a socket's `lookup` option. */
export const lookUpHost: LookupFunction = (host, { all }, done) =>
  callbackify(resolveHost)(host, (error, found) => {
    if (error !== null) done(error, []);
    else if (all === true) done(null, found);
    else done(null, found[0]!.address, found[0]!.family);
  });
