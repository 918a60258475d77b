/** Major upgrades of timelines with pg_upgrade, as the control plane sees them. */
import type { Lsn } from '../../postgres/lsn.ts';

export interface UpgradeRequest {
  /** The major to upgrade to. */
  readonly pgVersion: number;
  /** The end of a record. As in any branch, transactions that are open there count as aborted. */
  readonly ancestor: { readonly timelineId: string; readonly lsn: Lsn };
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
  /** The first state of the new major. It lies beyond the ancestor's LSN, and no record ends between the two. */
  readonly startLsn: Lsn;
}

export interface TimelineUpgrades {
  /** Whether the programs for this pair of majors are installed or can be downloaded. */
  supports(from: number, to: number): boolean;
  /** Runs the whole upgrade and discards the result. Throws `bad-request` with the findings of pg_upgrade. */
  check(request: UpgradeRequest): Promise<UpgradeReport>;
  /** Creates a child timeline with new catalogs. Atomic, repeatable, and durable when it resolves. Throws as `check`. */
  createTimeline(timeline: NewUpgradedTimeline): Promise<UpgradedTimeline>;
}
