/** Computes a replica's lag in bytes of WAL, from its own and its primary's statistics. */
import type { PostgresStatistics } from '../compute/admin/statistics.ts';

/**
 * Returns how many bytes of WAL a replica has not replayed yet, compared with the primary's flush LSN. Pass an
 * undefined `primary` if no primary runs or responds. The lag is then measured against the safekeepers' WAL. Returns
 * undefined if the compute has replayed nothing yet, or is not a replica.
 */
export function replicaLagBytes(
  replica: Pick<PostgresStatistics, 'replayLsn' | 'receivableLsn'> | undefined,
  primary: Pick<PostgresStatistics, 'flushLsn'> | undefined,
): number | undefined {
  const replayLsn = replica?.replayLsn ?? undefined;
  if (replayLsn === undefined) return undefined;
  return Math.max(0, (primary?.flushLsn ?? replica?.receivableLsn ?? replayLsn) - replayLsn);
}
