/** Orders the steps of a two-phase commit by the clocks of the shards (docs/internals/sharding.md). */
import type { Client } from 'pg';

/**
 * Waits until the Postgres server's clock is past `timeUs`, and returns its current time in microseconds. Each step of
 * a two-phase commit waits for the time of the previous step, so commit timestamps are in step order even if the hosts'
 * clocks differ.
 */
export async function clockAfter(client: Client, timeUs = 0): Promise<number> {
  const { rows } = await client.query<{ us: number }>(
    `SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::float8 AS us FROM pg_sleep_until(to_timestamp($1))`,
    [(timeUs + 1) / 1e6],
  );
  return rows[0]!.us;
}
