/** Schedules for a branch's automatic snapshots. The format is Neon's, and times are in UTC. */
import type { ScheduleItem } from '../../api/v2/snapshots.ts';
import { StrataError } from '../../base/errors.ts';

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const DAYS_OF_WEEK = 7;

const NEEDED = {
  hourly: [],
  daily: ['hour'],
  weekly: ['day', 'hour'],
  monthly: ['day', 'hour'],
  yearly: ['month', 'day', 'hour'],
} as const;

/** Throws `bad-request` if a schedule item lacks a required field or has an invalid weekday. */
export function assertSchedule(schedule: readonly ScheduleItem[]): void {
  for (const item of schedule) {
    const missing = NEEDED[item.frequency].find((name) => item[name] === undefined);
    if (missing !== undefined) {
      throw new StrataError('bad-request', `a ${item.frequency} schedule must specify the ${missing}, in UTC`);
    }
    if (item.frequency !== 'weekly' || item.day! <= DAYS_OF_WEEK) continue;
    throw new StrataError('bad-request', `day ${item.day} is not a day of the week: 1 is Monday, 7 is Sunday`);
  }
}

/** Returns the latest time at or before `nowMs` at which a snapshot was due. */
export function lastDueMs({ frequency, hour = 0, day = 1, month = 1 }: ScheduleItem, nowMs: number): number {
  if (frequency === 'hourly') return nowMs - (nowMs % HOUR_MS);
  const isDay = (date: Date): boolean => {
    if (frequency === 'daily') return true;
    if (frequency === 'weekly') return date.getUTCDay() === day % DAYS_OF_WEEK;
    // If the month has fewer days than `day`, the snapshot is due on its last day.
    const lastDay = new Date(Date.UTC(date.getUTCFullYear(), date.getUTCMonth() + 1, 0)).getUTCDate();
    const isMonth = frequency === 'monthly' || date.getUTCMonth() + 1 === month;
    return isMonth && date.getUTCDate() === Math.min(day, lastDay);
  };
  let atMs = nowMs - (nowMs % DAY_MS) + hour * HOUR_MS;
  while (atMs > nowMs || !isDay(new Date(atMs))) atMs -= DAY_MS;
  return atMs;
}
