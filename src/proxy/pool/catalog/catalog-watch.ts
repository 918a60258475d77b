/**
 * Keeps the pool's server connections to one endpoint consistent with changes of roles and databases in its catalogs.
 *
 * A group of server connections is tied to the login details that its role had when the group was created. After those
 * change, new clients get a new group, and the old one is *retired*. A retired group keeps serving its existing
 * clients, just as their sessions would continue on direct connections. Its connections close when its last client
 * leaves.
 */
import type { RoleLogin } from '../../../api/wake.ts';
import type { ScramKeys } from '../../../postgres/scram.ts';
import type { ComputeHandle } from '../../session/compute-access.ts';
import type { ServerConnection } from '../server-connection.ts';
import type { ServerGroup } from '../server-group.ts';
import { SessionError } from '../session-error.ts';
import { loginId, type Logins } from '../../../api/gateway/logins.ts';

/**
 * How often the pool checks whether a statement is waiting for exclusive use of a database, so that it can close its
 * idle connections to that database. Postgres checks at the same interval whether the other sessions have left.
 */
const CLAIMS_INTERVAL_MS = 100;
const SETS_ROLE = /role=/i;

export interface WatchedGroups {
  readonly groups: Iterable<ServerGroup>;
  /** Closes those idle server connections in `group` that must not be reused (`mustClose`). */
  sweep(group: ServerGroup): void;
}

export class CatalogWatch {
  readonly #endpoint: WatchedGroups;
  readonly #logins: Logins;
  /** The compute to which the pool opened its latest server connection. */
  #place: ComputeHandle | undefined;
  #timer: NodeJS.Timeout | undefined;
  #claimedDatabases: readonly number[] = [];
  /** The number of proxies that pool connections to this compute. They divide its connection limit among themselves. */
  proxyCount = 1;
  /**
   * Server connections with outdated role and database settings: another connection of the same role and database has
   * since started with newer settings.
   */
  readonly #outdated = new WeakSet<ServerConnection>();

  constructor(endpoint: WatchedGroups, logins: Logins) {
    this.#endpoint = endpoint;
    this.#logins = logins;
  }

  /** The compute to which the pool opened its latest server connection. */
  get compute(): ComputeHandle | undefined {
    return this.#place;
  }

  /**
   * Returns a key that is built from a pooled client's login and startup parameters. Clients with equal keys can share
   * server connections.
   */
  groupKey(parameters: ReadonlyMap<string, string>, login: RoleLogin, keys: ScramKeys): string {
    const sorted = [...parameters].sort(([left], [right]) => (left < right ? -1 : 1));
    // Postgres checks only at login that a role set by a startup parameter is permitted, and any catalog change can
    // revoke that permission. If a startup parameter sets a role, include the catalog version in the key that decides
    // which clients share connections. New clients then get new connections after a catalog change.
    const setsRole = sorted.some(([name, value]) => SETS_ROLE.test(name === 'options' ? value : `${name}=`));
    const version = setsRole && (login.catalogVersion ?? this.#place?.catalogVersion());
    return JSON.stringify([loginId(login), keys.serverKey.toString('hex'), String(version), ...sorted]);
  }

  /** Returns true if this idle server connection must be closed instead of being reused. */
  mustClose(group: ServerGroup, server: ServerConnection): boolean {
    if (!group.isRetired) return this.#isClaimed(group);
    return (
      (group.clients.size === 0 && group.waiting.size === 0) || this.#outdated.has(server) || this.#isClaimed(group)
    );
  }

  /**
   * Checks a new server connection before it joins its connection group. Throws SessionError if the group's role name
   * or database name now refers to another role or database.
   */
  async admit(group: ServerGroup, place: ComputeHandle): Promise<void> {
    const login = await this.#logins.ask(place, group.request);
    this.#place = place;
    this.#timer ??= setInterval(() => this.#readClaims(), CLAIMS_INTERVAL_MS).unref();
    if (loginId(login) !== loginId(group.login)) group.isRetired = true;
    const { user, database } = group.request;
    if (login.databaseOid !== group.login.databaseOid) throw replaced('3D000', `database "${database}"`);
    if (login.roleOid !== group.login.roleOid) throw replaced('28000', `role "${user}"`);
    if (login.settingsId === group.settingsId) return;
    // The default settings of the role or database (ALTER … SET) have changed. Mark the server connections that the
    // pool opened earlier for these clients as outdated. Otherwise a client would alternate between the old and the new
    // defaults.
    group.settingsId = login.settingsId;
    for (const server of group.servers) this.#outdated.add(server);
    this.#endpoint.sweep(group);
  }

  /**
   * Runs once a second. For each group of server connections that has no clients, looks up its role's login details
   * again, and retires the group if they have changed.
   */
  tend(): void {
    const groups = [...this.#endpoint.groups];
    if (groups.every((group) => group.servers.size === 0 && group.openingCount === 0)) return this.close();
    for (const group of groups) {
      if (this.#place === undefined || group.clients.size > 0 || group.idle.length === 0) continue;
      this.#logins.ask(this.#place, group.request).then(
        (login) => {
          if (loginId(login) !== loginId(group.login)) group.isRetired = true;
          this.#endpoint.sweep(group);
        },
        // Ignore a failure to look up the role's login details. It means that Postgres has stopped, so the pooled
        // connections for that role will close anyway.
        () => {},
      );
    }
  }

  close(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#claimedDatabases = [];
  }

  #isClaimed({ login: { databaseOid = 0 } }: ServerGroup): boolean {
    return this.#claimedDatabases.includes(databaseOid);
  }

  #readClaims(): void {
    const { claimedDatabases, proxyCount } = this.#place!.poolSignals();
    this.#claimedDatabases = claimedDatabases;
    this.proxyCount = proxyCount;
    if (this.#claimedDatabases.length > 0) for (const group of this.#endpoint.groups) this.#endpoint.sweep(group);
  }
}

function replaced(sqlState: string, what: string): SessionError {
  return new SessionError(sqlState, `${what} was dropped or renamed after this session began`, {
    hint: 'Connect again.',
  });
}
