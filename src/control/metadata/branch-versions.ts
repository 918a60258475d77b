/**
 * Tracks Postgres major versions. Each branch has the version of its timeline, and a project has that of its default
 * branch.
 */
import type { BranchPoint } from '../../api/control.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { db } from './query.ts';
import type { BranchRow, Metadata } from './metadata.ts';

/**
 * Returns the LSN at which the branch's own history begins: the LSN of the major upgrade that created its timeline, if
 * there was one, and otherwise its branch point.
 */
export function startLsnOf(branch: BranchRow): Lsn {
  return branch.upgraded_lsn ?? branch.ancestor_lsn;
}

/** The Postgres major and the build that run a timeline. They always move together. */
export type Postgres = Pick<BranchRow, 'pg_version' | 'pg_build'>;

export function postgresOf({ pg_version, pg_build }: Postgres): Postgres {
  return { pg_version, pg_build };
}

/** Returns the point in the branch's own timeline at which that timeline leaves its ancestor. */
export function branchPointOf(branch: BranchRow): BranchPoint {
  return { timelineId: branch.timeline_id, lsn: branch.ancestor_lsn };
}

/**
 * Sets the project's Postgres version and build from its default branch. Call it in the transaction that makes a
 * branch the default or gives it another timeline.
 */
export function updateProjectVersion(metadata: Metadata, branchId: string): void {
  const branch = metadata.byId('branches', branchId)!;
  if (branch.is_default === 1) metadata.update('projects', branch.project_id, postgresOf(branch));
}

export function replaceBuild(metadata: Metadata, pgVersion: number, from: string | null, to: string): void {
  metadata.transaction(() => {
    for (const table of ['branches', 'projects'] as const) {
      const rows = db.updateTable(table).where('pg_version', '=', pgVersion).where('pg_build', 'is', from);
      metadata.run(rows.set({ pg_build: to }));
    }
  });
}
