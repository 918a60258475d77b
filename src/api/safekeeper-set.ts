/**
 * Which safekeepers there are now, and where: what a proposer, or anybody else who must find all of a log, is told. It changes while they are at work.
 */
import { type Configuration, nodesOf } from '../consensus/configuration.ts';
import type { SafekeeperAddress } from './safekeeper.ts';

export interface SafekeeperSet {
  readonly configuration: Configuration;
  /** By node id, of all nodes of the configuration. */
  readonly addresses: ReadonlyMap<number, SafekeeperAddress>;
}

export interface SafekeeperDirectory {
  readonly current: SafekeeperSet;
  /** Calls back when it has changed, until the returned function is called. */
  watch(callback: () => void): () => void;
  /** A leader of the timeline has settled the configuration of this version (consensus/proposer.ts). */
  settled(timelineId: string, version: number): void;
}

/** The WAL of a project is on one group of safekeepers. One machine has one group. */
export interface SafekeeperGroups {
  all(): readonly SafekeeperDirectory[];
  of(timelineId: string): SafekeeperDirectory;
}

export function oneGroup(directory: SafekeeperDirectory): SafekeeperGroups {
  return { all: () => [directory], of: () => directory };
}

/** A directory that its owner updates. */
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

  /** By timeline. Only versions that a membership change may still be waiting for. */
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

  /** A proposer can learn a newer version from the safekeepers before this directory has it. */
  #isAwaited(version: number): boolean {
    const { configuration } = this.#current;
    return (
      version > configuration.version || (version === configuration.version && configuration.newMembers !== undefined)
    );
  }
}

/** Safekeepers that never change, with node ids from 1 on and no configuration. */
export function fixedSafekeepers(addresses: readonly SafekeeperAddress[]): SafekeeperDirectory {
  const nodeIds = addresses.map((_, index) => index + 1);
  const current = {
    configuration: { version: 0, members: nodeIds },
    addresses: new Map(addresses.map((address, index) => [index + 1, address])),
  };
  return { current, watch: () => () => {}, settled: () => {} };
}

/** Of all nodes of the configuration, the old members first. */
export function addressesOf({ configuration, addresses }: SafekeeperSet): SafekeeperAddress[] {
  return nodesOf(configuration).flatMap((nodeId) => addresses.get(nodeId) ?? []);
}
