/**
 * Returns true if the project's branches can publish by logical replication. Postgres reads the setting only at
 * startup, and cannot have slots without it. It is therefore enabled while none of the project's computes runs, and
 * cannot be disabled.
 */
import type { ProjectRow } from '../metadata/metadata.ts';

export function hasLogicalReplication({ settings }: Pick<ProjectRow, 'settings'>): boolean {
  return (JSON.parse(settings) as { enable_logical_replication?: boolean }).enable_logical_replication === true;
}
