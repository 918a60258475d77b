/** Converts between a snapshot schedule and its dialog's fields. What the user does not edit stays as it is. */
import type { ScheduleItem } from '../../api/v2/snapshots.ts';

const HOUR_SECONDS = 3600;
const DAY_SECONDS = 86_400;
const DEFAULT_HOUR = 3;

export interface ScheduleForm {
  readonly frequency: ScheduleItem['frequency'] | 'never';
  readonly hour: number;
  /** The retention: days such as `7`, hours such as `36h`, or empty for no limit. */
  readonly kept: string;
}

export function formOf(item: ScheduleItem | undefined): ScheduleForm {
  if (item === undefined) return { frequency: 'daily', hour: DEFAULT_HOUR, kept: '' };
  const { frequency, hour = frequency === 'hourly' ? DEFAULT_HOUR : 0, retention_seconds: seconds } = item;
  return { frequency, hour, kept: seconds === undefined ? '' : retentionWord(seconds).replace(/d$/, '') };
}

/** Returns undefined for no schedule. An invalid retention becomes NaN. */
export function itemOf(form: ScheduleForm, before: ScheduleItem | undefined): ScheduleItem | undefined {
  const { frequency, hour } = form;
  if (frequency === 'never') return undefined;
  const { day = 1, month = 1 } = before?.frequency === frequency ? before : {};
  const kept = form.kept.trim();
  const seconds = kept === formOf(before).kept ? before?.retention_seconds : parseRetention(kept);
  return {
    frequency,
    ...(frequency !== 'hourly' && { hour }),
    ...(frequency !== 'hourly' && frequency !== 'daily' && { day }),
    ...(frequency === 'yearly' && { month }),
    ...(seconds !== undefined && { retention_seconds: seconds }),
  };
}

/** Returns the options of `strata snapshots schedule`. */
export function optionsOf(item: ScheduleItem | undefined): string[] {
  if (item === undefined) return ['--never'];
  const { frequency: every, month, day, hour, retention_seconds: seconds } = item;
  const keep = seconds === undefined ? undefined : Number.isNaN(seconds) ? 'TIME' : retentionWord(seconds);
  return Object.entries({ every, month, day, hour, keep }).flatMap(([name, value]) =>
    value === undefined ? [] : [`--${name}`, String(value)],
  );
}

function retentionWord(seconds: number): string {
  return seconds % DAY_SECONDS === 0 ? `${seconds / DAY_SECONDS}d` : `${Math.ceil(seconds / HOUR_SECONDS)}h`;
}

function parseRetention(text: string): number | undefined {
  if (text === '') return undefined;
  const [, count, unit] = /^([1-9]\d{0,4}) ?([dh])?$/.exec(text) ?? [];
  return Number(count) * (unit === 'h' ? HOUR_SECONDS : DAY_SECONDS);
}
