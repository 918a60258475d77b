/** Statistics of a running Postgres, for `GET /metrics`. */
import type { Client } from 'pg';
import type { Lsn } from '../../postgres/lsn.ts';
import { ADMIN_DATABASE } from './admin.ts';

export interface PostgresStatistics {
  readonly commits: number;
  readonly rollbacks: number;
  readonly deadlocks: number;
  readonly bufferHits: number;
  readonly bufferReads: number;
  readonly temporaryBytes: number;
  readonly active: number;
  readonly idle: number;
  readonly idleInTransaction: number;
  readonly maxConnections: number;
  /** The end of the flushed WAL. Null on a replica. */
  readonly flushLsn: Lsn | null;
  /** On a replica: the LSN replayed so far, and the latest end of WAL that its sender has reported. */
  readonly replayLsn: Lsn | null;
  readonly receivableLsn: Lsn | null;
}

/**
 * Selects the server's statistics. They exclude the platform's own activity: the sessions of its superuser (OID 10),
 * and the transactions in its admin database.
 */
const QUERY = `
  SELECT databases.*, sessions.*, current_setting('max_connections')::int AS "maxConnections",
         CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_flush_lsn() - '0/0')::float8 END AS "flushLsn",
         (pg_last_wal_replay_lsn() - '0/0')::float8 AS "replayLsn",
         (SELECT latest_end_lsn - '0/0' FROM pg_stat_wal_receiver)::float8 AS "receivableLsn"
    FROM (SELECT coalesce(sum(xact_commit) FILTER (WHERE datname <> '${ADMIN_DATABASE}'), 0)::float8 AS commits,
                 coalesce(sum(xact_rollback) FILTER (WHERE datname <> '${ADMIN_DATABASE}'), 0)::float8 AS rollbacks,
                 sum(deadlocks)::float8 AS deadlocks, sum(blks_hit)::float8 AS "bufferHits",
                 sum(blks_read)::float8 AS "bufferReads", sum(temp_bytes)::float8 AS "temporaryBytes"
            FROM pg_stat_database) AS databases,
         (SELECT count(*) FILTER (WHERE state = 'active')::int AS active,
                 count(*) FILTER (WHERE state = 'idle')::int AS idle,
                 count(*) FILTER (WHERE state LIKE 'idle in transaction%')::int AS "idleInTransaction"
            FROM pg_stat_activity WHERE backend_type = 'client backend' AND usesysid <> 10) AS sessions`;

export async function readStatistics(client: Client): Promise<PostgresStatistics> {
  const { rows } = await client.query<PostgresStatistics>(QUERY);
  return rows[0]!;
}
