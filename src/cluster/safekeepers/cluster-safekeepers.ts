/**
 * Control's view of the safekeepers. Three nodes are members, and the others are spares. Once a second, control applies
 * what replacement.ts decides.
 *
 * A node that leaves the configuration is removed from the cluster in the same transaction, and cannot join again.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { SafekeeperChange } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { type Configuration, nodesOf } from '../../consensus/configuration.ts';
import { Membership, type MembershipOptions } from '../../platform/quorum/membership.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import { HEARTBEAT_MS, type SafekeeperGroup, toSafekeeperSet } from '../link/protocol.ts';
import { decideRepair, type KnownSafekeeper, withoutMember } from './replacement.ts';

export interface ClusterSafekeepersOptions extends MembershipOptions {
  readonly link: LinkServer;
  /** How long a member may be down before a spare replaces it. */
  readonly replaceAfterSeconds: number;
}

const START_SPARE = 'run "strata run safekeeper" with an empty data directory on a host that has no other member';

/** The configuration, with the addresses of its nodes. */
export function groupOf(link: LinkServer, configuration: Configuration): SafekeeperGroup {
  const nodes = link.nodes('safekeeper').filter(({ row }) => nodesOf(configuration).includes(row.number));
  return { configuration, addresses: nodes.map(({ row: { number, host, port } }) => [number, { host, port }]) };
}

export class ClusterSafekeepers extends Membership {
  readonly #options: ClusterSafekeepersOptions;
  /** Counted in ticks, like missed heartbeats, so that a stalled control plane replaces no node early. */
  readonly #downMs = new WeakMap<ClusterNode, number>();
  readonly #closing = new AbortController();

  /** All members must have enrolled. Continues a change that an earlier control plane began. */
  constructor(options: ClusterSafekeepersOptions) {
    super(options);
    this.#options = options;
    this.#announce(this.current.configuration);
    this.resume();
    void this.#keepRepairing();
  }

  isSpare({ row }: ClusterNode): boolean {
    return row.role === 'safekeeper' && !nodesOf(this.current.configuration).includes(row.number);
  }

  /** Replaces one member, or removes spares. Returns the members after the change. */
  async change(change: SafekeeperChange): Promise<readonly number[]> {
    this.assertStable();
    const { configuration } = this.current;
    if (change.kind === 'add') {
      throw new StrataError('bad-request', `a cluster has three member safekeepers: to add a spare, ${START_SPARE}`);
    }
    if (change.kind === 'remove') {
      const spares = change.ids.map((id) => this.#spare(id));
      this.#options.settings.useSafekeeperIds(change.ids);
      this.#options.link.remove(spares);
      return configuration.members;
    }
    this.assertMembers(change.ids);
    const [id, ...others] = change.ids;
    if (id === undefined || others.length > 0) {
      throw new StrataError('bad-request', 'a cluster replaces one safekeeper at a time: specify one ID');
    }
    const absent = this.#absentMembers().find((other) => other !== id);
    if (absent !== undefined) {
      const problem = `cannot replace safekeeper ${id} while safekeeper ${absent} is down, because commits would wait`;
      throw new StrataError('conflict', `${problem}: start or replace safekeeper ${absent} first`);
    }
    const members = withoutMember(configuration, this.#known(), id);
    if (members === undefined)
      throw new StrataError('conflict', `no spare can replace safekeeper ${id}: ${START_SPARE}`);
    this.begin(configuration, members);
    return members;
  }

  override replace(expectedVersion: number, next: Configuration): boolean {
    const { link, settings } = this.#options;
    const leaving = link
      .nodes('safekeeper')
      .filter((node) => !this.isSpare(node) && !nodesOf(next).includes(node.row.number));
    if (!link.remove(leaving, () => settings.replaceSafekeepers(expectedVersion, next))) return false;
    this.#announce(next);
    return true;
  }

  override close(): Promise<void> {
    this.#closing.abort();
    return super.close();
  }

  #announce(configuration: Configuration): void {
    const { link } = this.#options;
    link.safekeepers = groupOf(link, configuration);
    this.publish(toSafekeeperSet(link.safekeepers));
  }

  #spare(id: number): ClusterNode {
    const node = this.#options.link.nodes('safekeeper').find(({ row }) => row.number === id);
    if (node !== undefined && this.isSpare(node)) return node;
    this.assertMembers([id]);
    throw new StrataError(
      'bad-request',
      `safekeeper ${id} is a member, not a spare: use "strata safekeepers replace ${id}"`,
    );
  }

  #absentMembers(): number[] {
    const { members } = this.current.configuration;
    return this.#known().flatMap(({ id, isUp }) => (members.includes(id) && !isUp ? id : []));
  }

  #known(): KnownSafekeeper[] {
    const { link, replaceAfterSeconds } = this.#options;
    return link.nodes('safekeeper').map((node) => {
      const { number: id, host, port } = node.row;
      const isOverdue = (this.#downMs.get(node) ?? 0) > replaceAfterSeconds * 1000;
      return { id, host, port, isUp: node.state === 'up', isOverdue };
    });
  }

  async #keepRepairing(): Promise<void> {
    while (await sleep(HEARTBEAT_MS, true, { signal: this.#closing.signal }).catch(() => false)) {
      await this.#repair().catch((error: unknown) =>
        this.#options.log.warn({ err: error }, 'could not replace a safekeeper'),
      );
    }
  }

  async #repair(): Promise<void> {
    const { configuration } = this.current;
    // After a larger outage, the members return seconds apart, and the last one must not be overdue.
    const hasMajority = this.#absentMembers().length < configuration.members.length / 2;
    for (const node of this.#options.link.nodes('safekeeper')) {
      const isCounted = hasMajority && node.state !== 'up';
      this.#downMs.set(node, isCounted ? (this.#downMs.get(node) ?? 0) + HEARTBEAT_MS : 0);
    }
    const repair = decideRepair(configuration, this.#known());
    if (repair?.kind === 'cancel') await this.cancel();
    if (repair?.kind !== 'replace') return;
    this.assertStable();
    this.begin(configuration, repair.members);
  }
}
