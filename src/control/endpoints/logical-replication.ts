/**
 * Returns true if the project has enabled logical replication. Postgres reads the setting only at startup, so it can be
 * enabled only while none of the project's computes runs. It cannot be disabled again, because existing slots require
 * it.
 */
import type { ProjectRow } from '../metadata/metadata.ts';

export function hasLogicalReplication({ settings }: Pick<ProjectRow, 'settings'>): boolean {
  return (JSON.parse(settings) as { enable_logical_replication?: boolean }).enable_logical_replication === true;
}
