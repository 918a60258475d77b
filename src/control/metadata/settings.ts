/**
 * Platform-wide settings in the metadata database, such as the pageserver generation, the object store's identity and
 * the safekeeper configuration. The metadata database is open for longer than the control plane, because the pageserver
 * starts earlier and stops later.
 */
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';
import type { Generations } from '../../api/generations.ts';
import type { SafekeeperSet } from '../../api/safekeeper-set.ts';
import { StrataError } from '../../base/errors.ts';
import { allow, type RpcMethod } from '../../base/net/rpc.ts';
import { IS_STORED } from './conditions.ts';
import { db } from './query.ts';
import type { Metadata } from './metadata.ts';

type Configuration = SafekeeperSet['configuration'];

const GENERATION_MAX = 2 ** 32 - 1;

export type SettingName =
  | 'pageserver-generation'
  | 'allowed-extensions'
  | 'audit-retention-days'
  | 'backup-schedule'
  | `build-${number}-${string}`
  | `cache-groups-${string}`
  | 'cluster-version'
  | 'control-addresses'
  | 'drill-schedule'
  | 'last-recovery'
  | 'manual-backup'
  | 'unfinished-move'
  | 'object-store-url'
  | 'object-store-id'
  | 'oidc-projects'
  | 'owner-epoch'
  | 'inherited-slots'
  | 'keyring'
  | 'safekeepers'
  | `safekeepers-${number}`
  | `template-${string}`
  | 'metadata-log'
  | 'rebuilt-logs'
  | `repair-scripts-${string}`
  | 'replaced-at'
  | 'revoked-until'
  | 'loaded-backup'
  | 'recovered-generation'
  | `recovered-lsn-${string}`
  | 'unaligned-branches'
  | `used-extensions-${string}`
  | 'last-safekeeper-id'
  | 'rights-revision';

export interface RecoveryAttempt {
  readonly kind: 'drill' | 'recovery';
  readonly atMs: number;
  readonly error?: string | undefined;
  /** The time of the last attempt that succeeded. */
  readonly passedAtMs?: number | undefined;
}

export interface ManualBackup {
  /** Absent in a cluster, whose backups are written on the client's machine. */
  readonly directory?: string;
  readonly startedAtMs: number;
}

export class Settings implements Generations {
  readonly #metadata: Metadata;
  readonly #safekeepersName: SettingName;

  /**
   * `safekeeperGroup` selects the group whose safekeeper configuration is read and stored. Only a cluster has more than
   * one group.
   */
  constructor(metadata: Metadata, safekeeperGroup = 1) {
    this.#metadata = metadata;
    this.#safekeepersName = safekeeperGroup === 1 ? 'safekeepers' : `safekeepers-${safekeeperGroup}`;
  }

  get(name: SettingName): string | undefined {
    return this.#metadata.get(db.selectFrom('settings').select('value').where('name', '=', name))?.value;
  }

