/** Orders the steps of a two-phase commit by the clocks of the shards (docs/internals/sharding.md). */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { CLOCK_DIFFERENCE_MAX_US } from '../api/shards/layout.ts';

/** The clock is read at least this often, so that no timeout of the session ends the wait. */
const PAUSE_MS_MAX = 1000;

/**
 * Waits until the Postgres server's clock is past `timeUs`, and returns its current time in microseconds. Each step of
 * a two-phase commit waits for the time of the previous step, so commit timestamps are in step order even if the hosts'
 * clocks differ. A time that is more than two minutes ahead is not awaited, because the clock was set back since.
 */
export async function clockAfter(client: Client, timeUs = 0): Promise<number> {
  for (;;) {
    const text = 'SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::float8 AS us';
    const { us } = (await client.query<{ us: number }>(text)).rows[0]!;
    if (us > timeUs || timeUs - us > CLOCK_DIFFERENCE_MAX_US) return us;
    await sleep(Math.min((timeUs - us) / 1000, PAUSE_MS_MAX));
  }
}
