/**
 * Connects a compute agent to storage. It routes the agent's RPC calls and the connections of its computes to the
 * storage nodes that serve each project.
 */
import { once } from 'node:events';
import type { ComputeStorage, StoredTimeline } from '../../agent/computes.ts';
import type { StorageRoute } from '../../api/cluster/attachments.ts';
import { PageserverClient } from '../../api/pageserver.ts';
import { addressesOf } from '../../api/safekeeper-set.ts';
import { StrataError } from '../../base/errors.ts';
import { withTimeLimit } from '../../base/time-limit.ts';
import type { StorageRelay } from '../../compute/relay/storage-relay.ts';
import type { ControlLink } from '../link/control-link.ts';
import { secondAddress } from '../link/protocol.ts';
import { PageserverRoutes } from '../pageservers/routes.ts';

const NEW_GROUP_TIMEOUT_MS = 30_000;
/**
 * How long the agent retains the route to a project's storage after its last use. A compute still needs the route after
 * it has exited, to release its leases.
 */
const LINGER_MS = 60_000;

/**
 * Tracks which pageserver serves each of this agent's projects. The control plane announces a change by calling
 * `follow` through the RPC service `storage`.
 */
export class AgentStorage {
  readonly pageserver: PageserverClient;
  readonly #link: ControlLink;
  readonly #relay: StorageRelay;
  readonly #routes: PageserverRoutes;
  readonly #timelines = new Map<string, { readonly tenantId: string; userCount: number }>();

  constructor(link: ControlLink, relay: StorageRelay) {
    this.#link = link;
    this.#relay = relay;
    this.#routes = new PageserverRoutes(link.identity);
    this.pageserver = new PageserverClient({
      call: async (method, params, options) => {
        const { timelineId } = params as { readonly timelineId: string };
        const used = this.#timelines.get(timelineId);
        if (used === undefined)
          throw new StrataError('unavailable', `timeline ${timelineId} has no compute on this agent`);
        return this.#routes.call(used.tenantId, method, params as object, options);
      },
      close: () => this.#routes.close(),
    });
    link.on('route', (route) => this.follow(route));
    link.on('safekeepers', () =>
      this.#timelines.forEach(({ tenantId }, timelineId) => this.#point(timelineId, tenantId)),
    );
  }

  async open({ timelineId, route }: StoredTimeline): Promise<ComputeStorage> {
    if (route === undefined)
      throw new StrataError('unavailable', `control has sent no route for timeline ${timelineId}`);
    const { tenantId } = route;
    const { safekeeperGroups } = this.#link;
    while (safekeeperGroups.length < route.safekeeperGroup) {
      // This agent does not know the project's safekeeper group yet. Send a heartbeat now, because the reply lists all
      // groups.
      this.#link.sendHeartbeat();
      const limit = {
        step: `waiting for the addresses of safekeeper group ${route.safekeeperGroup}`,
        limitMs: NEW_GROUP_TIMEOUT_MS,
        outcome: 'the request was cancelled; check that the control plane is running',
      };
      await withTimeLimit(limit, (signal) => once(this.#link, 'safekeepers', { signal }));
    }
    this.follow(route);
    const used = this.#timelines.get(timelineId) ?? { tenantId, userCount: 0 };
    used.userCount++;
    this.#timelines.set(timelineId, used);
    this.#point(timelineId, tenantId);
    const leave = (): void => {
      if (--used.userCount > 0) return;
      this.#timelines.delete(timelineId);
      this.#relay.point(timelineId, []);
    };
    return {
      safekeepers: safekeeperGroups[route.safekeeperGroup - 1]!,
      release: () => void setTimeout(leave, LINGER_MS).unref(),
    };
  }

  /** Applies a project's new storage route. Routes may arrive in any order, and the highest generation wins. */
  follow(route: StorageRoute): void {
    if (!this.#routes.set(route)) return;
    for (const [timelineId, { tenantId }] of this.#timelines)
      if (tenantId === route.tenantId) this.#point(timelineId, tenantId);
  }

  #point(timelineId: string, tenantId: string): void {
    const route = this.#routes.get(tenantId);
    if (route === undefined) return;
    const safekeepers = addressesOf(this.#link.safekeeperGroups[route.safekeeperGroup - 1]!.current);
    const targets = [secondAddress('pageserver', route.pageserver), ...safekeepers];
    this.#relay.point(
      timelineId,
      targets.map(({ host, port }) => ({ host, port })),
    );
  }
}
