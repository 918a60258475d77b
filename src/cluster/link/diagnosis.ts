/**
 * A pure function that diagnoses nodes from their probe results (prober.ts). A node is *sick* if its disk, its access
 * to the object store or its network keeps failing. The function also decides which sick nodes are *evacuated*: their
 * work moves to other nodes.
 *
 * A wrong decision loses sessions and caches, but never data. Election terms and pageserver generations fence the
 * evacuated node.
 */
import type { NodeRole } from '../../api/cluster-options.ts';
import type { ProbeFailure } from './protocol.ts';

export interface Sickness {
  readonly kind: ProbeFailure['kind'];
  readonly text: string;
  /** True if this problem prevents the node from doing its work. */
  readonly isDisabling: boolean;
}

export interface NodeHealth {
  readonly sicknesses: readonly Sickness[];
  /** True if at least one of the node's problems prevents it from doing its work. */
  readonly isUnfit: boolean;
  /**
   * True if the node cannot do its work, or if its probes have begun to fail in a way that suggests so. The node then
   * gets new work only if no other node can take it.
   */
  readonly isDoubtful: boolean;
  /** The number of consecutive ticks for which the node has been up with `isDoubtful` false. */
  readonly soundTicks: number;
  /**
   * True if the node cannot do its work, and another node can take over. The control plane then moves the work away
   * from it. A proxy stops being ready instead.
   */
  readonly isEvacuated: boolean;
}

export interface ExaminedNode {
  readonly name: string;
  readonly role: NodeRole;
  readonly failures: readonly ProbeFailure[];
  /** The node's health as diagnosed at the previous tick. */
  readonly health: NodeHealth;
}

export const UNEXAMINED: NodeHealth = {
  sicknesses: [],
  isUnfit: false,
  isDoubtful: false,
  soundTicks: 0,
  isEvacuated: false,
};

/**
 * How long each kind of probe must fail before its node counts as sick. A full disk gets a few seconds, because a
 * failed query or the enforcement of the disk budget may free space. The other limits are longer than it takes to
 * declare a lost peer down.
 */
const SICK_SECONDS = { 'disk-full': 5, 'disk-failed': 15, 'object-store': 15, network: 10, 'wal-stalled': 30 } as const;
const DOUBT_SECONDS = 2;
/**
 * How many ticks a node must have been healthy before it can take over a sick node's work. Nodes notice the start and
 * the end of a shared outage some seconds apart. This delay keeps work from moving during those seconds.
 */
const SOUND_TICKS = 10;
/**
 * Breaks the tie when two nodes cannot connect and are equally likely to be at fault. The role that comes first in this
 * list is blamed, because its work is easier to move.
 */
const BLAME_ORDER: readonly NodeRole[] = ['agent', 'pageserver', 'proxy', 'safekeeper'];
const DISABLED_BY: Readonly<Record<NodeRole, readonly Sickness['kind'][]>> = {
  safekeeper: ['disk-full', 'disk-failed'],
  pageserver: ['disk-full', 'disk-failed', 'object-store'],
  agent: ['disk-full', 'disk-failed'],
  proxy: [],
};

/**
 * Returns the health of each of `nodes` after one more tick. `nodes` are those that are up, and `groups` has the names
 * of each safekeeper group's members.
 */
export function diagnose(nodes: readonly ExaminedNode[], groups: readonly (readonly string[])[]): NodeHealth[] {
  const sure = findSicknesses(nodes, groups, ({ kind, seconds }) => seconds >= SICK_SECONDS[kind]);
  const likely = findSicknesses(nodes, groups, ({ seconds }) => seconds >= DOUBT_SECONDS);
  const examined = nodes.map((node) => {
    const sicknesses = sure.get(node)!;
    const isUnfit = sicknesses.some(({ isDisabling }) => isDisabling);
    const isDoubtful = isUnfit || likely.get(node)!.some(({ isDisabling }) => isDisabling);
    return { sicknesses, isUnfit, isDoubtful, soundTicks: isDoubtful ? 0 : node.health.soundTicks + 1 };
  });
  const rolesWith = (test: (health: (typeof examined)[number]) => boolean): Set<NodeRole> =>
    new Set(nodes.flatMap(({ role }, at) => (test(examined[at]!) ? role : [])));
  const [sound, fit] = [rolesWith(({ soundTicks }) => soundTicks >= SOUND_TICKS), rolesWith(({ isUnfit }) => !isUnfit)];
  return nodes.map(({ role, health: before }, at) => {
    const hasSubstitute = (before.isEvacuated ? fit : sound).has(role) && role !== 'safekeeper';
    return { ...examined[at]!, isEvacuated: examined[at]!.isUnfit && hasSubstitute };
  });
}

