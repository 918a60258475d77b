/**
 * Membership configurations: which acceptors store a log, and which sets of them form a quorum.
 *
 * Configurations are ordered by version. Versions are assigned by compare-and-set, so each version has exactly one
 * content. A membership change always passes through a joint configuration, in which a quorum is a majority of the old
 * *and* of the new set:
 *
 *   {1, 2, 3}  →  {1, 2, 3} and {1, 2, 4}  →  {1, 2, 4}
 *
 * Two consecutive configurations therefore need a majority of one common set, so their quorums intersect. Quorums of
 * configurations further apart need not intersect. For this reason, the final configuration may follow a joint one only
 * once the joint one is *settled* (proposer.ts). By then, a majority of the old set refuses to vote under older
 * configurations, and a majority of the new set has all committed WAL.
 *
 * Version 0 means "no configuration": an acceptor that knows no later version considers itself a member.
 */
import type { Lsn } from '../postgres/lsn.ts';

export interface Configuration {
  readonly version: number;
  /** Node IDs, without duplicates. */
  readonly members: readonly number[];
  /** Set only in a joint configuration: the members of the final configuration that will follow. */
  readonly newMembers?: readonly number[];
}

export const NO_CONFIGURATION: Configuration = { version: 0, members: [] };

/** Returns the joint configuration that leads from `from` to `newMembers`. `from` must not be joint. */
export function jointConfiguration(from: Configuration, newMembers: readonly number[]): Configuration {
  return { version: from.version + 1, members: from.members, newMembers };
}

/**
 * Returns a copy of the configuration with only its version incremented. This forces the leader to confirm again that a
 * quorum has persisted the configuration and has all committed WAL.
 */
export function renewedConfiguration(from: Configuration): Configuration {
  return { ...from, version: from.version + 1 };
}

/** Returns the configuration that completes a membership change. The joint configuration must be settled. */
export function finalConfiguration(from: Configuration): Configuration {
  return { version: from.version + 1, members: from.newMembers ?? from.members };
}

/**
 * Returns the configuration that cancels a membership change by going back to the old set of safekeepers. Cancelling is
 * safe at any time while the joint configuration `from` is in effect.
 */
export function abandonedConfiguration(from: Configuration): Configuration {
  return { version: from.version + 1, members: from.members };
}

/** Returns the IDs of all nodes of the configuration, old members first. */
export function nodesOf({ members, newMembers }: Configuration): number[] {
  return [...new Set([...members, ...(newMembers ?? [])])];
}

export function isMember(configuration: Configuration, nodeId: number): boolean {
  return configuration.version === 0 || nodesOf(configuration).includes(nodeId);
}

/** Returns true if the safekeepers for which the predicate `has` is true form a quorum. */
export function isQuorum(configuration: Configuration, has: (nodeId: number) => boolean): boolean {
  return setsOf(configuration).every((set) => set.filter(has).length > set.length / 2);
}

/** Returns the highest LSN that a quorum has reached. */
export function quorumLsn(configuration: Configuration, lsnOf: (nodeId: number) => Lsn): Lsn {
  let least = Infinity;
  for (const set of setsOf(configuration)) {
    const lsns = set.map(lsnOf).sort((a, b) => b - a);
    least = Math.min(least, lsns[Math.floor(set.length / 2)]!);
  }
  return least;
}

function setsOf({ members, newMembers }: Configuration): readonly (readonly number[])[] {
  return newMembers === undefined ? [members] : [members, newMembers];
}
