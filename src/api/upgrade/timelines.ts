/** Major upgrades of timelines with pg_upgrade, as the control plane sees them. */
import type { Lsn } from '../../postgres/lsn.ts';
import type { UnloggedOrigin } from '../files/saved-unlogged.ts';
import type { PgBuildName } from '../settings/pg-builds.ts';

export interface UpgradeRequest {
  readonly signal?: AbortSignal;
  /** The Postgres major version to upgrade to. */
  readonly pgVersion: number;
  /** The builds of the two sides. A missing one is the host's fallback. */
  readonly fromBuild?: PgBuildName;
  readonly toBuild?: PgBuildName;
  /**
   * The timeline to upgrade, and the LSN at which the upgraded timeline branches from it. `lsn` is the end of a WAL
   * record. As in any branch, transactions that are open at that LSN count as aborted.
   */
  readonly ancestor: { readonly timelineId: string; readonly lsn: Lsn };
  /** Without this, unlogged relations become empty. */
  readonly unloggedFrom?: UnloggedOrigin;
}

export interface NewUpgradedTimeline extends UpgradeRequest {
  readonly tenantId: string;
  readonly timelineId: string;
}

export interface UpgradeReport {
  /** What the user should do after the upgrade. */
  readonly notes: readonly string[];
}

export interface UpgradedTimeline extends UpgradeReport {
  /**
   * The LSN at which the upgraded timeline's WAL starts. It is later than the LSN at which the timeline branched from
   * its ancestor. No WAL record ends between these two LSNs.
   */
  readonly startLsn: Lsn;
}

export interface TimelineUpgrades {
  /**
   * Whether the Postgres binaries for an upgrade between these two major versions are installed or can be downloaded.
   */
  supports(from: number, to: number): boolean;
  /** Runs the whole upgrade and discards the result. Throws `bad-request` with the findings of pg_upgrade. */
  check(request: UpgradeRequest): Promise<UpgradeReport>;
  /**
   * Upgrades a timeline to a new Postgres major version, and stores the result as a child timeline. Atomic, idempotent,
   * and durable when it resolves. Throws the same errors as `check`.
   */
  createTimeline(timeline: NewUpgradedTimeline): Promise<UpgradedTimeline>;
}