  /** Stores a setting. The write is durable when this returns. */
  set(name: SettingName, value: string): void {
    this.#metadata.run(
      db
        .insertInto('settings')
        .values({ name, value })
        .onConflict((conflict) => conflict.column('name').doUpdateSet({ value })),
    );
  }

  delete(name: SettingName): void {
    this.#metadata.run(db.deleteFrom('settings').where('name', '=', name));
  }

  get lastRecovery(): RecoveryAttempt | undefined {
    const value = this.get('last-recovery');
    return value === undefined ? undefined : (JSON.parse(value) as RecoveryAttempt);
  }

  noteRecovery(kind: RecoveryAttempt['kind'], error: string | undefined): void {
    const atMs = Date.now();
    const passedAtMs = error === undefined ? atMs : this.lastRecovery?.passedAtMs;
    this.set('last-recovery', JSON.stringify({ kind, atMs, error, passedAtMs } satisfies RecoveryAttempt));
  }

  /** The last one that was complete. */
  get manualBackup(): ManualBackup | undefined {
    const value = this.get('manual-backup');
    return value === undefined ? undefined : (JSON.parse(value) as ManualBackup);
  }

  set manualBackup(backup: ManualBackup) {
    this.set('manual-backup', JSON.stringify(backup));
  }

  async next(above: number): Promise<number> {
    return this.nextGeneration(above);
  }

  /** Issues a pageserver generation higher than `above` and all earlier ones. It is durable before it is returned. */
  nextGeneration(above: number): number {
    if (!Number.isInteger(above) || above < 0 || above >= GENERATION_MAX) {
      throw new StrataError(
        'bad-request',
        `cannot issue a generation above ${above}: expected an integer from 0 to ${GENERATION_MAX - 1}`,
      );
    }
    return this.#metadata.transaction(() => {
      const generation = Math.max(this.#generation(), above) + 1;
      this.set('pageserver-generation', String(generation));
      return generation;
    });
  }

  async isLatest(generation: number): Promise<boolean> {
    this.#metadata.assertHeld();
    return this.#generation() === generation;
  }

  /** The timelines that storage must have, in all projects: those of branches in use and of their ancestors. */
  get timelineIds(): readonly string[] {
    const branches = db.selectFrom('branches').select('timeline_id').where(IS_STORED);
    return this.#metadata.all(branches).map((row) => row.timeline_id);
  }

  /** The names that "strata extensions allow" has stored. */
  get allowedExtensions(): readonly string[] {
    return JSON.parse(this.get('allowed-extensions') ?? '[]') as string[];
  }

  /** The newest configuration of the safekeepers; undefined before the first start. */
  get safekeepers(): Configuration | undefined {
    const value = this.get(this.#safekeepersName);
    return value === undefined ? undefined : (JSON.parse(value) as Configuration);
  }

  /**
   * Stores the safekeeper configuration `next` durably and returns true if the current one has `expectedVersion`, which
   * is 0 if there is none. This compare-and-swap gives each version exactly one configuration.
   */
  replaceSafekeepers(expectedVersion: number, next: Configuration): boolean {
    return this.#metadata.transaction(() => {
      if ((this.safekeepers?.version ?? 0) !== expectedVersion) return false;
      this.set(this.#safekeepersName, JSON.stringify(next));
      this.useSafekeeperIds([...next.members, ...(next.newMembers ?? [])]);
      return true;
    });
  }

  /** Marks safekeeper IDs as used, so that `newSafekeeperIds` returns only higher ones. */
  useSafekeeperIds(ids: readonly number[]): void {
    this.set('last-safekeeper-id', String(Math.max(Number(this.get('last-safekeeper-id') ?? 0), ...ids)));
  }

  /** Returns IDs that no safekeeper has ever had. */
  newSafekeeperIds(count: number): number[] {
    const lastId = Number(this.get('last-safekeeper-id') ?? 0);
    return Array.from({ length: count }, (_, index) => lastId + 1 + index);
  }

  #generation(): number {
    return Number(this.get('pageserver-generation') ?? 0);
  }
}

/** The server side of the RPC methods in api/generations.ts. */
export function generationMethods(generations: Generations): Record<string, RpcMethod> {
  return {
    nextGeneration: allow(['pageserver'], async ({ above }: { above: number }) => ({
      result: { generation: await generations.next(above) },
    })),
    isLatestGeneration: allow(['pageserver'], async (asked: { generation: number; tenantId?: string }) => ({
      result: { isLatest: await generations.isLatest(asked.generation, asked.tenantId) },
    })),
  };
}

/** Returns the reason why a new feature of this release cannot be used yet: nodes of the previous one may still run. */
export function clusterVersionObstacle(metadata: Metadata): string | undefined {
  const version = Number(new Settings(metadata).get('cluster-version') ?? LINK_VERSIONS.newest);
  if (version >= LINK_VERSIONS.newest) return undefined;
  return `the cluster has version ${version}: upgrade all nodes, and run "strata cluster finalize"`;
}

/** Throws `conflict` during a cluster's upgrade. `attempt` completes the words "cannot … yet". */
export function requireClusterVersion(metadata: Metadata, attempt: string): void {
  const obstacle = clusterVersionObstacle(metadata);
  if (obstacle !== undefined) throw new StrataError('conflict', `cannot ${attempt} yet, because ${obstacle}`);
}
