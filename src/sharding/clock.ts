/** Orders the steps of a two-phase commit by the clocks of the shards (docs/internals/sharding.md). */
import type { Client } from 'pg';
import { CLOCK_DIFFERENCE_MAX_US } from '../api/shards/layout.ts';

/**
 * Waits until the Postgres server's clock is past `timeUs`, and returns its current time in microseconds. Each step of
 * a two-phase commit waits for the time of the previous step, so commit timestamps are in step order even if the hosts'
 * clocks differ. A time that is more than two minutes ahead is not awaited, because the clock was set back since.
 */
export async function clockAfter(client: Client, timeUs = 0): Promise<number> {
  const { rows } = await client.query<{ us: number }>(
    `SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::float8 AS us
     FROM pg_sleep_until(
       CASE WHEN $1::float8 - $2::float8 < extract(epoch FROM clock_timestamp()) THEN to_timestamp($1) END)`,
    [(timeUs + 1) / 1e6, CLOCK_DIFFERENCE_MAX_US / 1e6],
  );
  return rows[0]!.us;
}
