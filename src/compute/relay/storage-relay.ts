/**
 * Connects Postgres to storage on other hosts. The shim and a standby's WAL receiver use loopback ports, and a thread
 * relays their bytes in TLS. So the shim needs no TLS, and storage can move while Postgres runs.
 *
 * The relay adds no authority: Postgres still shows its own token. All ports are opened at the start, because the shim
 * learns only then from which ports it must keep sessions away (shim/outgoing.c).
 */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { ServiceAddress } from '../../api/process-config.ts';
import { addressesOf, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import type { Logger } from '../../base/log.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import type { TokenHolder } from '../../base/trust/credentials.ts';
import type { RelayEvent, RelayPlan } from './relay-thread.ts';

/** The largest group. A standby needs only one of them. */
const SAFEKEEPER_PORTS = 7;
const RESTART_DELAY_MS = 500;

export interface StorageRelayOptions {
  /** The agent's. Its roots verify the pageserver and the safekeepers. */
  readonly identity: Pick<TokenHolder, 'roots'>;
  /** The page service. */
  readonly pageAddress: ServiceAddress;
  readonly safekeepers: SafekeeperDirectory;
  readonly log: Logger;
}

export interface StorageRelay {
  /** For the shim. */
  readonly pageAddress: ServiceAddress;
  /** For a standby: one address for each current safekeeper. */
  readonly safekeeperAddresses: readonly ServiceAddress[];
  readonly ports: readonly number[];
  /** Cuts the page connections if the address is a new one. The shim then reconnects and repeats its request. */
  repoint(pageAddress: ServiceAddress): void;
  close(): Promise<void>;
}

export async function startStorageRelay(options: StorageRelayOptions): Promise<StorageRelay> {
  const { identity, safekeepers, log } = options;
  let { pageAddress } = options;
  let ports: readonly number[] = Array.from({ length: 1 + SAFEKEEPER_PORTS }, () => 0);
  let isOpen = false;
  const plan = (): RelayPlan => {
    const targets = [pageAddress, ...addressesOf(safekeepers.current)].map(({ host, port }) => ({ host, port }));
    return {
      roots: identity.roots,
      ports: ports.map((port, at) => ({ role: at === 0 ? 'pageserver' : 'safekeeper', port, target: targets[at] })),
    };
  };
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
  const update = (): void => worker.postMessage(plan());
  update(); // The safekeepers may have changed during the start.
  const stopWatching = safekeepers.watch(update);
  const [own, ...ofSafekeepers] = ports.map((port) => ({ host: LOOPBACK, port }));
  return {
    pageAddress: own!,
    get safekeeperAddresses() {
      return ofSafekeepers.slice(0, addressesOf(safekeepers.current).length);
    },
    ports,
    repoint: (address) => {
      pageAddress = address;
      update();
    },
    close: async () => {
      isOpen = false;
      stopWatching();
      await worker.terminate();
    },
  };
}
