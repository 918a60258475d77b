/**
 * Connects Postgres to storage on other hosts. The shim and a standby's WAL receiver use loopback ports, and a thread
 * relays their bytes over TLS. The shim therefore needs no TLS, and storage can move while Postgres runs.
 *
 * The relay grants no access: Postgres still presents its own token. All ports are opened at the start, because the
 * shim reads the list of ports that sessions may not use only when Postgres starts (shim/privileges/outgoing.c).
 */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { ServiceAddress } from '../../api/process-config.ts';
import type { Logger } from '../../base/log.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import type { TokenHolder } from '../../base/trust/credentials.ts';
import type { RelayEvent, RelayPlan, RelayTargets, RelayUpdate } from './relay-thread.ts';

/**
 * The number of ports that the storage relay opens for connections to safekeepers. There is one for each member of the
 * largest possible safekeeper group, although a standby needs to reach only one member.
 */
const SAFEKEEPER_PORTS = 7;
const RESTART_DELAY_MS = 500;

export interface StorageRelayOptions {
  /** The agent's identity. Its root certificates verify the pageserver and the safekeepers. */
  readonly identity: Pick<TokenHolder, 'roots'>;
  readonly log: Logger;
}

export interface StorageRelay {
  /** The address from which the shim fetches pages. */
  readonly pageAddress: ServiceAddress;
  /**
   * The loopback addresses to which a standby connects. Each is relayed to the safekeeper at the same position in the
   * timeline's list of safekeepers.
   */
  readonly safekeeperAddresses: readonly ServiceAddress[];
  readonly ports: readonly number[];
  /**
   * Sets the timeline's pageserver and safekeeper addresses, and closes its relayed connections whose address has
   * changed. An empty list removes the timeline.
   */
  point(timelineId: string, targets: RelayTargets): void;
  close(): Promise<void>;
}

export async function startStorageRelay(options: StorageRelayOptions): Promise<StorageRelay> {
  const { identity, log } = options;
  const targets = new Map<string, RelayTargets>();
  let ports: readonly number[] = Array.from({ length: 1 + SAFEKEEPER_PORTS }, () => 0);
  let isOpen = false;
  const plan = (): RelayPlan => ({ roots: identity.roots, ports, targets });
  const startThread = (): Worker => {
    const thread = new Worker(new URL('relay-thread.ts', import.meta.url), { workerData: plan() });
    thread.on('message', (event: RelayEvent) => {
      if (event.kind === 'unreachable') log.warn({ reason: event.reason }, 'Postgres cannot reach storage');
    });
    thread.on('error', (error) => log.error({ err: error }, 'the storage relay failed'));
    thread.once('exit', () => setTimeout(() => isOpen && (worker = startThread()), RESTART_DELAY_MS).unref());
    return thread;
  };
  let worker = startThread();
  [{ ports }] = (await once(worker, 'message')) as [Extract<RelayEvent, { kind: 'listening' }>];
  isOpen = true;
  const [pageAddress, ...safekeeperAddresses] = ports.map((port) => ({ host: LOOPBACK, port }));
  return {
    pageAddress: pageAddress!,
    safekeeperAddresses,
    ports,
    point: (timelineId, next) => {
      if (next.length === 0) targets.delete(timelineId);
      else targets.set(timelineId, next);
      worker.postMessage({ roots: identity.roots, targets: new Map([[timelineId, next]]) } satisfies RelayUpdate);
    },
    close: async () => {
      isOpen = false;
      await worker.terminate();
    },
  };
}