function findSicknesses(
  nodes: readonly ExaminedNode[],
  groups: readonly (readonly string[])[],
  counts: (failure: ProbeFailure) => boolean,
): Map<ExaminedNode, Sickness[]> {
  const byName = new Map(nodes.map((node) => [node.name, node]));
  /**
   * For each node, the peers with which its network connection fails, in either direction. Peers that are not up are
   * ignored.
   */
  const cutFrom = new Map(nodes.map((node) => [node, [] as ExaminedNode[]]));
  for (const node of nodes) {
    for (const { target } of node.failures.filter((failure) => failure.kind === 'network' && counts(failure))) {
      const peer = byName.get(target);
      if (peer === undefined) continue;
      cutFrom.get(node)!.push(peer);
      cutFrom.get(peer)!.push(node);
    }
  }
  const byRole = Map.groupBy(nodes, ({ role }) => role);
  const lostByRole = new Map(Array.from(cutFrom, ([node, lost]) => [node, Map.groupBy(lost, ({ role }) => role)]));
  const lostShare = (node: ExaminedNode, { role }: ExaminedNode): number =>
    lostByRole.get(node)!.get(role)!.length / byRole.get(role)!.length;
  // Decide which of two nodes is at fault when they cannot connect. For each, take the nodes that have the other's
  // role, and compute the fraction that it cannot connect with. The node with the larger fraction is blamed. In a tie,
  // the node with more failed connections is blamed, and then BLAME_ORDER decides.
  const isBlamed = (node: ExaminedNode, other: ExaminedNode): boolean =>
    (lostShare(node, other) - lostShare(other, node) ||
      cutFrom.get(node)!.length - cutFrom.get(other)!.length ||
      BLAME_ORDER.indexOf(other.role) - BLAME_ORDER.indexOf(node.role)) > 0;
  const ofNetwork = (node: ExaminedNode): Sickness[] => {
    const lost = cutFrom.get(node)!;
    const isLost = (name: string): boolean => lost.some((other) => other.name === name);
    const lacksQuorum = (members: readonly string[]): boolean =>
      members.some(isLost) && members.filter((name) => byName.has(name) && !isLost(name)).length <= members.length / 2;
    const hasNoQuorum = groups.some(lacksQuorum);
    const blamed = lost.filter((other) => isBlamed(node, other));
    if (blamed.length === 0 && !hasNoQuorum) return [];
    const text = `the network does not connect it with ${listOf(lost.map(({ name }) => name))}`;
    return [{ kind: 'network', text, isDisabling: hasNoQuorum || blamed.some(({ role }) => role !== 'safekeeper') }];
  };
  // Do not blame a node for stalled WAL while a safekeeper group lacks a majority. WAL then stalls on every host, and
  // the missing safekeepers are already reported as down.
  const isWalStopped = groups.some((all) => all.filter((name) => byName.has(name)).length <= all.length / 2);
  const ofHost = ({ role, failures }: ExaminedNode): Sickness[] =>
    failures
      .filter((failure) => failure.kind !== 'network' && counts(failure))
      .filter(({ kind }) => kind !== 'wal-stalled' || !isWalStopped)
      .map((failure) => ({
        kind: failure.kind,
        text: describe(failure),
        isDisabling: DISABLED_BY[role].includes(failure.kind),
      }));
  return new Map(nodes.map((node) => [node, [...ofHost(node), ...ofNetwork(node)]]));
}

function describe({ kind, target, reason }: ProbeFailure): string {
  if (kind === 'disk-full') return `${reason} at ${target}`;
  if (kind === 'wal-stalled') return reason;
  return `it cannot ${kind === 'disk-failed' ? 'write to' : 'read from'} ${target}: ${reason}`;
}

function listOf(names: readonly string[]): string {
  const [shown, others] = [names.slice(0, 5).join(', '), names.length - 5];
  return others > 0 ? `${shown} and ${others} more` : shown;
}
