/** Lists and ends the lock waits of one shard, for the detection of deadlocks (control/shards/deadlocks.ts). */
import type { Client } from 'pg';
import type { LockWait } from '../../api/shards/service.ts';
import type { ShardFence } from '../../compute/pgdata/shard-fence.ts';

/** Postgres has already checked these waits for a deadlock within the shard. A leader stands for its workers. */
const WAITS = `
  SELECT * FROM (
    SELECT coalesce(leader_pid, pid) AS pid,
      CASE wait_event WHEN 'SafeSnapshot' THEN query_start ELSE waitstart END AS since
    FROM pg_stat_activity LEFT JOIN (SELECT pid, waitstart FROM pg_locks WHERE NOT granted) AS locks USING (pid)
    WHERE wait_event_type = 'Lock' OR wait_event = 'SafeSnapshot'
  ) AS waits WHERE since < clock_timestamp() - current_setting('deadlock_timeout')::interval`;
const LIST = `
  SELECT pid, extract(epoch FROM since)::text AS since,
    pg_blocking_pids(pid) || pg_safe_snapshot_blocking_pids(pid) AS blockers
  FROM (${WAITS}) AS waits`;
const CANCEL = `
  SELECT pg_cancel_backend(pid) FROM (${WAITS}) AS waits WHERE pid = $1 AND extract(epoch FROM since)::text = $2`;

export class LockWaits {
  readonly #session: () => Promise<Client>;
  readonly #fence: ShardFence;

  constructor(session: () => Promise<Client>, fence: ShardFence) {
    this.#session = session;
    this.#fence = fence;
  }

  async list(): Promise<LockWait[]> {
    if (this.#fence.isIdle) return [];
    type Row = { pid: number; since: string; blockers: number[] };
    const { rows } = await (await this.#session()).query<Row>({ name: 'lock waits', text: LIST });
    const clients = this.#fence.clients();
    const nameOf = (pid: number): string => clients.get(pid)?.id ?? `${this.#fence.spec.buckets.first} ${pid}`;
    return rows.map(({ pid, blockers, since }) => ({
      since,
      processId: pid,
      isOfClient: clients.has(pid),
      waiter: nameOf(pid),
      blockers: blockers.map(nameOf),
    }));
  }

  async end({ processId, since }: LockWait): Promise<void> {
    const client = await this.#session();
    this.#fence.setVictim(processId, true);
    const { rowCount } = await client.query(CANCEL, [processId, since]);
    if (rowCount === 0) this.#fence.setVictim(processId, false);
  }
}
