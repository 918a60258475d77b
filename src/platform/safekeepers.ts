/**
 * Manages the safekeeper processes and directories of one machine. membership.ts maintains the list of members.
 *
 * A membership change starts the new processes, sets a joint configuration (of the old and the new members), and moves
 * every timeline to the new members (membership-change.ts). It then stops the former members and removes their
 * directories. After a crash, the next start completes an interrupted change, and removes any directory that belongs to
 * no member.
 */
import { existsSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { SafekeeperAdmin } from '../api/control.ts';
import type { SafekeeperChange } from '../api/v2/safekeepers.ts';
import type { SafekeeperAddress } from '../api/safekeeper.ts';
import type { SafekeeperDirectory } from '../api/safekeeper-set.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { freePort } from '../base/net/free-port.ts';
import { type Configuration, nodesOf } from '../consensus/configuration.ts';
import type { Settings } from '../control/metadata/settings.ts';
import type { ChildService } from './host/child-service.ts';
import type { PostgresCheck } from '../orchestration/host/metadata-location.ts';
import { Membership, type MembershipOptions } from '../orchestration/quorum/membership.ts';
import { storeSafekeeperPort } from './host/ports.ts';

export interface SafekeepersOptions extends MembershipOptions {
  readonly hasStateInPostgres: boolean;
  /** The platform's data directory. Each safekeeper has a subdirectory `safekeeper-<id>`. */
  readonly dataDir: string;
  readonly host: string;
  /** Directory for the safekeepers' Unix sockets. */
  readonly socketDir: string;
  /**
   * Starts a safekeeper process. With `onFailure`, a failed start is reported and retried. Without it, the call throws.
   */
  readonly startProcess: (
    nodeId: number,
    port: number,
    socketPath: string,
    onFailure?: (error: StrataError) => void,
  ) => Promise<ChildService>;
  /** Shows a progress message to the operator. */
  readonly progress: (text: string) => void;
}

const DEFAULT_COUNT = 1;
const COUNT_MAX = 7;
const DIRECTORY_NAME = /^safekeeper-(\d+)$/;

export class Safekeepers extends Membership implements Omit<SafekeeperAdmin, 'rebuild'> {
  readonly #options: SafekeepersOptions;
  readonly #addresses = new Map<number, SafekeeperAddress>();
  readonly #processes = new Map<number, ChildService>();
  #isChanging = false;

  constructor(options: SafekeepersOptions) {
    super(options);
    this.#options = options;
  }

  /**
   * Starts the configured safekeepers on `ports`, and publishes their addresses immediately. One that fails to start,
   * for example because of a disk error, is retried in the background. Throws only if none starts.
   */
  async start(ports: ReadonlyMap<number, number>): Promise<void> {
    const nodes = nodesOf(this.current.configuration);
    this.#removeStrangers();
    const failures: StrataError[] = [];
    const start = async (nodeId: number): Promise<void> =>
      this.#startNode(nodeId, ports.get(nodeId)!, (error) => failures.push(error));
    await Promise.all(nodes.map(start));
    if (failures.length === nodes.length) throw failures[0]!;
    const { progress, log } = this.#options;
    for (const { message } of failures) {
      log.error({ reason: message }, 'could not start a safekeeper');
      progress(`${message}; the platform continues without it and retries`);
    }
  }

  /**
   * Starts a membership change, whose progress `list` reports. Throws `conflict` if another change is in progress, and
   * `bad-request` for an invalid change.
   */
  async change(change: SafekeeperChange): Promise<readonly number[]> {
    const { configuration } = this.current;
    this.assertStable(this.#isChanging);
    const target = this.#targetOf(configuration.members, change);
    if (this.#options.hasStateInPostgres) assertOneSafekeeper(target.length);
    this.#isChanging = true;
    try {
      const newcomers = target.filter((nodeId) => !this.#addresses.has(nodeId));
      const { dataDir, host } = this.#options;
      for (const nodeId of newcomers) rmSync(directoryOf(dataDir, nodeId), { recursive: true, force: true });
      await Promise.all(
        newcomers.map(async (nodeId) => {
          const port = await freePort(host);
          storeSafekeeperPort(dataDir, nodeId, port);
          await this.#startNode(nodeId, port);
        }),
      );
      this.begin(configuration, target);
    } catch (error) {
      await this.dismissNonMembers();
      throw error;
    } finally {
      this.#isChanging = false;
    }
    return target;
  }

  /**
   * Abandons safekeepers: moves their directories aside and restarts them empty. Throws if a directory cannot be moved.
   */
  async abandon(ids: readonly number[]): Promise<void> {
    this.assertStable(this.#isChanging);
    this.#isChanging = true;
    try {
      for (const nodeId of ids) {
        await this.#processes.get(nodeId)?.stop();
        const { port } = this.#addresses.get(nodeId)!;
        const directory = directoryOf(this.#options.dataDir, nodeId);
        try {
          if (existsSync(directory)) renameSync(directory, `${directory}.given-up-${Date.now()}`);
        } catch (error) {
          await this.#startNode(nodeId, port, () => {});
          const { code } = error as NodeJS.ErrnoException;
          throw new StrataError(
            'conflict',
            `could not move ${directory} aside (${code}): replace it with an empty directory`,
            { cause: error },
          );
        }
        await this.#startNode(nodeId, port);
      }
    } finally {
      this.#isChanging = false;
    }
  }

  #targetOf(members: readonly number[], change: SafekeeperChange): number[] {
    const named = change.kind === 'add' ? [] : change.ids;
    this.assertMembers(named);
    const newCount = change.kind === 'add' ? change.count : change.kind === 'replace' ? named.length : 0;
    const stay = members.filter((nodeId) => !named.includes(nodeId));
    const target = [...stay, ...this.#options.settings.newSafekeeperIds(newCount)];
    if (target.length % 2 === 1 && target.length <= COUNT_MAX) return target;
    throw new StrataError(
      'bad-request',
      `cannot run ${target.length} safekeepers: choose 1, 3, 5 or ${COUNT_MAX}` +
        (target.length % 2 === 0
          ? ', because an even number tolerates no more failures than one safekeeper fewer'
          : ''),
    );
  }

  async #startNode(nodeId: number, port: number, onFailure?: (error: StrataError) => void): Promise<void> {
    const { host, socketDir, startProcess } = this.#options;
    const socketPath = join(socketDir, `safekeeper-${nodeId}.sock`);
    this.#addresses.set(nodeId, { host, port, socketPath });
    this.publish({ ...this.current, addresses: new Map(this.#addresses) });
    this.#processes.set(nodeId, await startProcess(nodeId, port, socketPath, onFailure));
  }

  /** Stops the safekeepers that are not members, and deletes their data. */
  protected override async dismissNonMembers(): Promise<void> {
    const nodes = nodesOf(this.current.configuration);
    for (const nodeId of [...this.#addresses.keys()].filter((each) => !nodes.includes(each))) {
      this.#addresses.delete(nodeId);
      this.publish({ ...this.current, addresses: new Map(this.#addresses) });
      await this.#processes.get(nodeId)?.stop();
      this.#processes.delete(nodeId);
    }
    this.#removeStrangers();
  }

  #removeStrangers(): void {
    const nodes = nodesOf(this.current.configuration);
    for (const nodeId of directoryIds(this.#options.dataDir)) {
      if (!nodes.includes(nodeId)) rmSync(directoryOf(this.#options.dataDir, nodeId), { recursive: true, force: true });
    }
  }
}

/**
 * Returns the stored safekeeper configuration. The first start creates it, from the existing safekeeper directories or
 * else with `count` members. Afterwards, `count` is ignored here.
 */
export function chooseSafekeepers(settings: Settings, dataDir: string, count: number | undefined): Configuration {
  if (settings.safekeepers === undefined) {
    const found = directoryIds(dataDir);
    const members = found.length > 0 ? found : Array.from({ length: count ?? DEFAULT_COUNT }, (_, index) => index + 1);
    settings.replaceSafekeepers(0, { version: 1, members });
  }
  return settings.safekeepers!;
}

/**
 * Returns checks that the platform has exactly one safekeeper, which is required if the metadata database is in
 * Postgres. While the supervisor waits for a metadata query, it sends no WAL to the safekeepers. With several
 * safekeepers, users' commits wait for that WAL, so every metadata query would block them.
 */
export function oneSafekeeperCheck(dataDir: string, requestedCount: number | undefined): PostgresCheck {
  return {
    assertOptions: () => assertOneSafekeeper(requestedCount ?? 1),
    assertSettings: (settings) => {
      const { members, newMembers } = chooseSafekeepers(settings, dataDir, requestedCount);
      assertOneSafekeeper(Math.max(members.length, newMembers?.length ?? 1));
    },
  };
}

function assertOneSafekeeper(count: number): void {
  if (count === 1) return;
  throw new StrataError(
    'bad-request',
    `a platform with its metadata database in Postgres supports one safekeeper, not ${count}, ` +
      'because commits would wait whenever that Postgres is unreachable: to use more, start with --state file',
  );
}

/** Changes the number of safekeepers in the background, while the platform serves clients. Never rejects. */
export async function changeCount(
  safekeepers: Safekeepers,
  count: number,
  progress: (text: string) => void,
): Promise<void> {
  try {
    await safekeepers.changed();
    const change = changeToCount(safekeepers, count);
    if (change === undefined) return;
    progress(`changing from ${safekeepers.current.configuration.members.length} to ${count} safekeepers`);
    const members = await safekeepers.change(change);
    await safekeepers.changed();
    progress(`the safekeepers are ${members.join(', ')} now`);
  } catch (error) {
    progress(`the safekeepers could not be changed: ${toStrataError(error).message}`);
  }
}

/** Returns the membership change that results in `count` safekeepers, or undefined if none is needed. */
export function changeToCount({ current }: SafekeeperDirectory, count: number): SafekeeperChange | undefined {
  const { members } = current.configuration;
  if (count > members.length) return { kind: 'add', count: count - members.length };
  if (count < members.length) return { kind: 'remove', ids: members.slice(count) };
  return undefined;
}

export function directoryOf(dataDir: string, nodeId: number): string {
  return join(dataDir, `safekeeper-${nodeId}`);
}

function directoryIds(dataDir: string): number[] {
  if (!existsSync(dataDir)) return [];
  const ids = readdirSync(dataDir).flatMap((name) => {
    const match = DIRECTORY_NAME.exec(name);
    return match === null ? [] : [Number(match[1])];
  });
  return ids.sort((a, b) => a - b);
}
