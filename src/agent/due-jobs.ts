/** Reads when the pg_cron jobs of a running compute are due. */
import { type Client, DatabaseError } from 'pg';
import type { DueJobs } from '../api/control.ts';
import type { BaseCompute } from '../compute/base-compute.ts';
import { copyOut } from '../pg-tools/copy-out.ts';
import { isInterval, nextRunMs } from './cron-schedule.ts';

/** How long the scheduler may take to give a due job its process, from which on the job counts as a client. */
const STARTING_MS = 5_000;
/** Beyond these limits, the jobs count as always due. They bound the work that a project can cause in the agent. */
const [SCHEDULES_MAX, LINE_BYTES_MAX] = [1_000, 10_000];
/** The SQLSTATEs of a missing database, schema, table or column, and of a relation that is no table. */
const NO_JOBS = /^(?:3D000|3F000|42P01|42703|42809)$/;

/** Selects the scheduler's time and UTC offset, and when that offset may change. Before 1.5, pg_cron always has GMT. */
const CLOCK = `SELECT set_config('TimeZone',
    coalesce((SELECT setting FROM pg_settings WHERE name = 'cron.timezone'), 'GMT'), false);
  SELECT extract(epoch FROM now())::float8 * 1000 AS "nowMs", extract(timezone FROM now())::int * 1000 AS "offsetMs",
    CASE WHEN current_setting('TimeZone') NOT IN ('GMT', 'UTC') THEN (
      SELECT extract(epoch FROM coalesce(min(t) FILTER (WHERE extract(timezone FROM t) <> extract(timezone FROM now())),
        max(t)))::float8 * 1000
      FROM generate_series(date_trunc('hour', now()) + '30 min', now() + '100 days', '30 min') AS t WHERE t > now())
    END AS "changeMs"`;

interface Clock {
  readonly nowMs: number;
  readonly offsetMs: number;
  readonly changeMs: number | null;
}

export async function readDueJobs(compute: Pick<BaseCompute, 'visit'>, database: string): Promise<DueJobs> {
  try {
    return await compute.visit(database, async (client) => {
      const schedules = await readSchedules(client);
      const clock = [await client.query<Clock>(CLOCK)].flat().at(-1)!.rows[0]!;
      return dueJobs(schedules, clock);
    });
  } catch (error) {
    if (error instanceof DatabaseError && NO_JOBS.test(error.code ?? '')) return {};
    throw error;
  }
}

function dueJobs(schedules: readonly string[], { nowMs, offsetMs, changeMs }: Clock): DueJobs {
  const timed = schedules.filter((each) => !isInterval(each));
  const runsAfter = (ms: number): number[] => timed.map((each) => nextRunMs(each, ms + offsetMs) - offsetMs);
  const nextMs = Math.min(...runsAfter(nowMs), (timed.length > 0 && changeMs) || Infinity);
  return {
    isStarting: runsAfter(nowMs - STARTING_MS).some((ms) => ms <= nowMs),
    hasInterval: timed.length < schedules.length,
    ...(nextMs !== Infinity && { nextInMs: Math.floor(nextMs - nowMs) }),
  };
}

/**
 * Returns the distinct schedules of the active jobs. `cron.job` may be a user's view, whose code a SELECT would run as
 * the superuser. This form of COPY reads only a plain table, and evaluates nothing.
 */
async function readSchedules(client: Client): Promise<string[]> {
  const schedules = new Set<string>();
  let rest = '';
  for await (const chunk of copyOut(client, 'COPY cron.job (active, schedule) TO STDOUT')) {
    const lines = (rest + chunk.toString('latin1')).split('\n');
    rest = lines.pop()!;
    for (const line of lines) if (line.startsWith('t\t')) schedules.add(line.slice(2).replaceAll(/\\[tn]/g, ' '));
    if (schedules.size > SCHEDULES_MAX || rest.length > LINE_BYTES_MAX) return ['* * * * *'];
  }
  return [...schedules];
}
