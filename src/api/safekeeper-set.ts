/**
 * The current safekeepers and their addresses, for proposers and any other client that must find a timeline's whole
 * WAL. The set can change while they run.
 */
import { type Configuration, nodesOf } from '../consensus/configuration.ts';
import type { SafekeeperAddress } from './safekeeper.ts';

export interface SafekeeperSet {
  readonly configuration: Configuration;
  /** The address of every node in the configuration, by node ID. */
  readonly addresses: ReadonlyMap<number, SafekeeperAddress>;
}

export interface SafekeeperDirectory {
  readonly current: SafekeeperSet;
  /** Calls `callback` whenever the set of safekeepers changes. Returns a function that unsubscribes. */
  watch(callback: () => void): () => void;
  /**
   * Reports that the timeline's leading proposer has settled this version of the safekeeper configuration: the final
   * set of safekeepers can now safely take over. A membership change waits for this report (consensus/proposer.ts).
   */
  settled(timelineId: string, version: number): void;
}

/**
 * Finds the group of safekeepers that stores a timeline's WAL. Each project's WAL is on one group. A single-machine
 * platform has only one group.
 */
export interface SafekeeperGroups {
  all(): readonly SafekeeperDirectory[];
  of(timelineId: string): SafekeeperDirectory;
}

export function oneGroup(directory: SafekeeperDirectory): SafekeeperGroups {
  return { all: () => [directory], of: () => directory };
}

/** A `SafekeeperDirectory` whose set of safekeepers and addresses can be updated at run time. */
export class ChangingSafekeepers implements SafekeeperDirectory {
  readonly #watchers = new Set<() => void>();
  readonly #settledVersions = new Map<string, number>();
  #current: SafekeeperSet;

  constructor(current: SafekeeperSet) {
    this.#current = current;
  }

  get current(): SafekeeperSet {
    return this.#current;
  }

  /**
   * Tracks the progress of a safekeeper membership change. Maps each timeline ID to the configuration version that its
   * proposer has reported as settled, which means that the new safekeepers can safely take over. Reports that no
   * membership change can still need are not stored.
   */
  get settledVersions(): ReadonlyMap<string, number> {
    return this.#settledVersions;
  }

  watch(callback: () => void): () => void {
    this.#watchers.add(callback);
    return () => this.#watchers.delete(callback);
  }

  settled(timelineId: string, version: number): void {
    if (this.#isAwaited(version)) this.#settledVersions.set(timelineId, version);
  }

  publish(next: SafekeeperSet): void {
    this.#current = next;
    for (const [timelineId, version] of this.#settledVersions) {
      if (!this.#isAwaited(version)) this.#settledVersions.delete(timelineId);
    }
    for (const callback of [...this.#watchers]) callback();
  }

  /**
   * Returns whether a membership change might still be waiting for proposers to report this safekeeper configuration
   * version as settled. That applies to the current version while it is joint. It also applies to any newer version,
   * because a proposer can learn of one from the safekeepers before this object does.
   */
  #isAwaited(version: number): boolean {
    const { configuration } = this.#current;
    return (
      version > configuration.version || (version === configuration.version && configuration.newMembers !== undefined)
    );
  }
}

/** Returns a fixed set of safekeepers, with node IDs from 1 and configuration version 0. */
export function fixedSafekeepers(addresses: readonly SafekeeperAddress[]): SafekeeperDirectory {
  const nodeIds = addresses.map((_, index) => index + 1);
  const current = {
    configuration: { version: 0, members: nodeIds },
    addresses: new Map(addresses.map((address, index) => [index + 1, address])),
  };
  return { current, watch: () => () => {}, settled: () => {} };
}

/** Returns the addresses of all nodes in the configuration, with the old members first. */
export function addressesOf({ configuration, addresses }: SafekeeperSet): SafekeeperAddress[] {
  return nodesOf(configuration).flatMap((nodeId) => addresses.get(nodeId) ?? []);
}
