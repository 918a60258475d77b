/**
 * Caches what an endpoint's catalogs say about a role's login to a database. Clients connect in bursts, and SQL over
 * HTTP logs in for each request. A committed catalog change invalidates the cache immediately.
 */
import type { ClientRequest, RoleLogin } from '../wake.ts';

/**
 * The lifetime of cached login data. It bounds the effect of changes that the catalog version does not show, such as an
 * UPDATE of a system catalog.
 */
export const CACHE_TTL_MS = 500;

/** A running Postgres from whose catalogs a role's login data can be read. */
export interface LoginPlace {
  readonly endpointId: string;
  catalogVersion(): bigint | undefined;
  roleLogin(user: string, database: string): Promise<RoleLogin>;
}

type LoginRequest = Pick<ClientRequest, 'user' | 'database'>;

interface Cached {
  readonly version: bigint;
  readonly untilMs: number;
  readonly pending: Promise<RoleLogin>;
  login?: RoleLogin;
}

export class Logins {
  readonly #cache = new Map<string, Cached>();

  /** Returns a role's cached login data, or undefined if it is missing or stale. */
  known(place: LoginPlace, request: LoginRequest): RoleLogin | undefined {
    return this.#find(keyOf(place, request), place.catalogVersion())?.login;
  }

  /** Reads a role's login data from Postgres. Concurrent calls share one query. */
  ask(place: LoginPlace, request: LoginRequest): Promise<RoleLogin> {
    const key = keyOf(place, request);
    const version = place.catalogVersion();
    const found = this.#find(key, version);
    if (found !== undefined) return found.pending;
    const pending = place.roleLogin(request.user, request.database);
    if (version === undefined) return pending;
    const cached: Cached = { version, untilMs: Date.now() + CACHE_TTL_MS, pending };
    this.#cache.set(key, cached);
    const drop = (): void => void this.#cache.delete(key);
    pending.then((login) => (login.expiresSoon === true ? drop() : (cached.login = login)), drop);
    return pending;
  }

  /** Removes expired login data from the cache. */
  tend(): void {
    for (const [key, { untilMs }] of this.#cache) if (untilMs < Date.now()) this.#cache.delete(key);
  }

  #find(key: string, version: bigint | undefined): Cached | undefined {
    const cached = this.#cache.get(key);
    return cached !== undefined && cached.version === version && cached.untilMs > Date.now() ? cached : undefined;
  }
}

/**
 * Returns a fingerprint of a role's login data. A pooled session may serve a client only if the fingerprint is still
 * the same as when the session began.
 */
export function loginId(login: RoleLogin): string {
  const { roleOid, databaseOid, verifier, isAdmitted, settingsId, connectionLimits, hasLoginTriggers } = login;
  return JSON.stringify([roleOid, databaseOid, verifier, isAdmitted, settingsId, connectionLimits, hasLoginTriggers]);
}

function keyOf({ endpointId }: LoginPlace, { user, database }: LoginRequest): string {
  return JSON.stringify([endpointId, user, database]);
}
