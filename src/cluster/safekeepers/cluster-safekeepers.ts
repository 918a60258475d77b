/** The groups of safekeepers of a cluster, and the spares that they share. A group is never removed. */
import type { SafekeeperChange, SafekeeperList } from '../../api/v2/safekeepers.ts';
import { StrataError } from '../../base/errors.ts';
import type { Configuration } from '../../consensus/configuration.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import { SAFEKEEPER_COUNT } from '../link/protocol.ts';
import { formGroup } from './replacement.ts';
import { SafekeeperGroup, type SafekeeperGroupOptions } from './safekeeper-group.ts';

export interface ClusterSafekeepersOptions extends Omit<SafekeeperGroupOptions, 'number' | 'isSpare' | 'settings'> {
  readonly metadata: Metadata;
  /** Called for each safekeeper group in the metadata database, and for each new group. */
  readonly onGroup: (group: SafekeeperGroup) => void;
}

export class ClusterSafekeepers {
  readonly #options: ClusterSafekeepersOptions;
  readonly #groups: SafekeeperGroup[] = [];

  /** Every member of the safekeeper groups in the metadata database must already have enrolled in the cluster. */
  constructor(options: ClusterSafekeepersOptions) {
    this.#options = options;
    while (this.#nextSettings().safekeepers !== undefined) this.#openNext();
    this.#formRequestedGroups();
    options.link.on('up', ({ row }) => row.role === 'safekeeper' && this.#formRequestedGroups());
  }

  get groups(): readonly SafekeeperGroup[] {
    return this.#groups;
  }

  group(number: number): SafekeeperGroup {
    return this.#groups[number - 1]!;
  }

  /**
   * Returns the safekeeper groups that can take a new project: those with a majority up, or all groups if none has one.
   */
  openGroups(): number[] {
    const working = this.#groups.filter(({ hasMajority }) => hasMajority);
    return (working.length > 0 ? working : this.#groups).map(({ number }) => number);
  }

  groupWith(id: number): SafekeeperGroup | undefined {
    return this.#groups.find((group) => group.has(id));
  }

  isSpare({ row }: ClusterNode): boolean {
    return row.role === 'safekeeper' && this.groupWith(row.number) === undefined;
  }

  /**
   * Lists the safekeepers of all groups together. The version is the sum of the groups' configuration versions. If
   * several groups are changing membership, only the first change is shown.
   */
  async list(): Promise<SafekeeperList> {
    const lists = await Promise.all(this.#groups.map((group) => group.list()));
    return {
      ...lists.find(({ change }) => change !== undefined),
      version: lists.reduce((sum, { version }) => sum + version, 0),
      safekeepers: lists.flatMap(({ safekeepers }, at) => safekeepers.map((each) => ({ ...each, group: at + 1 }))),
    };
  }

  /**
   * Adds a safekeeper group, replaces one member, or removes spare safekeepers. Returns the members of all groups after
   * the change.
   */
  async change(change: SafekeeperChange): Promise<readonly number[]> {
    if (change.kind === 'add') this.#addGroup(change.count);
    else if (change.kind === 'remove') this.#removeSpares(change.ids);
    else if (change.ids.length === 1) this.#requireGroup(change.ids[0]!).replaceMember(change.ids[0]!);
    else throw new StrataError('bad-request', 'a cluster replaces one safekeeper at a time: specify one ID');
    return this.#configurations().flatMap(({ members, newMembers }) => newMembers ?? members);
  }

  /**
   * Cancels the safekeeper membership change in progress. If several groups are changing, cancels only that of the
   * first group.
   */
  cancel(): Promise<void> {
    const changing = this.#groups.find(({ current }) => current.configuration.newMembers !== undefined);
    return (changing ?? this.group(1)).cancel();
  }

  async close(): Promise<void> {
    await Promise.all(this.#groups.map((group) => group.close()));
  }

  #addGroup(count: number): void {
    const start = 'run "strata run safekeeper" with an empty data directory';
    if (count !== SAFEKEEPER_COUNT) {
      const next = `to add a spare, ${start}; to form a new group of spares, use --count 3`;
      throw new StrataError('bad-request', `each group of a cluster has three member safekeepers: ${next}`);
    }
    if (!this.#formGroup((node) => this.#isSpareFor(node, this.#groups.length + 1))) {
      throw new StrataError('conflict', `a new group needs three spares on different hosts: ${start} on each`);
    }
  }

  /**
   * Forms additional safekeeper groups. A safekeeper can be started with the number of the group that it should join.
   * The next group is formed once enough spare safekeepers have asked for its number.
   */
  #formRequestedGroups(): void {
    while (this.#formGroup((node) => this.isSpare(node) && node.session?.group === this.#groups.length + 1));
  }

  #formGroup(isCandidate: (node: ClusterNode) => boolean): boolean {
    const spares = this.#options.link.nodes('safekeeper').filter(isCandidate);
    const members = formGroup(
      spares.map(({ row, state }) => ({ ...row, id: row.number, isUp: state === 'up' })),
      SAFEKEEPER_COUNT,
    );
    if (members === undefined) return false;
    this.#nextSettings().replaceSafekeepers(0, { version: 1, members });
    this.#openNext();
    this.#options.log.info({ group: this.#groups.length, members }, 'added a group of safekeepers');
    return true;
  }

  #isSpareFor(node: ClusterNode, group: number): boolean {
    return this.isSpare(node) && (node.session?.group ?? group) === group;
  }

  #removeSpares(ids: readonly number[]): void {
    const { link, metadata } = this.#options;
    const spares = ids.map((id) => {
      const node = link.nodes('safekeeper').find(({ row }) => row.number === id);
      if (node !== undefined && this.isSpare(node)) return node;
      this.#requireGroup(id);
      throw new StrataError(
        'bad-request',
        `safekeeper ${id} is a member, not a spare: use "strata safekeepers replace ${id}"`,
      );
    });
    new Settings(metadata).useSafekeeperIds(ids);
    link.remove(spares);
  }

  #requireGroup(id: number): SafekeeperGroup {
    const group = this.groupWith(id);
    if (group !== undefined) return group;
    const members = this.#configurations().flatMap((each) => each.members);
    throw new StrataError('bad-request', `there is no safekeeper ${id} (safekeepers: ${members.join(', ')})`);
  }

  #configurations(): Configuration[] {
    return this.#groups.map(({ current }) => current.configuration);
  }

  #nextSettings(): Settings {
    return new Settings(this.#options.metadata, this.#groups.length + 1);
  }

  #openNext(): void {
    const own = { number: this.#groups.length + 1, settings: this.#nextSettings() };
    const group = new SafekeeperGroup({
      ...this.#options,
      ...own,
      isSpare: (node) => this.#isSpareFor(node, own.number),
    });
    this.#groups.push(group);
    this.#options.onGroup(group);
  }
}
