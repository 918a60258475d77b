import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ScheduleItem } from '../../api/v2/snapshots.ts';
import { formOf, itemOf, optionsOf } from './schedule-form.ts';

test('the schedule dialog changes only what the user edits', () => {
  const hourly: ScheduleItem = { frequency: 'hourly', retention_seconds: 36 * 3600 };
  const yearly: ScheduleItem = { frequency: 'yearly', month: 6, day: 30, hour: 0, retention_seconds: 5400 };
  for (const item of [hourly, yearly]) assert.deepEqual(itemOf(formOf(item), item), item);
  const edit = (item: ScheduleItem, kept: string) => optionsOf(itemOf({ ...formOf(item), kept }, item)).join(' ');
  assert.equal(edit(hourly, '7'), '--every hourly --keep 7d');
  assert.equal(edit({ frequency: 'weekly', day: 5 }, '12h'), '--every weekly --day 5 --hour 0 --keep 12h');
  assert.equal(itemOf({ ...formOf(hourly), kept: '1.5' }, hourly)?.retention_seconds, NaN);
});
